//! Runs entries on a state machine that is not finalised yet, and decides whether a fault is caused
//! by that machine: that is, whether the previous machine can apply the same entry.
//!
//! The cluster uses this during probation (`auto_rollback`), and a dry run uses it before the activation.
//!
//! - The decision depends only on the entry, the state and fuel, never on a clock or on batch
//!   boundaries. Each entry therefore gets its own instance, which costs about 20 microseconds.
//! - The machine gets little fuel, so that an endless loop cannot block applying for long. It gets
//!   more only for entries that are expensive for the previous machine too.
//! - Writing an invalid row (one that a restore would refuse) is a fault, because a rollback would
//!   not remove the row.
//!
//! An entry may use 2 billion units of fuel, or 8 times what the previous state machine needs if that is more.
//! Advancing the revision without writing a row for it is a fault too.
//!
//! After a rollback, the leader compares the key index with the stored rows. If the index is wrong, all members rebuild
//! it. If the rolled-back state machine added tables, a later state machine can reuse their numbers and names.
//!
//! Probation cannot catch a trap that a fresh instance does not repeat. After `finalise`, members retry such an entry
//! in a fresh instance, so the trap only costs time.

use std::slice;

use instar_etcd::backup::state_rows;
use instar_runtime::{Applied, Description, Entry, Fault, Machine, Outcome};
use instar_storage::{Overlay, Savepoint, StorageError};

use super::readable;
use crate::failure::ApplyFailure;

pub struct Probation<'a> {
    pub machine: &'a Machine,
    /// Loads the previous state machine, which applies the entry if the one on probation fails.
    pub previous: &'a dyn Fn() -> Result<Machine, ApplyFailure>,
    /// Whether an invalid row is a fault.
    pub checks_rows: bool,
    /// Sees each run of either machine.
    pub observe: fn(&Applied, &Entry),
}

/// A fault on an entry that the previous machine can apply.
pub struct Regression {
    pub fault: Fault,
    pub previous: Machine,
}

impl Probation<'_> {
    /// Executes the commands before the first one that the machine faults on, or that command alone
    /// if it comes first. After a regression, the result is the previous machine's.
    pub fn apply(
        &self,
        overlay: Overlay,
        revision: u64,
        commands: &[Entry],
    ) -> Result<(Applied, Option<Regression>), ApplyFailure> {
        let Some((first, rest)) = commands.split_first() else {
            return Ok((self.machine.apply(overlay, revision, &[])?, None));
        };
        let mut applied = self.try_new(overlay, revision, first, 0)?;
        if let Some(fault) = fault_of(&applied).cloned() {
            return self.decide(applied, fault, revision, first);
        }
        for command in rest {
            let revision = applied.outcomes.last().map_or(revision, |outcome| outcome.revision);
            let mut next = self.try_new(applied.overlay, revision, command, 0)?;
            if fault_of(&next).is_some() {
                // It has left no writes, and is decided in the next call.
                applied.overlay = next.overlay;
                break;
            }
            applied.outcomes.append(&mut next.outcomes);
            next.cost.fuel += applied.cost.fuel;
            next.cost.time += applied.cost.time;
            applied = Applied { outcomes: applied.outcomes, ..next };
        }
        Ok((applied, None))
    }

    fn decide(
        &self,
        mut tried: Applied,
        fault: Fault,
        revision: u64,
        command: &Entry,
    ) -> Result<(Applied, Option<Regression>), ApplyFailure> {
        // A command that faults leaves no writes, so the overlay is as it was.
        let before = tried.overlay.savepoint();
        let previous = (self.previous)()?;
        let try_previous = |overlay| {
            let applied = previous.apply(overlay, revision, slice::from_ref(command));
            applied.inspect(|applied| (self.observe)(applied, command))
        };
        let mut applied = try_previous(tried.overlay)?;
        if fault_of(&applied).is_some() {
            return Ok((Applied { overlay: applied.overlay, ..tried }, None));
        }
        if fault.is_out_of_fuel()
            && let Some(fuel) = self.machine.more_on_probation(applied.cost.fuel)
        {
            applied.overlay.roll_back(before);
            let again = self.try_new(applied.overlay, revision, command, fuel)?;
            if fault_of(&again).is_none() {
                return Ok((again, None));
            }
            applied = try_previous(again.overlay)?;
        }
        Ok((applied, Some(Regression { fault, previous })))
    }

    fn try_new(
        &self,
        mut overlay: Overlay,
        revision: u64,
        command: &Entry,
        fuel: u64,
    ) -> Result<Applied, ApplyFailure> {
        let before = overlay.savepoint();
        let commands = slice::from_ref(command);
        let mut applied = self.machine.apply_on_probation(overlay, revision, commands, fuel)?;
        if self.checks_rows
            && let [outcome] = &mut applied.outcomes[..]
            && let Some(fault) = invalid_write(
                self.machine.description(),
                (&applied.overlay, before),
                (revision, outcome.revision),
            )?
        {
            applied.overlay.roll_back(before);
            let environment = self.machine.environment();
            *outcome = Outcome::from_fault(&fault, &mut applied.overlay, revision, environment);
        }
        (self.observe)(&applied, command);
        Ok(applied)
    }
}

fn fault_of(applied: &Applied) -> Option<&Fault> {
    applied.outcomes.iter().find_map(|outcome| outcome.fault.as_ref())
}

/// Checks the rows that were put since a savepoint, by which the store has moved from one revision to
/// another.
pub fn invalid_write(
    machine: &Description,
    (overlay, since): (&Overlay, Savepoint),
    (before, revision): (u64, u64),
) -> Result<Option<Fault>, StorageError> {
    let known = || machine.tables.iter().filter(|table| state_rows::is_known(table));
    let mut invalid = None;
    overlay.visit_puts_since(since, |table, key, value| {
        if invalid.is_none()
            && let Some(spec) = known().find(|known| known.id == table)
            && let Err(fault) = state_rows::check_in(overlay, (table, key, value), revision.max(1))?
        {
            let row = readable::row_key(&spec.name, key);
            invalid = Some(Fault::invalid_row(format!("it wrote an invalid row, {row}: {fault}")));
        }
        Ok(())
    })?;
    if invalid.is_some() {
        return Ok(invalid);
    }
    // The next machine would return the lower revision, which is a fault on every entry.
    if revision > before && known().next().is_some() && !state_rows::reach(overlay, revision)? {
        let reason = format!("it moved to revision {revision}, and wrote no row of that revision");
        return Ok(Some(Fault::invalid_row(reason)));
    }
    Ok(None)
}
