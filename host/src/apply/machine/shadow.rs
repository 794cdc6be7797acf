//! A rehearsal: a machine that is not active applies what the active one has applied, and what the two did is compared.
//!
//! ```text
//! apply thread -- batches, never waiting --> shadow thread: the same entries, on the view before them -> report
//! ```
//!
//! - Each batch begins on the state as the active machine left it, so that a difference has no consequences beyond its
//!   batch. Nothing of what the other machine writes is kept.
//! - Compared are, of each entry, the response, the revision and the events, and of each batch the rows that it leaves
//!   written. Entries that the leader proposes for the machine's own upkeep are compared as those of clients are.
//! - Where a revision or events differ, the rest of the batch is not compared: it was applied to another state.
//! - Where anything differs, it may be that the machine remembers entries, as none may: each is applied once more, alone in
//!   an instance, and if that comes out otherwise, the rehearsal ends with it.
//! - The host's own commands reach no machine, and are no part of it. Entries that modules have a part in are passed
//!   over and counted, and so are batches that find the queue full.
//!
//! It must not write, propose, or hold up the apply thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use arc_swap::ArcSwapOption;
use instar_config::limits;
use instar_storage::{Overlay, TableKind, TableSpec, Tables, View, Writes};
use proto::instar::log::host_command::Kind;
use proto::instar::v1 as pb;

use super::commands::kind_of;
use super::shadow_diff::compare;
use crate::apply::Applier;
use crate::apply::dispatch::of_host;
use crate::panics;
use crate::raft::types::Entry;
use crate::runtime::{self, ApplyError, Cost, Machine, Outcome};

/// Where the apply thread finds the rehearsal that is under way. There is one at a time.
#[derive(Default)]
pub struct ShadowSlot {
    tap: ArcSwapOption<Tap>,
    is_busy: AtomicBool,
}

struct Tap {
    batches: SyncSender<ShadowBatch>,
    rehearsed: Arc<Rehearsed>,
}

/// What the active machine made of some entries.
pub struct ShadowBatch {
    /// The state before them.
    pub view: Arc<View>,
    pub commands: Vec<runtime::Entry>,
    pub outcomes: Vec<Outcome>,
    pub writes: Writes,
    pub cost: Cost,
}

impl ShadowBatch {
    fn bytes(&self) -> usize {
        let commands = self.commands.iter().map(|entry| entry.command.len());
        let answers = self.outcomes.iter().map(|it| it.response.as_ref().map_or(0, |it| it.len()));
        commands.sum::<usize>() + answers.sum::<usize>() + self.writes.bytes()
    }

    /// What another machine is to write over.
    fn overlay(&self, machine: &Machine) -> Overlay {
        let mut overlay = Overlay::new(self.view.clone());
        overlay.declare(&machine.description().tables);
        overlay
    }
}

/// What a rehearsal's two threads and whoever asked for it share.
#[derive(Default)]
struct Rehearsed {
    report: Mutex<pb::ShadowReport>,
    queued_bytes: AtomicUsize,
    is_cancelled: AtomicBool,
    is_done: AtomicBool,
}

impl Rehearsed {
    fn lock(&self) -> MutexGuard<'_, pb::ShadowReport> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn skip(&self, entries: usize) {
        let mut report = self.lock();
        report.skipped_batches += 1;
        report.skipped_entries += entries as u64;
    }
}

/// Why there can be no rehearsal.
#[derive(Debug, thiserror::Error)]
pub enum ShadowRefused {
    #[error(
        "another machine is being rehearsed on this member: wait until it is done, or ask another member"
    )]
    Busy,
    #[error(
        "it declares table {0} as the active machine's state does not have it, so it cannot run beside it"
    )]
    Table(String),
    #[error("a thread cannot be started: {0}")]
    System(#[from] std::io::Error),
}

impl ShadowSlot {
    /// Begins to show a machine what is applied from now on. `view` is a state of the active one.
    pub fn begin(
        self: &Arc<Self>,
        machine: Machine,
        view: &View,
    ) -> Result<ShadowRun, ShadowRefused> {
        let tables = &machine.description().tables;
        // Tables that the state does not have yet are empty, as they are when the machine is activated.
        let differs = |table: &&TableSpec| match view.kind(table.id) {
            Some(kind) => kind != table.kind,
            None => table.kind == TableKind::Derived,
        };
        if let Some(table) = tables.iter().find(differs) {
            return Err(ShadowRefused::Table(table.name.clone()));
        }
        if self.is_busy.swap(true, Ordering::AcqRel) {
            return Err(ShadowRefused::Busy);
        }
        let rehearsed = Arc::new(Rehearsed::default());
        let (batches, queue) = sync_channel(limits::SHADOW_BATCHES);
        let (shadows, shared) = (self.clone(), rehearsed.clone());
        let thread = std::thread::Builder::new().name("shadow".to_owned()).spawn(move || {
            panics::contain();
            let followed = AssertUnwindSafe(|| follow(&machine, &queue, &shared));
            if catch_unwind(followed).is_err() {
                shared.lock().aborted = "this member failed at running it: see its log".to_owned();
            }
            drop(queue);
            shared.is_done.store(true, Ordering::Release);
            shadows.is_busy.store(false, Ordering::Release);
        });
        if let Err(error) = thread {
            self.is_busy.store(false, Ordering::Release);
            return Err(error.into());
        }
        self.tap.store(Some(Arc::new(Tap { batches, rehearsed: rehearsed.clone() })));
        Ok(ShadowRun { shadows: self.clone(), rehearsed, started: Instant::now() })
    }

    fn offer(&self, tap: &Arc<Tap>, batch: ShadowBatch) {
        let (bytes, entries) = (batch.bytes(), batch.commands.len());
        let queued = &tap.rehearsed.queued_bytes;
        if queued.load(Ordering::Relaxed) + bytes > limits::SHADOW_QUEUE_BYTES {
            return tap.rehearsed.skip(entries);
        }
        queued.fetch_add(bytes, Ordering::Relaxed);
        match tap.batches.try_send(batch) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                queued.fetch_sub(bytes, Ordering::Relaxed);
                tap.rehearsed.skip(entries);
            }
            // The thread has ended, and has said why.
            Err(TrySendError::Disconnected(_)) => self.remove(tap),
        }
    }

    /// Shows this rehearsal nothing more. The next one may have begun meanwhile, and goes on.
    fn remove(&self, tap: &Arc<Tap>) {
        drop(self.tap.compare_and_swap(tap, None));
    }

    /// Ends a rehearsal before its time.
    pub(crate) fn end(&self, reason: &str) {
        if let Some(tap) = self.tap.swap(None) {
            tap.rehearsed.lock().aborted = reason.to_owned();
        }
    }
}

impl Applier {
    /// Shows what was executed to whoever rehearses; mostly there is nobody. To be called before it is committed.
    pub(crate) fn show(
        &self,
        entries: &[Entry],
        commands: &[runtime::Entry],
        (outcomes, writes): (&[Outcome], &Writes),
        cost: Cost,
    ) {
        let Some(tap) = self.shadows.tap.load_full() else { return };
        let Some(first) = entries.first() else { return };
        if let Some(command) = of_host(first) {
            if matches!(kind_of(command), Some(Kind::CallModule(_))) {
                tap.rehearsed.skip(1);
            }
            return;
        }
        if self.modules.concern(first) {
            return tap.rehearsed.skip(entries.len());
        }
        if commands.is_empty() {
            return;
        }
        let batch = ShadowBatch {
            view: self.state.view(),
            commands: commands.to_vec(),
            outcomes: outcomes.to_vec(),
            writes: writes.clone(),
            cost,
        };
        self.shadows.offer(&tap, batch);
    }
}

/// The thread: until nobody shows it anything any more.
fn follow(machine: &Machine, queue: &Receiver<ShadowBatch>, rehearsed: &Arc<Rehearsed>) {
    // The entry that comes next, and the instance that may go on with it, as the active machine's does.
    let mut left = None;
    while let Ok(batch) = queue.recv() {
        if let Some((next, spent)) = left.take()
            && batch.commands.first().is_some_and(|command| command.index == next)
        {
            machine.stand_by(spent, &batch.view);
        }
        rehearsed.queued_bytes.fetch_sub(batch.bytes(), Ordering::Relaxed);
        let is_cancelled = rehearsed.clone();
        let go_on = move || !is_cancelled.is_cancelled.load(Ordering::Relaxed);
        let (overlay, revision) = (batch.overlay(machine), batch.view.mark().revision);
        let applied = machine.apply_while(overlay, revision, &batch.commands, go_on.clone());
        let mut applied = match applied {
            Ok(applied) => applied,
            Err(error) => {
                rehearsed.lock().aborted = error.to_string();
                return;
            }
        };
        if applied.outcomes.len() < batch.commands.len() {
            return;
        }
        let (cost, spent) = (applied.cost, std::mem::take(&mut applied.spent));
        let digests: Vec<u128> = applied.outcomes.iter().map(|outcome| outcome.digest).collect();
        let found = compare(machine.description(), &batch, applied);
        let is_equal = found.entries == 0 && !found.in_writes;
        if let Some(last) = batch.commands.last().filter(|_| is_equal) {
            left = Some((last.index + 1, spent));
        }
        let remembered = match is_equal {
            true => Ok(None),
            false => first_remembered(machine, &batch, &digests, go_on),
        };
        let mut report = rehearsed.lock();
        report.batches += 1;
        report.skipped_entries += (batch.commands.len() - found.compared) as u64;
        add(report.active.get_or_insert_default(), batch.cost);
        add(report.shadow.get_or_insert_default(), cost);
        found.add_to(&mut report);
        report.aborted = match remembered {
            Ok(None) => continue,
            Ok(Some(index)) => format!(
                "the machine remembers entries, and members would disagree: it makes something else of entry {index} where it is given that one alone"
            ),
            Err(error) => error.to_string(),
        };
        return;
    }
}

/// The first entry of a batch that comes out otherwise where it is alone in an instance, if there is one. `together` has
/// the digests of what came out of the batch.
fn first_remembered(
    machine: &Machine,
    batch: &ShadowBatch,
    together: &[u128],
    go_on: impl Fn() -> bool + Clone + Send + Sync + 'static,
) -> Result<Option<u64>, ApplyError> {
    let (mut overlay, mut revision) = (batch.overlay(machine), batch.view.mark().revision);
    for (entry, digest) in batch.commands.iter().zip(together) {
        let entries = slice::from_ref(entry);
        let applied = machine.apply_while(overlay, revision, entries, go_on.clone())?;
        // Nobody waits for the report any more.
        let Some(outcome) = applied.outcomes.first() else { break };
        if outcome.digest != *digest {
            return Ok(Some(entry.index));
        }
        revision = outcome.revision;
        overlay = applied.overlay;
    }
    Ok(None)
}

fn add(sum: &mut pb::MachineCost, cost: Cost) {
    sum.fuel += cost.fuel;
    sum.time_us += cost.time.as_micros() as u64;
}

/// A rehearsal under way. Without it, it ends.
pub struct ShadowRun {
    shadows: Arc<ShadowSlot>,
    rehearsed: Arc<Rehearsed>,
    started: Instant,
}

impl ShadowRun {
    /// How it stands.
    pub fn report(&self) -> pb::ShadowReport {
        let mut report = self.rehearsed.lock().clone();
        report.elapsed_ms = self.started.elapsed().as_millis() as u64;
        report
    }

    /// Shows it nothing more. What is queued is still compared.
    pub fn close(&self) {
        let tap = self.shadows.tap.load_full();
        if let Some(tap) = tap.filter(|tap| Arc::ptr_eq(&tap.rehearsed, &self.rehearsed)) {
            self.shadows.remove(&tap);
        }
    }

    /// Whether all that it was shown is compared, and nothing more comes.
    pub fn is_done(&self) -> bool {
        self.rehearsed.is_done.load(Ordering::Acquire)
    }
}

impl Drop for ShadowRun {
    fn drop(&mut self) {
        self.rehearsed.is_cancelled.store(true, Ordering::Relaxed);
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use instar_storage::host_table::with_host_tables;
    use instar_storage::{State, in_memory};

    /// Whoever found that a rehearsal had ended took away what the apply thread shows by then. Where the next one had begun in
    /// between, it was shown nothing, and reported no difference.
    #[test]
    fn a_rehearsal_that_has_ended_leaves_the_next_one_alone() {
        let state = State::open(Path::new(""), &in_memory(), &with_host_tables(&[]));
        let state = state.expect("a state");
        let tap = || {
            let (batches, queue) = sync_channel(1);
            (Arc::new(Tap { batches, rehearsed: Arc::default() }), queue)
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
