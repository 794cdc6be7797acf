//! Shadow runs: an inactive machine applies the same entries as the active one, and the results are
//! compared.
//!
//! ```text
//! apply thread -- batches, non-blocking --> shadow thread --> report
//!                                           (applies the same entries to the preceding view)
//! ```
//!
//! - Each batch starts from the state that the active machine left, so a difference does not affect
//!   later batches. The shadow machine's writes are discarded.
//! - The response, revision and events are compared per entry, and the written rows per batch. The
//!   leader's maintenance entries are compared like client entries.
//! - After a different revision or different events, the rest of the batch is not compared, because
//!   it ran on a different state.
//! - A difference may mean that the machine wrongly keeps state in memory between entries. Each
//!   entry of the batch is then applied again in a fresh instance, and a different result aborts
//!   the run.
//! - Host commands do not reach a machine and are ignored. Batches that involve modules, or that
//!   find the queue full, are skipped and counted.
//! - Client reads are compared too, on another thread (`shadow_queries`).
//!
//! A shadow run must not write, propose, or block the apply thread.

use std::ops::{ControlFlow, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use instar_env::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use instar_env::panics;
use instar_env::thread;
use instar_raft::types::Entry;
use instar_runtime::{Cost, Machine, Outcome, QueryError, QueryResponse, ReusableInstance};
use instar_storage::{TableKind, TableSpec, Tables, View, Writes};
use parking_lot::{Mutex, MutexGuard};
use proto::instar::v1 as pb;

use super::shadow_diff::compare;
use super::shadow_queries::{self, ShadowQuery};
use super::trial::{Instances, Trial};
use crate::entries::host_command_of;
use crate::limits;

/// Connects the apply and client threads to the shadow run in progress. There is at most one.
#[derive(Default)]
pub struct ShadowSlot {
    tap: ArcSwapOption<Tap>,
    is_busy: AtomicBool,
}

struct Tap {
    batches: SyncSender<ShadowBatch>,
    queries: SyncSender<ShadowQuery>,
    shared: Arc<Shared>,
}

/// The active machine's results for a batch of entries.
pub struct ShadowBatch {
    /// The state before the batch.
    pub view: Arc<View>,
    pub commands: Vec<instar_runtime::Entry>,
    pub outcomes: Vec<Outcome>,
    pub writes: Writes,
    pub cost: Cost,
}

impl ShadowBatch {
    fn bytes(&self) -> usize {
        let commands = self.commands.iter().map(|entry| entry.command.len());
        let responses =
            self.outcomes.iter().map(|it| it.response.as_ref().map_or(0, |it| it.len()));
        commands.sum::<usize>() + responses.sum::<usize>() + self.writes.bytes()
    }
}

/// The state that the threads of a run, those that feed it, and the caller share.
#[derive(Default)]
pub(super) struct Shared {
    report: Mutex<pb::ShadowReport>,
    queued_bytes: AtomicUsize,
    pub queued_query_bytes: AtomicUsize,
    /// The number of skipped queries. It is kept outside the report, so that no client waits for the report's
    /// lock.
    pub skipped_queries: AtomicU64,
    pub is_cancelled: AtomicBool,
    is_done: AtomicBool,
}

impl Shared {
    pub fn lock(&self) -> MutexGuard<'_, pb::ShadowReport> {
        self.report.lock()
    }

    fn skip(&self, entries: usize) {
        let mut report = self.lock();
        report.skipped_batches += 1;
        report.skipped_entries += entries as u64;
    }
}

/// Held by each thread of a run. The run is done when the last of them has exited.
struct Running {
    shadows: Arc<ShadowSlot>,
    shared: Arc<Shared>,
}

impl Running {
    /// Starts a thread. When it exits, the run is detached, which ends the other thread too.
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Arc<Shared>) + Send + 'static,
    ) -> std::io::Result<()> {
        let running = self.clone();
        let thread = thread::spawn(name, move || {
            panics::contain();
            let Running { shadows, shared } = &*running;
            if catch_unwind(AssertUnwindSafe(|| work(shared))).is_err() {
                shared.lock().aborted = "the shadow run panicked: see this member's log".to_owned();
            }
            shadows.detach(shared);
        });
        thread.map(drop)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shadows.is_busy.store(false, Ordering::Release);
        self.shared.is_done.store(true, Ordering::Release);
    }
}

/// Why a shadow run cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ShadowRejected {
    #[error(
        "another shadow run is in progress on this member: wait for it to finish, or use another \
         member"
    )]
    Busy,
    #[error(
        "its table {0} does not match the active machine's state, so it cannot run as a shadow"
    )]
    Table(String),
    #[error("cannot start a thread: {0}")]
    System(#[from] std::io::Error),
}

impl ShadowSlot {
    /// Starts a shadow run on the entries that are applied from now on. `view` is a state of the
    /// active machine.
    pub fn begin(
        self: &Arc<Self>,
        machine: Machine,
        view: &View,
    ) -> Result<ShadowRun, ShadowRejected> {
        let tables = &machine.description().tables;
        // Tables that the state lacks are empty, as they would be after an activation.
        let differs = |table: &&TableSpec| match view.kind(table.id) {
            Some(kind) => kind != table.kind,
            None => table.kind == TableKind::Derived,
        };
        if let Some(table) = tables.iter().find(differs) {
            return Err(ShadowRejected::Table(table.name.clone()));
        }
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return Err(ShadowRejected::Busy);
        }
        let shared = Arc::new(Shared::default());
        let running = Arc::new(Running { shadows: self.clone(), shared: shared.clone() });
        let (queries, queue) = sync_channel(limits::SHADOW_QUERIES);
        let reader = machine.clone();
        running.spawn("shadow-queries", move |it| shadow_queries::follow(&reader, &queue, it))?;
        let (batches, queue) = sync_channel(limits::SHADOW_BATCHES);
        running.spawn("shadow", move |shared| follow(&machine, &queue, shared))?;
        self.tap.store(Some(Arc::new(Tap { batches, queries, shared: shared.clone() })));
        Ok(ShadowRun { shadows: self.clone(), shared, started: Instant::now() })
    }

    /// Counts a batch that involves modules, or is very large, as skipped by the run in progress, if any.
    pub(crate) fn skip(&self, entries: usize) {
        if let Some(tap) = &*self.tap.load() {
            tap.shared.skip(entries);
        }
    }

    /// Passes an executed batch that involves no module to the run in progress, if any. Call it
    /// before the batch is committed. `batch` is called only during a run.
    pub(crate) fn observe(&self, entries: &[Entry], batch: impl FnOnce() -> ShadowBatch) {
        let Some(tap) = self.tap.load_full() else { return };
        if entries.first().is_none_or(|first| host_command_of(first).is_some()) {
            return;
        }
        let batch = batch();
        if !batch.commands.is_empty() {
            self.offer(&tap, batch);
        }
    }

    /// Passes a query that the active machine answered on `view` to the run in progress, if any.
    pub fn observe_query(
        &self,
        view: &Arc<View>,
        request: &Bytes,
        reply: &Result<QueryResponse, QueryError>,
    ) {
        let Some(tap) = &*self.tap.load() else { return };
        let reply = match reply {
            Ok(response) => Ok(response.clone()),
            Err(QueryError::Rejected(rejection)) => Err(rejection.clone()),
            // There is no response to compare with.
            Err(QueryError::Failed(_)) => return,
        };
        let query = ShadowQuery { view: view.clone(), request: request.clone(), reply };
        query.offer(&tap.queries, &tap.shared);
    }

    fn offer(&self, tap: &Arc<Tap>, batch: ShadowBatch) {
        let (bytes, entries) = (batch.bytes(), batch.commands.len());
        let queued = &tap.shared.queued_bytes;
        if queued.load(Ordering::Relaxed) + bytes > limits::SHADOW_QUEUE_BYTES {
            return tap.shared.skip(entries);
        }
        queued.fetch_add(bytes, Ordering::Relaxed);
        match tap.batches.try_send(batch) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                queued.fetch_sub(bytes, Ordering::Relaxed);
                tap.shared.skip(entries);
            }
            // The thread has exited and recorded the reason.
            Err(TrySendError::Disconnected(_)) => self.remove(tap),
        }
    }

    /// Detaches this run. A newer run that has started meanwhile is not affected.
    fn remove(&self, tap: &Arc<Tap>) {
        drop(self.tap.compare_and_swap(tap, None));
    }

    /// Detaches the run that `shared` belongs to, if it is still attached.
    fn detach(&self, shared: &Arc<Shared>) {
        if let Some(tap) = self.tap.load_full().filter(|tap| Arc::ptr_eq(&tap.shared, shared)) {
            self.remove(&tap);
        }
    }

    /// Aborts the run in progress, if any.
    pub(crate) fn abort(&self, reason: &str) {
        if let Some(tap) = self.tap.swap(None) {
            tap.shared.lock().aborted = reason.to_owned();
        }
    }
}

/// The shadow thread's loop. Returns when the run is detached, cancelled or aborted.
fn follow(machine: &Machine, queue: &Receiver<ShadowBatch>, shared: &Arc<Shared>) {
    let mut comparison = Comparison::default();
    let is_cancelled = shared.clone();
    let keep_going = move || !is_cancelled.is_cancelled.load(Ordering::Relaxed);
    while let Ok(batch) = queue.recv() {
        shared.queued_bytes.fetch_sub(batch.bytes(), Ordering::Relaxed);
        if comparison.add(machine, &batch, keep_going.clone(), || shared.lock()).is_break() {
            return;
        }
    }
}

/// Compares a machine with the active one, batch by batch.
#[derive(Default)]
pub struct Comparison {
    /// The next expected index, and the instance to reuse for it, as the active machine does.
    reusable: Option<(u64, ReusableInstance)>,
}

impl Comparison {
    /// Applies a batch, and adds the result to the report. Breaks if the run was cancelled, or if the
    /// report says why it cannot go on.
    pub fn add<R: DerefMut<Target = pb::ShadowReport>>(
        &mut self,
        machine: &Machine,
        batch: &ShadowBatch,
        keep_going: impl Fn() -> bool + Clone + Send + Sync + 'static,
        report: impl FnOnce() -> R,
    ) -> ControlFlow<()> {
        if let Some((next, used_instance)) = self.reusable.take()
            && batch.commands.first().is_some_and(|command| command.index == next)
        {
            machine.keep_warm(used_instance, &batch.view);
        }
        let trial = Trial::new(&batch.view, machine);
        let applied = machine.apply_while(
            trial.overlay(),
            trial.revision(),
            &batch.commands,
            keep_going.clone(),
        );
        let mut applied = match applied {
            Ok(applied) => applied,
            Err(error) => {
                report().aborted = error.to_string();
                return ControlFlow::Break(());
            }
        };
        if applied.outcomes.len() < batch.commands.len() {
            return ControlFlow::Break(());
        }
        let cost = applied.cost;
        let used_instance = std::mem::take(&mut applied.used_instance);
        let digests: Vec<u128> = applied.outcomes.iter().map(|outcome| outcome.digest).collect();
        let differences = compare(machine.description(), batch, applied);
        let is_equal = differences.entries == 0 && !differences.in_writes;
        if is_equal && let Some(last) = batch.commands.last() {
            self.reusable = Some((last.index + 1, used_instance));
        }
        let stateful = if is_equal {
            Ok(None)
        } else {
            let progress = &mut |_, _| {
                if keep_going() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            trial.find_state_in_memory(
                machine,
                (&batch.commands, &digests),
                Instances::OnePerEntry,
                progress,
            )
        };
        let mut report = report();
        report.batches += 1;
        report.skipped_entries += (batch.commands.len() - differences.compared) as u64;
        add(report.active.get_or_insert_default(), batch.cost);
        add(report.shadow.get_or_insert_default(), cost);
        differences.add_to(&mut report);
        report.aborted = match stateful {
            Ok(None) => return ControlFlow::Continue(()),
            Ok(Some((at, _))) => format!(
                "the machine keeps state between entries, so members would diverge: it has a \
                 different result for entry {} in a fresh instance",
                batch.commands[at].index
            ),
            Err(error) => error.to_string(),
        };
        ControlFlow::Break(())
    }
}

fn add(sum: &mut pb::MachineCost, cost: Cost) {
    sum.fuel += cost.fuel;
    sum.time_us += cost.time.as_micros() as u64;
}

/// A shadow run in progress. Dropping it cancels the run.
pub struct ShadowRun {
    shadows: Arc<ShadowSlot>,
    shared: Arc<Shared>,
    started: Instant,
}

impl ShadowRun {
    /// The report so far.
    pub fn report(&self) -> pb::ShadowReport {
        let mut report = self.shared.lock().clone();
        report.elapsed_ms = self.started.elapsed().as_millis() as u64;
        report.skipped_queries = self.shared.skipped_queries.load(Ordering::Relaxed);
        report
    }

    /// Stops feeding the run. What is already queued is still compared.
    pub fn close(&self) {
        self.shadows.detach(&self.shared);
    }

    /// Whether the threads have exited, so that the report is final.
    pub fn is_done(&self) -> bool {
        self.shared.is_done.load(Ordering::Acquire)
    }
}

impl Drop for ShadowRun {
    fn drop(&mut self) {
        self.shared.is_cancelled.store(true, Ordering::Relaxed);
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_storage::host_table::with_host_tables;
    use instar_storage::{State, in_memory};

    use super::*;

    /// Regression test: cleaning up after an ended run detached the next run, which then saw no
    /// entries and reported no difference.
    #[test]
    fn ended_run_does_not_detach_the_next_run() {
        let state = State::open(Path::new(""), &in_memory(), &with_host_tables(&[]));
        let state = state.expect("a state");
        let tap = || {
            let (batches, queue) = sync_channel(1);
            let (queries, _) = sync_channel(1);
            (Arc::new(Tap { batches, queries, shared: Arc::default() }), queue)
        };
        let ((ended, queue), (next, _next_queue)) = (tap(), tap());
        drop(queue);
        let shadows = ShadowSlot::default();
        shadows.tap.store(Some(next.clone()));
        let batch = ShadowBatch {
            view: state.view(),
            commands: Vec::new(),
            outcomes: Vec::new(),
            writes: state.overlay().into_writes(),
            cost: Cost::default(),
        };
        shadows.offer(&ended, batch);
        assert!(shadows.tap.load_full().is_some_and(|tap| Arc::ptr_eq(&tap, &next)));
        shadows.remove(&next);
        assert!(shadows.tap.load_full().is_none());
    }
}
