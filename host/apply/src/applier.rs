//! The `Applier`: the only writer of the replicated state.
//!
//! It applies committed entries in batches, with one run of the machine, one storage transaction
//! and one delivery of outcomes per batch. It writes no snapshots, compiles only components that
//! were not prepared in advance, and waits for the disk only for checkpoints.
//!
//! Invariants:
//! - A batch's rows, applied id, membership, machine and digest are one transaction.
//! - Entries are applied in index order without gaps, and the revision never decreases. Only a
//!   snapshot install can skip indices or move back.
//! - An applied index or an outcome is published only after it is in the latest view.
//! - A local failure is never an outcome; it stops applying. A storage failure stops the process. A
//!   member that cannot run a component stalls until it can (`stall`). A member with a damaged
//!   state waits until a peer's state is installed.

mod upkeep;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use instar_env::{Bug, RarePath};
use instar_metrics::metrics;
use instar_raft::error::ProposeError;
use instar_raft::log::sync_scheduler::SyncScheduler;
use instar_raft::membership::AppliedMembership;
use instar_raft::status::{MemberStatus, OutOfService};
use instar_raft::types::Entry;
use instar_runtime::{Applied, ComponentRegistry, Cost, Machine, Outcome};
use instar_storage::host_table::digest_name;
use instar_storage::{Defragmentation, State, StateFormat, Upkeep, View, Writes};
use proto::instar::log::Slots;

use super::active::{ActiveComponents, RecoveredState, load_derived};
use super::change_log::ChangeLog;
use super::digests::{Digest, RecentDigests};
use super::entries::{advance, assert_continues, command_of, out_of_term};
use super::events::feed::{self, EventFeed};
use super::execution::Execution;
use super::failure::{ApplyFailure, SequenceError};
use super::handles::Handles;
use super::machine::auto_rollback::Switch;
use super::machine::context::{Base, MachineContext};
use super::machine::shadow::{ShadowBatch, ShadowSlot};
use super::machine::upload_views::UploadViews;
use super::machine::{auto_rollback, environment};
use super::module::active::ActiveModules;
use super::module::mounts::Mounts;
use super::module::waiters::{Changes, Waiters};
use super::observer::Observer;
use super::revision_times::RevisionTimes;
use super::stall::{LogReplay, Stall};
use super::{deferred_reads, dispatch, membership, operation_metrics};

/// The parts of Raft that the `Applier` reads from and reports to.
pub struct RaftLinks {
    pub member_id: u64,
    pub handles: Arc<Handles>,
    pub status: Arc<MemberStatus>,
    /// The state on disk covers the log up to this index. The log is never purged beyond it.
    pub durable_applied_index: Arc<AtomicU64>,
    pub sync_scheduler: Arc<SyncScheduler>,
    pub read_log: LogReplay,
}

/// The structures through which the `Applier` publishes to the rest of the node.
#[derive(Clone)]
pub struct ApplyOutputs {
    pub digests: Arc<RecentDigests>,
    pub feed: Arc<EventFeed>,
    pub shadows: Arc<ShadowSlot>,
    pub upload_views: Arc<UploadViews>,
    pub mounts: Arc<ArcSwap<Mounts>>,
    pub waiters: Arc<Waiters>,
    pub times: Arc<RevisionTimes>,
}

/// The state and the active components. The apply thread owns it.
pub struct Applier {
    state: State,
    active: ActiveComponents,
    registry: Arc<ComponentRegistry>,
    raft: RaftLinks,
    outputs: ApplyOutputs,
    observers: Vec<Arc<dyn Observer>>,
    /// Batches that take longer are logged and counted.
    slow_apply: Duration,
    change_log: ChangeLog,
    upkeep: Upkeep,
    /// The last entry that was skipped while this member was out of service.
    skipped_index: Option<u64>,
    /// Set while this member cannot run the active components, or is replaying skipped entries.
    stall: Option<Stall>,
}

impl Applier {
    /// Takes over a recovered state. If it is stalled, marks the member as out of service.
    pub fn new(
        recovered: RecoveredState,
        raft: RaftLinks,
        observers: Vec<Arc<dyn Observer>>,
        slow_apply: Duration,
    ) -> Self {
        let RecoveredState { state, machines: registry, running: active, stall } = recovered;
        let (stall, reason) = stall.unzip();
        raft.status.set_stalled(reason.map(OutOfService::Stalled));
        let view = state.view();
        let applied_state = view.applied_state();
        let outputs = ApplyOutputs {
            digests: Arc::default(),
            feed: Arc::new(EventFeed::new(applied_state.revision, raft.handles.client_count())),
            shadows: Arc::default(),
            upload_views: Arc::default(),
            mounts: Arc::new(ArcSwap::from_pointee(active.modules.mounts().clone())),
            waiters: Arc::default(),
            times: Arc::default(),
        };
        outputs.digests.restart_from(Digest {
            index: applied_state.applied_index(),
            digest: applied_state.digest,
        });
        Self {
            state,
            active,
            registry,
            raft,
            outputs,
            observers,
            slow_apply,
            change_log: ChangeLog::default(),
            upkeep: Upkeep::default(),
            skipped_index: None,
            stall,
        }
    }

    pub fn outputs(&self) -> &ApplyOutputs {
        &self.outputs
    }

    /// Takes this member out of service as soon as any reader finds the state damaged.
    pub(super) fn report_damage(&mut self) {
        let status = self.raft.status.clone();
        self.state.on_damage(move |damage| status.set_damaged(damage));
    }

    /// Applies committed entries, or skips them while this member is out of service. An error
    /// stops the member.
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        self.upkeep.note_entries(entries.len() as u64);
        // openraft would notice the error only with the next batch.
        self.apply_or_skip(entries)
            .inspect_err(|error| self.raft.status.exit.fail(error.to_string()))
    }

    fn apply_or_skip(&mut self, mut entries: Vec<Entry>) -> io::Result<()> {
        if let Some(why) = self.raft.status.service.out_of_service() {
            self.skip(&entries, why);
            return Ok(());
        }
        // A reinstalled snapshot may be ahead of the entries that Raft has delivered.
        let covered = self.state.view().applied_state().applied.map(|applied| applied.index);
        if entries.first().is_some_and(|first| Some(first.log_id.index) <= covered) {
            let (before, rest) =
                entries.into_iter().partition(|entry| Some(entry.log_id.index) <= covered);
            entries = rest;
            self.fail_waiters(&before, &ProposeError::LeaderLost);
            if entries.is_empty() {
                return Ok(());
            }
        }
        let Err(failure) = self.apply_all(&mut entries) else { return Ok(()) };
        let why = match (self.damage(), failure) {
            (Some(damaged), _) => damaged,
            (None, ApplyFailure::Fatal(error)) => return Err(error),
            (None, ApplyFailure::CannotRun(reason)) => {
                self.stall(&reason, false);
                OutOfService::Stalled(reason.into())
            }
        };
        self.skip(&entries, why);
        Ok(())
    }

    /// If the state is damaged, takes this member out of service and returns the reason.
    fn damage(&self) -> Option<OutOfService> {
        self.raft.status.set_damaged(self.state.damage()?);
        self.raft.status.service.out_of_service()
    }

    /// Applies `entries`. On failure, the vector holds those that were not applied.
    fn apply_all(&mut self, entries: &mut Vec<Entry>) -> Result<(), ApplyFailure> {
        if let (Some(applied), Some(first)) =
            (self.state.view().applied_state().applied, entries.first())
            && first.log_id.index != applied.index + 1
        {
            let gap = SequenceError::Gap { applied: applied.index, next: first.log_id.index };
            return Err(ApplyFailure::Fatal(gap.into()));
        }
        assert!(
            self.stall.as_ref().is_none_or(Stall::is_replaying),
            "a member applies nothing while it cannot run the active components"
        );
        metrics().apply_batch_entries.observe(entries.len() as f64);
        while !entries.is_empty() {
            let started = Instant::now();
            let _busy = metrics().applies.begin(started);
            let timer = metrics().guest.apply_seconds.start_timer();
            let (execution, modules) = dispatch::execute(
                self.context(),
                &self.active.modules,
                &self.raft.status.members,
                deferred_reads::before_compaction(entries),
            )?;
            timer.observe_duration();
            dispatch::assert_one_batch(self.context(), entries, &execution);
            let rest = entries.split_off(execution.entries);
            let done = std::mem::replace(entries, rest);
            if let Err(error) = self.commit(&done, execution, modules) {
                entries.splice(..0, done);
                return Err(error.into());
            }
            let took = started.elapsed();
            if took > self.slow_apply {
                let last = done.last().map_or(0, |entry| entry.log_id.index);
                let entries = done.len();
                // etcd's wording, which log alerts match on.
                let message = "apply request took too long";
                tracing::warn!(last, entries, ?took, "expected-duration" = ?self.slow_apply, "{message}");
                metrics().operations.slow_applies.inc_by(entries as u64);
            }
        }
        Ok(())
    }

    fn context(&self) -> MachineContext<'_> {
        let ActiveComponents { machine, slots, .. } = &self.active;
        MachineContext { base: Base::Live(&self.state), machine, slots, registry: &self.registry }
    }

    /// Commits the execution of exactly these entries, then publishes the results.
    fn commit(
        &mut self,
        entries: &[Entry],
        execution: Execution,
        modules: Option<ActiveModules>,
    ) -> io::Result<()> {
        let Execution { commands, applied, switch, derived, has_modules, .. } = execution;
        let Applied { overlay, outcomes, used_instance, cost } = applied;
        let mut applied_state = self.state.view().applied_state().clone();
        let keys = self.state.view().table_named(feed::KEYS);
        assert_continues(&applied_state, entries, &commands, &outcomes);
        self.outputs.times.record(applied_state.revision, entries, &outcomes);
        let membership = membership::after(&self.raft.status, &applied_state, entries, &outcomes);
        let digests = advance(&mut applied_state, entries, &commands, &outcomes);
        let (time_ms, revision) = (applied_state.time_ms, applied_state.revision);
        if let Some(membership) = &membership {
            applied_state.membership = membership.encode();
        }
        let active = (&self.active.machine, &self.active.slots);
        let (machine, slots) = switch.as_ref().map_or(active, |(machine, slots)| (machine, slots));
        applied_state.format = StateFormat::of(environment::of(slots));
        applied_state.machine = machine.digest();
        // Declare the tables first: the new machine's queries read the view that this commit
        // publishes.
        self.state.declare(&machine.description().tables).map_err(io::Error::other)?;
        let task_pending = outcomes.last().map(|outcome| outcome.task_pending);
        let applied_index = applied_state.applied_index();
        // After a rebuild, watchers read from storage, which shows whether revisions were skipped.
        let events =
            self.outputs.feed.collect(&overlay, keys.filter(|_| derived.is_none()), &outcomes);
        let writes = overlay.into_writes();
        let rows = Waiters::rows_of(&writes).map_err(io::Error::other)?;
        if has_modules {
            self.outputs.shadows.skip(commands.len())
        } else {
            self.feed_shadow_run(entries, &commands, &outcomes, &writes, cost)
        }
        let timer = metrics().state_commit_seconds.start_timer();
        let view =
            self.state.commit_with(writes, applied_state, derived).map_err(io::Error::other)?;
        timer.observe_duration();
        debug_assert_eq!(
            self.state.views().latest().applied_state().applied_index(),
            applied_index,
            "results are published only after they are in the latest view"
        );
        let is_reconfigured =
            switch.is_some() || modules.as_ref().is_some_and(|new| self.differs(new, has_modules));
        self.activate(switch, modules)?;
        let changes = Changes { rows, events: events.as_deref(), outcomes: &outcomes };
        self.wake_waiters(is_reconfigured, &view, &changes);
        operation_metrics::applied(&commands, &outcomes, keys);
        self.change_log.applied(&commands, &outcomes);
        self.outputs.feed.publish(revision, events);
        self.raft.status.clock.observe(time_ms);
        if let Some(membership) = membership {
            membership::publish(&self.raft.status, self.raft.member_id, membership);
        }
        self.observers.iter().for_each(|observer| observer.applied(&self.state.view(), &outcomes));
        self.outputs.digests.record(digests);
        if let [entry] = entries {
            // A host command that concerns uploads is always committed alone.
            self.outputs.upload_views.record(entry, || self.state.view());
        }
        self.raft.status.set_applied(applied_index, task_pending);
        self.respond(entries, outcomes, view);
        self.active.machine.keep_warm(used_instance, &self.state.view());
        self.upkeep.note_task(&self.state, task_pending);
        self.state.flush_if_filling().map_err(io::Error::other)
    }

    /// Passes the outcomes to the clients that wait on this member. `view` has committed them.
    fn respond(&self, entries: &[Entry], outcomes: Vec<Outcome>, view: Arc<View>) {
        let origins = entries.iter().filter_map(command_of).map(|command| command.origin);
        let outcomes = outcomes.into_iter().map(|it| Ok(deferred_reads::with_view(it, &view)));
        self.raft.handles.complete(origins.zip(outcomes));
        self.raft.handles.fail(entries.iter().filter_map(out_of_term), ProposeError::TermOver);
    }

    /// Whether a batch has changed the modules in a way that concerns every call and query. If modules
    /// ran in the batch, only disabling one counts: a client can change a module's failure count, and
    /// must not wake every call with that.
    fn differs(&self, modules: &ActiveModules, has_modules: bool) -> bool {
        !has_modules || modules.len() != self.active.modules.len()
    }

    /// Wakes the module calls and live queries that depend on a committed batch. This must precede the
    /// event feed: a stream reports the feed's revision as progress if its live queries were not woken.
    fn wake_waiters(&self, all: bool, view: &View, changes: &Changes<'_>) {
        if all {
            self.outputs.waiters.reset();
        } else if let Err(error) = self.outputs.waiters.applied(view, changes) {
            self.raft.status.exit.storage_failed(&error);
        }
    }

    /// Switches to the components that a committed batch has made active.
    fn activate(
        &mut self,
        switch: Option<Switch>,
        modules: Option<ActiveModules>,
    ) -> io::Result<()> {
        let is_late = Bug::LateMachineSwitch.is_planted();
        if let Some((machine, slots)) = switch {
            if !is_late || machine.digest() == self.active.machine.digest() {
                self.switch_machine(machine, slots);
            }
            self.outputs.upload_views.notify();
        } else if is_late {
            self.load_active(false).map_err(io::Error::other)?;
        }
        if let Some(modules) = modules {
            self.switch_modules(modules);
        }
        Ok(())
    }

    fn switch_modules(&mut self, modules: ActiveModules) {
        self.outputs.mounts.store(Arc::new(modules.mounts().clone()));
        self.active.modules = modules;
    }

    fn feed_shadow_run(
        &self,
        entries: &[Entry],
        commands: &[instar_runtime::Entry],
        outcomes: &[Outcome],
        writes: &Writes,
        cost: Cost,
    ) {
        // A comparison would hold all rows of a large delete in memory.
        if writes.has_spilled() {
            return self.outputs.shadows.skip(commands.len());
        }
        self.outputs.shadows.observe(entries, || ShadowBatch {
            view: self.state.view(),
            commands: commands.to_vec(),
            outcomes: outcomes.to_vec(),
            writes: writes.clone(),
            cost,
        });
    }

    /// Skips entries while this member is out of service. They stay in the log for a later replay.
    fn skip(&mut self, entries: &[Entry], why: OutOfService) {
        if let Some(last) = entries.last() {
            self.skipped_index = Some(last.log_id.index);
        }
        self.fail_waiters(entries, &why.into());
    }

    fn fail_waiters(&self, entries: &[Entry], error: &ProposeError) {
        let origins = entries.iter().filter_map(command_of).map(|command| command.origin);
        self.raft.handles.fail(origins, error.clone());
        self.raft.handles.fail(entries.iter().filter_map(out_of_term), ProposeError::TermOver);
    }

    /// Like `install`, but rejects a snapshot whose `index` is older than the applied state.
    pub(super) fn reinstall(&mut self, path: &Path, index: u64) -> io::Result<()> {
        let applied_index = self.raft.status.indices.applied();
        // The log may no longer have the entries in between.
        if index < applied_index {
            return Err(
                SequenceError::StaleSnapshot { snapshot: index, applied: applied_index }.into()
            );
        }
        self.install(path)
    }

    pub(super) fn begin_defragment(&mut self) -> io::Result<Defragmentation> {
        self.state.begin_defragment().map_err(io::Error::other)
    }

    pub(super) fn finish_defragment(&mut self, work: Defragmentation) -> io::Result<()> {
        let view = self.state.finish_defragment(work).map_err(io::Error::other)?;
        let applied_index = view.applied_state().applied_index();
        self.raft.durable_applied_index.store(applied_index, Ordering::Release);
        self.upkeep = Upkeep::default();
        Ok(())
    }

    /// Replaces the state with a snapshot file.
    pub(super) fn install(&mut self, path: &Path) -> io::Result<()> {
        metrics().maintenance.installing.set(1);
        let installed = self.install_file(path);
        metrics().maintenance.installing.set(0);
        installed?;
        self.upkeep = Upkeep::default();
        Ok(())
    }

    fn install_file(&mut self, path: &Path) -> io::Result<()> {
        self.state.install_snapshot(path).map_err(io::Error::other)?;
        RarePath::SnapshotInstalled.reached();
        match self.load_active(!Bug::SnapshotWithoutIndex.is_planted()) {
            Ok(()) if self.unreplayed().is_some() => self.catch_up(),
            Ok(()) => self.end_stall(),
            Err(ApplyFailure::Fatal(error)) => return Err(error),
            Err(ApplyFailure::CannotRun(reason)) => {
                self.stall(&reason, true);
                self.state.publish_without_derived();
            }
        }
        let view = self.state.view();
        let applied_index = view.applied_state().applied_index();
        self.raft.durable_applied_index.store(applied_index, Ordering::Release);
        self.outputs.feed.publish(view.applied_state().revision, None);
        self.raft.status.clock.observe(view.applied_state().time_ms);
        self.outputs
            .digests
            .restart_from(Digest { index: applied_index, digest: view.applied_state().digest });
        let membership = AppliedMembership::decode(&view.applied_state().membership)
            .map_err(io::Error::other)?;
        tracing::info!(
            index = applied_index,
            revision = view.applied_state().revision,
            "applied a snapshot from the leader"
        );
        membership::publish(&self.raft.status, self.raft.member_id, membership);
        self.outputs.upload_views.reset();
        self.raft.status.set_applied(applied_index, None);
        if self.raft.status.service.out_of_service() == Some(OutOfService::Corrupt) {
            tracing::info!(index = applied_index, "replaced the diverged state with a peer's");
            self.raft.status.set_corrupt(false);
        }
        if self.raft.status.set_repaired() {
            RarePath::StateRepairedWhileRunning.reached();
            tracing::info!(index = applied_index, "repaired the damaged state from a peer");
        }
        Ok(())
    }

    /// Loads the active components from the state, after a snapshot install or a stall.
    fn load_active(&mut self, must_rebuild: bool) -> Result<(), ApplyFailure> {
        let ActiveComponents { machine, slots, modules } =
            ActiveComponents::of(&mut self.state, &self.registry)?;
        self.switch_machine(machine, slots);
        if !Bug::SnapshotKeepsModules.is_planted() {
            self.switch_modules(modules);
        }
        if must_rebuild {
            load_derived(&self.active.machine, &mut self.state)?;
        }
        self.outputs.waiters.reset();
        Ok(())
    }

    fn switch_machine(&mut self, machine: Machine, slots: Slots) {
        if machine.digest() != self.active.machine.digest() {
            self.outputs.shadows.abort("another machine became active: start the shadow run again");
            tracing::info!(
                machine = digest_name(&machine.digest()),
                version = machine.description().version,
                "switched to another state machine"
            );
        }
        if slots.environment != self.active.slots.environment {
            tracing::info!(
                environment = slots.environment,
                "the cluster's execution environment is set"
            );
        }
        self.registry.set_active(machine.clone(), auto_rollback::previous_of(&slots));
        self.active.machine = machine;
        self.active.slots = slots;
    }

    /// Takes this member out of service until it can run the active components.
    fn stall(&mut self, reason: &str, must_rebuild: bool) {
        let stall = Stall::new(must_rebuild, self.stall.take());
        tracing::error!(
            again_in_s = stall.delay().as_secs(),
            "member stalled: still replicating the log, but not applying entries or serving \
             requests: {reason}"
        );
        self.stall = Some(stall);
        self.raft.status.set_stalled(Some(OutOfService::Stalled(reason.into())));
    }

    /// Starts replaying the skipped entries. The member serves no requests until that is done.
    fn catch_up(&mut self) {
        self.stall = Some(Stall::replaying());
        self.raft.status.set_stalled(Some(OutOfService::CatchingUp));
    }

    fn end_stall(&mut self) {
        if self.stall.take().is_some() {
            tracing::info!("member recovered from the stall and serves requests again");
        }
        self.raft.status.set_stalled(None);
    }

    /// The time until the next recovery step. `None` if the member is not stalled, or if its state
    /// is waiting to be replaced by a peer's.
    fn until_resumption(&self) -> Option<Duration> {
        let stall = self.stall.as_ref()?;
        match self.raft.status.service.out_of_service() {
            Some(OutOfService::Corrupt | OutOfService::Damaged(_)) => None,
            _ => Some(stall.remaining()),
        }
    }

    /// Tries to recover, and replays one chunk of the skipped entries. Replaying all at once would
    /// block Raft, which keeps delivering entries.
    pub(super) fn resume(&mut self) {
        match self.try_to_resume() {
            Ok(()) => {}
            Err(_) if self.damage().is_some() => {}
            Err(ApplyFailure::CannotRun(reason)) => self.stall(&reason, false),
            Err(ApplyFailure::Fatal(error)) => self.raft.status.exit.fail(error.to_string()),
        }
    }

    fn try_to_resume(&mut self) -> Result<(), ApplyFailure> {
        let Some(stall) = &self.stall else { return Ok(()) };
        if !stall.is_replaying() {
            self.load_active(stall.must_rebuild())?;
            if let Some(stall) = &mut self.stall {
                stall.start_replay();
            }
        }
        if let Some((first, last)) = self.unreplayed() {
            RarePath::SkippedEntriesReplayed.reached();
            let mut entries = (self.raft.read_log)(first, last)?;
            if entries.is_empty() {
                return Err(ApplyFailure::Fatal(SequenceError::Purged(first).into()));
            }
            self.apply_all(&mut entries)?;
        }
        if self.unreplayed().is_none() {
            self.end_stall();
        }
        Ok(())
    }

    /// The first and last index of the skipped entries that the state does not cover yet. The log
    /// starts at index 0, with the initial membership.
    fn unreplayed(&self) -> Option<(u64, u64)> {
        let applied = self.state.view().applied_state().applied;
        let first = applied.map_or(0, |applied| applied.index + 1);
        self.skipped_index.filter(|last| first <= *last).map(|last| (first, last))
    }

    fn applied_index(&self) -> u64 {
        self.state.view().applied_state().applied_index()
    }
}

#[cfg(any(test, feature = "testing"))]
impl Applier {
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    pub fn machine(&self) -> &Machine {
        &self.active.machine
    }

    pub fn status(&self) -> &Arc<MemberStatus> {
        &self.raft.status
    }

    pub fn observe(&mut self, observer: Arc<dyn Observer>) {
        self.observers.push(observer);
    }

    pub fn is_stalled(&self) -> bool {
        self.stall.is_some()
    }
}
