//! The dry run of a state machine. It replays the most recent entries, runs `rebuild` and `check`
//! on the whole state, runs the schema migration without and then with requests, and runs `rebuild`
//! and `check` again on the result. All writes are discarded.
//!
//! Invariants:
//! - A dry run is complete only if every part has covered the whole state.
//! - If the last finalised machine has the same failure, the state is at fault. The dry run is then
//!   incomplete, but the new machine is not refused, because it may be the fix.
//!
//! A dry run passes if:
//!
//! - The new state machine applies the last 1,000 log entries (at most 1 MiB) without a failure that would cause a
//!   rollback. The data already includes those entries, so most comparisons would fail, and no put would create a key.
//!   Each transaction therefore also runs without its comparisons, and up to 50 requests run again after their key is
//!   deleted.
//! - That replay, or the migration to a newer schema, gives the same results on every member. Members compare their
//!   results for the state at the upload. A member that has since restarted, installed a snapshot or purged the
//!   replayed entries is left out, and `prepare` then says `dry run matched on 2 of 3`.
//! - Those entries give the same results in one Wasm instance as in a fresh instance for each entry.
//! - The state machine correctly rebuilds its derived tables, and its own `check` passes on all rows.
//! - All steps of a migration succeed, both alone and with requests, and the rebuild and the check pass on the result.
//!
//! While the cluster's real migration is in progress or stopped, a request that fails in the trial migration only makes
//! the dry run incomplete, so that it does not block a fix. After a schema migration, members must repeat their dry
//! runs before any activation.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::machine::schema;
use instar_apply::machine::trial::Room;
use instar_apply::machine::trial::load::Load;
use instar_apply::machine::trial::migration::Plan;
use instar_apply::machine::whole_state::{self, Progress, Unproven};
use instar_runtime::Machine;
use instar_storage::View;
use proto::instar::log as pb;
use proto::instar::v1::DryRun;
use proto::instar::v1::dry_run::Status;

use super::replay::replay;

/// What a dry run works on.
pub struct Subject {
    /// The state machine to test, set up as it would run after its activation.
    pub machine: Machine,
    /// The last finalised machine.
    pub trusted: Machine,
    pub slots: pb::Slots,
    pub view: Arc<View>,
    pub commands: Vec<instar_runtime::Entry>,
    pub room: Room,
    /// The member's memory limit.
    pub member_memory_bytes: u64,
}

/// `rebuild` makes a second copy of the key index. The dry run ends at this share of the memory limit.
const MEMORY_PERCENT: u64 = 85;

impl Subject {
    fn check_space(&self) -> Result<(), String> {
        let most = self.member_memory_bytes / 100 * MEMORY_PERCENT;
        if instar_config::Caches::used_bytes().is_some_and(|used| used > most) {
            return Err(
                "this member has too little memory for the dry run: raise its limit".to_owned()
            );
        }
        let pinned = self.view.check_pinned();
        pinned.map_err(|error| {
            format!("overwritten data stays on disk during the dry run, and {error}")
        })
    }
}

/// What a dry run has found so far.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    pub dry_run: DryRun,
    /// What members compare: the migration's result, or the replay's if the schema stays the same.
    pub rehearsal: Option<pb::Rehearsal>,
}

impl Report {
    /// The report of a member that has not begun, on rows of `from_schema`.
    pub fn new(status: Status, machine: &Machine, from_schema: u32) -> Self {
        let migrates = machine.description().schema_version > from_schema;
        Self {
            dry_run: DryRun { status: status.into(), ..DryRun::default() },
            rehearsal: migrates.then(|| pb::Rehearsal { from_schema, ..Default::default() }),
        }
    }
}

/// Sees the report after each step, and decides whether to go on.
pub type Observer<'a> = &'a mut dyn FnMut(&Report) -> ControlFlow<()>;

type Check = fn(&Machine, &Arc<View>, Progress<'_>) -> Result<(), Unproven>;

const CHECKS: [(&str, Check); 2] = [
    ("`rebuild`", |machine, view, progress| whole_state::check_rebuild(machine, view, progress)),
    ("`check`", whole_state::check),
];

/// Returns the final report.
///
/// # Errors
/// It was cancelled, or this member has failed.
pub fn run(subject: &Subject, observer: Observer<'_>) -> Result<Report, Unproven> {
    let from_schema = schema::of_rows(&subject.slots, subject.trusted.description());
    let report = Report::new(Status::Running, &subject.machine, from_schema);
    let mut run = Run { subject, from_schema, report, observer, gap: None };
    let (status, detail) = match (run.all_parts(), run.gap) {
        (Ok(()), None) => (Status::Complete, String::new()),
        (Ok(()), Some(gap)) | (Err(Unproven::Incomplete(gap)), _) => (Status::Incomplete, gap),
        (Err(Unproven::Failed(reason)), _) => (Status::Failed, reason),
        (Err(other), _) => return Err(other),
    };
    let Report { dry_run, mut rehearsal } = run.report;
    if let Some(migration) = rehearsal.as_mut().filter(|it| it.entries == 0) {
        migration.is_whole = status == Status::Complete;
    }
    let dry_run = DryRun { status: status.into(), detail, rows_read: 0, rows: 0, ..dry_run };
    Ok(Report { dry_run, rehearsal })
}

struct Run<'a, 'o> {
    subject: &'a Subject,
    from_schema: u32,
    report: Report,
    observer: Observer<'o>,
    /// The first thing that could not be checked.
    gap: Option<String>,
}

impl Run<'_, '_> {
    fn all_parts(&mut self) -> Result<(), Unproven> {
        let Subject { machine, trusted, view, commands, slots, room, .. } = self.subject;
        let replayed = self.phase("replaying the last entries", |progress| {
            replay(machine, trusted, view, commands, progress)
        })?;
        let DryRun { puts, transactions, deletes, .. } = &mut self.report.dry_run;
        [*puts, *transactions, *deletes] = replayed.reached;
        self.report.rehearsal = self.report.rehearsal.or(replayed.rehearsal);
        for (name, check) in CHECKS {
            let phase = format!("running {name}");
            match self.phase(&phase, |progress| check(machine, &replayed.view, progress)) {
                Err(Unproven::Failed(reason)) => self.blame(reason, name, check)?,
                result => result?,
            }
        }
        drop(replayed.view);
        if let Some(plan) = Plan::of(slots, trusted.description(), machine, room) {
            self.migrate(&plan, replayed.without_fault)?;
        }
        if let Some(fault) = replayed.shared_fault {
            self.gap.get_or_insert(format!(
                "like the finalised state machine, it fails on a recent request: {fault}"
            ));
        }
        Ok(())
    }

    /// Fails with `reason`, unless the last finalised machine fails this check too.
    fn blame(&mut self, reason: String, name: &str, check: Check) -> Result<(), Unproven> {
        let Subject { trusted, view, .. } = self.subject;
        let phase = format!("running {name} of the finalised state machine");
        match self.phase(&phase, |progress| check(trusted, view, progress)) {
            Ok(()) => Err(Unproven::Failed(reason)),
            Err(Unproven::Failed(shared)) => {
                self.gap.get_or_insert(format!(
                    "the finalised state machine fails {name} on this state too; `instarctl machine \
                     repair` may find the cause: {shared}"
                ));
                Ok(())
            }
            Err(other) => Err(other),
        }
    }

    fn migrate(&mut self, plan: &Plan, recent: Vec<Bytes>) -> Result<(), Unproven> {
        let Subject { trusted, slots, view, .. } = self.subject;
        let (trial, measured) =
            match self.phase("migrating", |progress| plan.measure(view, progress)) {
                Err(Unproven::Failed(reason))
                    if slots.migration.as_ref().is_some_and(|it| !it.failure.is_empty()) =>
                {
                    return Err(Unproven::Incomplete(format!(
                        "it would not resume the migration: {reason}"
                    )));
                }
                result => result?,
            };
        self.report.dry_run.growth_bytes = measured.growth_bytes;
        if slots.migration.is_none() {
            self.report.rehearsal = Some(pb::Rehearsal {
                steps: measured.steps,
                took_us: measured.took.as_micros() as u64,
                longest_us: measured.longest.as_micros() as u64,
                index: view.applied_state().applied_index(),
                written: measured.digest,
                from_schema: self.from_schema,
                ..pb::Rehearsal::default()
            });
        }
        for (name, check) in CHECKS {
            let phase = format!("running {name} on the migrated rows");
            match self.phase(&phase, |progress| check(&plan.machine, trial.view(), progress)) {
                // It may be the fault that the state had before.
                Err(Unproven::Failed(_)) if self.gap.is_some() => {}
                Err(Unproven::Failed(reason)) => {
                    return Err(Unproven::Failed(format!("after the migration, {reason}")));
                }
                result => result?,
            }
        }
        drop(trial);
        let load = Load { trusted: trusted.clone(), prefixes: Vec::new(), recent };
        let loaded =
            |progress: Progress<'_>| plan.try_under_load(view, measured.steps, &load, progress);
        match self.phase("migrating with requests", loaded) {
            Err(Unproven::Failed(_)) if self.gap.is_some() => {}
            // The finalised machine may have this fault too, and probation runs the new code.
            Err(Unproven::Failed(reason)) if slots.migration.is_some() => self.gap = Some(reason),
            result => self.report.dry_run.migration_load = Some(result?),
        }
        Ok(())
    }

    fn phase<T>(
        &mut self,
        name: &str,
        work: impl FnOnce(Progress<'_>) -> Result<T, Unproven>,
    ) -> Result<T, Unproven> {
        name.clone_into(&mut self.report.dry_run.detail);
        let mut space = Ok(());
        let result = work(&mut |rows_read, rows| {
            (self.report.dry_run.rows_read, self.report.dry_run.rows) = (rows_read, rows);
            space = self.subject.check_space();
            if space.is_ok() { (self.observer)(&self.report) } else { ControlFlow::Break(()) }
        });
        space.map_err(Unproven::Incomplete).and(result)
    }
}
