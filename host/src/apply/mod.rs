//! The one place where replicated state changes.
//!
//! A thread of its own takes committed entries in batches: one run of the machine, one storage transaction, one
//! hand-off of the answers. Nothing is compiled here, no snapshot is written, and the disk is waited for only where
//! state is made durable.
//!
//! Invariants:
//! - Rows, applied id, membership, machine and digest of a batch are one transaction.
//! - Whoever is told of an applied index, or of an outcome, finds it in the latest view.
//! - What fails here without being an answer of the machine stops the applying: for good where the storage fails, for the
//!   process ends then; until it is possible again where this member only cannot run what it should (`stalled`);
//!   until a peer's state is installed where its own is damaged (`repair`).

pub(crate) mod active;
pub(crate) mod auth_state;
pub(crate) mod component_gc;
pub(crate) mod digests;
pub(crate) mod dispatch;
pub(crate) mod events;
pub(crate) mod handles;
pub(crate) mod internal_request;
pub(crate) mod machine;
pub(crate) mod module;
pub(crate) mod observer;
pub(crate) mod operation_metrics;
pub(crate) mod stall;
#[cfg(test)]
pub(crate) mod tests;

pub use active::{RecoveredState, as_activated};
pub use auth_state::{
    TokenKey, is_enabled as is_authentication_enabled,
    is_known_everywhere as is_authentication_known, is_known_to as knows_authentication, token_key,
};
pub use digests::DigestComparison;
pub use events::event::WatchEvent;
pub use events::feed::{EventBatch, EventFeed};
pub use events::prefix_filter::PrefixFilter;
pub use handles::Handle;
pub use internal_request::{internal_request, mark as host_mark};
pub use machine::commands::{MachineDigest, blobs, component, readiness, slots};
pub use machine::environment::{command as settle_command, of as environment_of};
pub use machine::schema::{check_rehearsed, check_successor};
pub use machine::shadow::{ShadowRefused, ShadowRun};
pub use machine::standby::Standby;
pub use module::commands::{is_disabled_by_failures, module_slots, row_prefix};
pub use module::kv_access::MachineKeys;
pub use observer::Observer;
pub use operation_metrics::answered as count_answered;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use instar_config::limits;
use instar_storage::{
    AppliedId, AppliedState, Defragmentation, State, StorageError, View, snapshot,
};
use proto::instar::log::Slots;
use tokio::sync::oneshot;
use xxhash_rust::xxh3::Xxh3;

use crate::apply::handles::Handles;
use crate::apply::operation_metrics as operations;
use crate::metrics::metrics;
use crate::raft::Apply;
use crate::raft::clock::ReplicatedClock;
use crate::raft::error::ProposeError;
use crate::raft::log::sync_scheduler::SyncScheduler;
use crate::raft::membership::AppliedMembership;
use crate::raft::status::{EvictionReason, MemberStatus, OutOfService};
use crate::raft::temporary_file::TemporaryFile;
use crate::raft::types::{self, Command, Entry, ProposalId, StoredMembership};
use crate::runtime::{self, Applied, ComponentRegistry, Machine, Outcome, StepError};
use active::ActiveComponents;
use digests::{Digest, DigestHistory};
use dispatch::Execution;
use events::feed;
use machine::shadow::ShadowSlot;
use machine::upload_views::Arrivals;
use module::hooks::ActiveModules;
use stall::{Backlog, Hindrance, Stall};

/// How long applied entries may wait until the state on disk covers them. The log has them meanwhile.
const DURABLE_INTERVAL: Duration = Duration::from_millis(500);
/// How many entries may wait for it.
const DURABLE_ENTRIES: u64 = 5_000;
/// How many removed rows may: a compaction removes one here and one there, and each can be a page to write.
const DURABLE_REMOVALS: u64 = 1_000;

/// How soon it is looked again whether a busy disk can take more.
const BUSY_DISK_INTERVAL: Duration = Duration::from_millis(10);

/// What the apply thread can be asked to do.
pub enum ApplyTask {
    Apply {
        entries: Vec<Entry>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Brings everything applied to disk, and gives the view that is there now; none while the state is damaged.
    MakeDurable {
        done: oneshot::Sender<io::Result<Option<Arc<View>>>>,
    },
    /// Replaces the state by that of a snapshot file.
    Install {
        file: TemporaryFile,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// The same, for a member that has taken itself out of service: what it has passed over since, and the snapshot does not
    /// have, it takes from its own log.
    Reinstall {
        file: TemporaryFile,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// See `storage`'s own description.
    BeginDefragment {
        done: oneshot::Sender<io::Result<Defragmentation>>,
    },
    FinishDefragment {
        work: Defragmentation,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// A handle to the thread, which ends when the last handle is gone.
#[derive(Clone)]
pub struct ApplyThread {
    tasks: SyncSender<ApplyTask>,
}

impl ApplyThread {
    pub fn start(applier: Applier) -> io::Result<(Self, JoinHandle<()>)> {
        let (sender, receiver) = mpsc::sync_channel(limits::APPLY_TASKS);
        let handle = std::thread::Builder::new()
            .name("apply".into())
            .spawn(move || applier.run(&receiver))?;
        Ok((Self { tasks: sender }, handle))
    }

    pub async fn reinstall(&self, file: TemporaryFile) -> io::Result<()> {
        self.ask(|done| ApplyTask::Reinstall { file, done }).await
    }

    pub async fn begin_defragment(&self) -> io::Result<Defragmentation> {
        self.ask(|done| ApplyTask::BeginDefragment { done }).await
    }

    pub async fn finish_defragment(&self, work: Defragmentation) -> io::Result<()> {
        self.ask(|done| ApplyTask::FinishDefragment { work, done }).await
    }

    async fn ask<T>(
        &self,
        task: impl FnOnce(oneshot::Sender<io::Result<T>>) -> ApplyTask,
    ) -> io::Result<T> {
        let (done, answer) = oneshot::channel();
        self.tasks.send(task(done)).map_err(|_| stopped())?;
        answer.await.map_err(|_| stopped())?
    }
}

impl Apply for ApplyThread {
    fn apply(&self, entries: Vec<Entry>) -> io::Result<oneshot::Receiver<io::Result<()>>> {
        let (done, applied) = oneshot::channel();
        self.tasks.send(ApplyTask::Apply { entries, done }).map_err(|_| stopped())?;
        Ok(applied)
    }

    fn checkpoint(&self) -> BoxFuture<'_, io::Result<Option<Arc<View>>>> {
        Box::pin(self.ask(|done| ApplyTask::MakeDurable { done }))
    }

    fn install(&self, file: TemporaryFile) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.ask(|done| ApplyTask::Install { file, done }))
    }
}

pub(crate) fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the apply thread has stopped")
}

/// What the apply thread owns.
pub struct Applier {
    pub own_id: u64,
    /// What takes longer is logged and counted.
    pub slow_apply: Duration,
    pub state: State,
    pub machine: Machine,
    pub machines: Arc<ComponentRegistry>,
    /// Which machines run, as the state has it.
    pub slots: Slots,
    pub modules: ActiveModules,
    pub shards: Arc<Handles>,
    pub progress: Arc<MemberStatus>,
    pub clock: Arc<ReplicatedClock>,
    pub feed: Arc<EventFeed>,
    /// Up to which index the state on disk covers the log (`log_store` purges no further).
    pub durable_applied_index: Arc<AtomicU64>,
    pub log_pace: Arc<SyncScheduler>,
    pub observers: Vec<Arc<dyn Observer>>,
    pub digests: Arc<DigestHistory>,
    pub shadows: Arc<ShadowSlot>,
    pub arrivals: Arc<Arrivals>,
    /// The last entry that was passed over, because this member is out of service.
    pub passed_over_index: u64,
    /// Why it is, if it cannot run what it should.
    pub stall: Option<Stall>,
    pub backlog: Backlog,
}

/// What is applied but not on disk yet.
#[derive(Default)]
struct Volatile {
    entries: u64,
    since: Option<Instant>,
}

impl Volatile {
    fn note(&mut self, entries: u64) {
        self.entries += entries;
        self.since.get_or_insert_with(Instant::now);
    }
}

impl Applier {
    fn run(mut self, tasks: &Receiver<ApplyTask>) {
        let mut volatile = Volatile::default();
        let progress = self.progress.clone();
        self.state.on_damage(move |damage| progress.set_damaged(damage));
        loop {
            if self.damage().is_some() {
                // Nothing more is written to that file. The log still has these entries.
                volatile = Volatile::default();
            }
            let wait = volatile
                .since
                .map_or(Duration::MAX, |since| DURABLE_INTERVAL.saturating_sub(since.elapsed()))
                // Where it is due, but the disk is busy still.
                .max(BUSY_DISK_INTERVAL);
            let resumption = self.until_resumption().unwrap_or(Duration::MAX);
            match tasks.recv_timeout(wait.min(resumption).min(Duration::from_secs(3600))) {
                Ok(task) => self.carry_out(task, &mut volatile),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            // Whoever asked for the task may have been told, and only try it again.
            if let Some(failure) = self.state.failure() {
                self.progress.storage_failed(failure);
            }
            if self.until_resumption() == Some(Duration::ZERO) {
                let before = self.applied_index();
                self.resume();
                volatile.note(self.applied_index() - before);
            }
            let is_due = volatile.entries >= DURABLE_ENTRIES
                || self.state.removed_rows() >= DURABLE_REMOVALS
                || volatile.since.is_some_and(|since| since.elapsed() >= DURABLE_INTERVAL);
            if is_due
                && !self.state.is_busy()
                && let Err(error) = self.begin_to_make_durable(&mut volatile)
            {
                if self.damage().is_none() {
                    self.progress.fail(error.to_string());
                }
                // Every later task fails with the same error.
                volatile = Volatile::default();
            }
        }
        if self.damage().is_none()
            && let Err(error) = self.make_durable(&mut volatile)
        {
            tracing::error!(error = %error, "cannot write the state at the end; it will be applied again from the log");
        }
    }

    fn carry_out(&mut self, task: ApplyTask, volatile: &mut Volatile) {
        match task {
            ApplyTask::Apply { entries, done } => {
                volatile.note(entries.len() as u64);
                let applied = self.apply(entries);
                if let Err(error) = &applied {
                    // openraft hears of it with the next entries only.
                    self.progress.fail(error.to_string());
                }
                drop(done.send(applied));
            }
            ApplyTask::MakeDurable { done } => match self.begin_to_make_durable(volatile) {
                _ if self.damage().is_some() => drop(done.send(Ok(None))),
                Ok(()) => {
                    let view = Some(self.state.view());
                    self.state.when_on_disk(move |on_disk| {
                        drop(done.send(on_disk.map(|()| view).map_err(io::Error::other)));
                    });
                }
                Err(error) => drop(done.send(Err(error))),
            },
            ApplyTask::Install { file, done } => {
                let installed = self.install(file.path());
                drop(done.send(installed.inspect(|()| *volatile = Volatile::default())));
            }
            ApplyTask::Reinstall { file, done } => {
                let installed = self.reinstall(file.path());
                drop(done.send(installed.inspect(|()| *volatile = Volatile::default())));
            }
            ApplyTask::BeginDefragment { done } => {
                drop(done.send(self.state.begin_defragment().map_err(io::Error::other)));
            }
            ApplyTask::FinishDefragment { work, done } => {
                let finished = self.finish_defragment(work, volatile);
                drop(done.send(finished));
            }
        }
    }

    pub(crate) fn apply(&mut self, mut entries: Vec<Entry>) -> io::Result<()> {
        if let Some(why) = self.progress.out_of_service() {
            self.pass_over(&entries, why);
            return Ok(());
        }
        // A snapshot that was reinstalled may be ahead of what raft has handed out.
        let covered = self.state.view().mark().applied.map(|applied| applied.index);
        if entries.first().is_some_and(|first| Some(first.log_id.index) <= covered) {
            let (before, behind) =
                entries.into_iter().partition(|entry| Some(entry.log_id.index) <= covered);
            entries = behind;
            self.fail_waiters(&before, &ProposeError::LeaderLost);
            if entries.is_empty() {
                return Ok(());
            }
        }
        let Err(hindrance) = self.apply_all(&mut entries) else { return Ok(()) };
        let why = match (self.damage(), hindrance) {
            (Some(damaged), _) => damaged,
            (None, Hindrance::Fatal(error)) => return Err(error),
            (None, Hindrance::CannotRun(reason)) => {
                self.stall(&reason, false);
                OutOfService::Stalled(reason.into())
            }
        };
        self.pass_over(&entries, why);
        Ok(())
    }

    /// If the state is damaged, makes sure that this member is out of service, and says why it is.
    pub(crate) fn damage(&self) -> Option<OutOfService> {
        self.progress.set_damaged(self.state.damage()?);
        self.progress.out_of_service()
    }

    /// Applies entries, and takes away those that are.
    pub(crate) fn apply_all(&mut self, entries: &mut Vec<Entry>) -> Result<(), Hindrance> {
        metrics().apply_batch_entries.observe(entries.len() as f64);
        while !entries.is_empty() {
            let began = Instant::now();
            let timer = metrics().guest.apply_seconds.start_timer();
            let execution = self.execute(entries)?;
            timer.observe_duration();
            let behind = entries.split_off(execution.entries);
            let done = std::mem::replace(entries, behind);
            if let Err(error) = self.commit(&done, execution) {
                entries.splice(..0, done);
                return Err(error.into());
            }
            let took = began.elapsed();
            if took > self.slow_apply {
                let last = done.last().map_or(0, |entry| entry.log_id.index);
                let entries = done.len();
                // In etcd's words: alerts on logs look for them.
                let message = "apply request took too long";
                tracing::warn!(last, entries, ?took, "expected-duration" = ?self.slow_apply, "{message}");
                metrics().operations.slow_applies.inc_by(entries as u64);
            }
        }
        Ok(())
    }

    /// Makes part of the state what these entries, all of them, did.
    fn commit(&mut self, entries: &[Entry], execution: Execution) -> io::Result<()> {
        let Execution { commands, applied, switch, modules, .. } = execution;
        let Applied { overlay, outcomes, spent, cost } = applied;
        let view = self.state.view();
        let mut mark = view.mark().clone();
        let keys = view.table_named(feed::KEYS);
        drop(view);
        let digests = advance(&mut mark, entries, &commands, &outcomes);
        let membership = self.membership_after(entries);
        if let Some(membership) = &membership {
            mark.membership = membership.encode();
        }
        let machine = switch.as_ref().map_or(&self.machine, |(machine, _)| machine);
        mark.machine = machine.digest();
        // Before the commit, whose view is the first that this machine's readers are given.
        let tables = &machine.description().tables;
        self.state.declare(tables).map_err(io::Error::other)?;
        let task_pending = outcomes.last().map(|outcome| outcome.task_pending);
        let applied_index = mark.applied_index();
        let (time_ms, revision) = (mark.time_ms, mark.revision);
        let events = self.feed.collect(&overlay, keys, &outcomes);
        let writes = overlay.into_writes();
        self.show(entries, &commands, (&outcomes, &writes), cost);
        let timer = metrics().state_commit_seconds.start_timer();
        self.state.commit(writes, mark).map_err(io::Error::other)?;
        timer.observe_duration();
        if let Some((machine, slots)) = switch {
            self.switch_machine(machine, slots);
            self.arrivals.tell();
        }
        if let Some(modules) = modules {
            self.modules = modules;
        }

        operations::applied(&commands, &outcomes, keys);
        self.feed.publish(revision, events);
        self.clock.observe(time_ms);
        if let Some(membership) = membership {
            self.tell_membership(membership);
        }
        for observer in &self.observers {
            observer.applied(&self.state.view(), &outcomes);
        }
        self.digests.record(digests);
        if let [entry] = entries {
            // A command of the host's comes alone.
            self.arrivals.note(entry, || self.state.view());
        }
        self.progress.set_applied(applied_index, task_pending);
        let origins = entries.iter().filter_map(command_of).map(|command| command.origin);
        self.shards.complete(origins.zip(outcomes.into_iter().map(Ok)));
        self.shards.fail(entries.iter().filter_map(out_of_term), ProposeError::TermOver);
        self.machine.stand_by(spent, &self.state.view());
        self.state.make_room().map_err(io::Error::other)
    }

    /// Entries that this member keeps in its log, but must not apply: its state is not the one that they are for.
    fn pass_over(&mut self, entries: &[Entry], why: OutOfService) {
        if let Some(last) = entries.last() {
            self.passed_over_index = last.log_id.index;
        }
        self.fail_waiters(entries, &why.into());
    }

    fn fail_waiters(&self, entries: &[Entry], error: &ProposeError) {
        let origins = entries.iter().filter_map(command_of).map(|command| command.origin);
        self.shards.fail(origins, error.clone());
        self.shards.fail(entries.iter().filter_map(out_of_term), ProposeError::TermOver);
    }

    /// The membership that the entries lead to; none if they leave it as it is.
    fn membership_after(&self, entries: &[Entry]) -> Option<AppliedMembership> {
        let mut changed = None;
        for entry in entries {
            if let Some(membership) = types::membership(entry) {
                let next = StoredMembership::new(Some(entry.log_id), membership.clone());
                let before = || (*self.progress.applied_membership()).clone();
                changed.get_or_insert_with(before).advance(next);
            }
        }
        changed
    }

    fn tell_membership(&self, membership: AppliedMembership) {
        let is_removed = membership.removed.contains(&self.own_id);
        self.progress.set_applied_membership(membership);
        if is_removed {
            self.progress.set_expelled(EvictionReason::Removed);
        }
    }

    /// Brings what is applied to disk, and waits for it.
    fn make_durable(&mut self, volatile: &mut Volatile) -> io::Result<()> {
        self.begin_to_make_durable(volatile)?;
        self.state.wait_for_disk().map_err(io::Error::other)
    }

    fn begin_to_make_durable(&mut self, volatile: &mut Volatile) -> io::Result<()> {
        if volatile.since.is_some() {
            // openraft gives up a log that a crash has left behind the state, and whoever lags then needs a snapshot.
            self.log_pace.hurry();
            let (began, persisting) = (Instant::now(), self.progress.persisting());
            let (durable_index, progress) =
                (self.durable_applied_index.clone(), self.progress.clone());
            let on_disk = move |applied: Result<Option<AppliedId>, StorageError>| {
                drop(persisting);
                metrics().backend_commit_seconds.observe(began.elapsed().as_secs_f64());
                match applied {
                    // A snapshot that was installed meanwhile may be ahead.
                    Ok(applied) => {
                        let index = applied.map_or(0, |applied| applied.index);
                        durable_index.fetch_max(index, Ordering::AcqRel);
                    }
                    // Now, and not when the next entry comes: nobody should go by a member that cannot go on.
                    Err(error) => progress.fail(error.to_string()),
                }
            };
            self.state.persist_behind(on_disk).map_err(io::Error::other)?;
            *volatile = Volatile::default();
        }
        Ok(())
    }

    pub(crate) fn reinstall(&mut self, path: &Path) -> io::Result<()> {
        let index =
            snapshot::SnapshotReader::open(path).map_err(io::Error::other)?.mark().applied_index();
        let applied_index = self.progress.applied_index();
        // The log need not have what would be missing.
        if index < applied_index {
            return Err(io::Error::other(format!(
                "the snapshot is of entry {index}, and this member was at {applied_index} already"
            )));
        }
        self.install(path)
    }

    fn finish_defragment(
        &mut self,
        work: Defragmentation,
        volatile: &mut Volatile,
    ) -> io::Result<()> {
        let view = self.state.finish_defragment(work).map_err(io::Error::other)?;
        let applied_index = view.mark().applied_index();
        self.durable_applied_index.store(applied_index, Ordering::Release);
        *volatile = Volatile::default();
        Ok(())
    }

    pub(crate) fn install(&mut self, path: &Path) -> io::Result<()> {
        metrics().maintenance.installing.set(1);
        let installed = self.install_file(path);
        metrics().maintenance.installing.set(0);
        installed
    }

    fn install_file(&mut self, path: &Path) -> io::Result<()> {
        self.state.install_snapshot(path).map_err(io::Error::other)?;
        match self.take_up_state(true) {
            Ok(()) if self.applied_index() < self.passed_over_index => self.catch_up(),
            Ok(()) => self.end_stall(),
            Err(Hindrance::Fatal(error)) => return Err(error),
            Err(Hindrance::CannotRun(reason)) => {
                self.stall(&reason, true);
                // Its durable rows are what this member has now, whoever reads them; the derived tables are empty.
                let shown: Result<(), StorageError> = self.state.rebuild(Ok);
                shown.map_err(io::Error::other)?;
            }
        }
        let view = self.state.view();
        let applied_index = view.mark().applied_index();
        self.durable_applied_index.store(applied_index, Ordering::Release);
        self.feed.publish(view.mark().revision, None);
        self.clock.observe(view.mark().time_ms);
        self.digests.restart_from(Digest { index: applied_index, digest: view.mark().digest });
        let membership =
            AppliedMembership::decode(&view.mark().membership).map_err(io::Error::other)?;
        tracing::info!(
            index = applied_index,
            revision = view.mark().revision,
            "applied a snapshot that the leader sent"
        );
        self.tell_membership(membership);
        self.arrivals.replace();
        self.progress.set_applied(applied_index, None);
        if self.progress.out_of_service() == Some(OutOfService::Corrupt) {
            tracing::info!(index = applied_index, "this member has a state of its peers again");
            self.progress.set_corrupt(false);
        }
        if self.progress.set_repaired() {
            tracing::info!(index = applied_index, "repaired the damaged state from a peer");
        }
        Ok(())
    }

    /// Runs what the state says is to run, where that did not come about here, entry by entry.
    pub(crate) fn take_up_state(&mut self, must_rebuild: bool) -> Result<(), Hindrance> {
        let ActiveComponents { machine, slots, modules } =
            ActiveComponents::of(&mut self.state, &self.machines)?;
        self.switch_machine(machine, slots);
        self.modules = modules;
        if must_rebuild {
            rebuild(&self.machine, &mut self.state)?;
        }
        Ok(())
    }
}

/// Fills the derived tables.
pub fn rebuild(machine: &Machine, state: &mut State) -> Result<(), StepError> {
    state.rebuild(|tables| machine.rebuild(tables))
}

/// What the machine is to apply of an entry. A command that means something in one term only is none in another: every
/// member sees the same two terms, so all of them pass it over.
pub(crate) fn command_of(entry: &Entry) -> Option<&Command> {
    types::command(entry).filter(|command| is_in_term(command, entry))
}

/// Who waits for a command that is passed over.
fn out_of_term(entry: &Entry) -> Option<ProposalId> {
    let command = types::command(entry).filter(|command| !is_in_term(command, entry));
    command.map(|command| command.origin)
}

fn is_in_term(command: &Command, entry: &Entry) -> bool {
    command.only_in_term == 0 || command.only_in_term == entry.log_id.leader_id.term
}

/// What the machine is given: times that never go back, whatever a leader stamped.
pub(crate) fn commands_of(entries: &[Entry], mut time_ms: u64) -> Vec<runtime::Entry> {
    let command = |entry: &Entry| {
        let command = command_of(entry)?;
        time_ms = time_ms.max(command.time_ms);
        let index = entry.log_id.index;
        Some(runtime::Entry { index, time_ms, command: command.request.clone() })
    };
    entries.iter().filter_map(command).collect()
}

/// Moves the mark behind the entries. Gives the digest behind each of them.
pub(crate) fn advance(
    mark: &mut AppliedState,
    entries: &[Entry],
    commands: &[runtime::Entry],
    outcomes: &[Outcome],
) -> Vec<Digest> {
    let mut digests = Vec::with_capacity(entries.len());
    let mut before = mark.digest;
    for (command, outcome) in commands.iter().zip(outcomes) {
        let mut digest = Xxh3::new();
        digest.update(&mark.digest.to_le_bytes());
        digest.update(&command.index.to_le_bytes());
        digest.update(&outcome.digest.to_le_bytes());
        mark.digest = digest.digest128();
        mark.time_ms = command.time_ms;
        mark.revision = outcome.revision;
        digests.push(Digest { index: command.index, digest: mark.digest });
    }
    // Entries that are none of the machine's leave the digest as it is.
    let mut of_commands = std::mem::take(&mut digests).into_iter().peekable();
    for entry in entries {
        let index = entry.log_id.index;
        if let Some(digest) = of_commands.next_if(|digest| digest.index == index) {
            before = digest.digest;
        }
        digests.push(Digest { index, digest: before });
    }
    if let Some(last) = entries.last() {
        mark.applied = Some(AppliedId {
            term: last.log_id.leader_id.term,
            leader_id: last.log_id.leader_id.node_id,
            index: last.log_id.index,
        });
    }
    digests
}
