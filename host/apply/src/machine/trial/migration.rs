//! Runs a whole schema migration twice, on a private copy of the state.
//!
//! The first run has no requests, so that it measures the migration alone, and all members get the
//! same digest. The second has requests between the steps and after them, and ends with a
//! compaction. Before `finalise`, this is the only place where code that uses a new table runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_runtime::{CallError, Description, Machine, Migrated, StepError};
use instar_storage::{StorageError, Tables, View, Writes};
use proto::instar::log::Slots;
use proto::instar::v1::MigrationLoad;
use xxhash_rust::xxh3::Xxh3;

use super::driver::{Room, Trial};
use super::load::{Load, Round};
use crate::machine::whole_state::{self, Progress, Unproven, in_steps};
use crate::machine::{migration, schema};

/// The migration to try.
pub struct Plan {
    /// The state machine that migrates the rows. It may write all its tables, including those of the new
    /// schema.
    pub machine: Machine,
    from_schema: u32,
    /// The position at which a migration in progress continues. Empty if the migration has not begun.
    cursor: Bytes,
    room: Room,
}

/// The measurements of a migration. The times exclude storing its writes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    pub steps: u64,
    pub took: Duration,
    pub longest: Duration,
    /// XXH3-64 of all that was written.
    pub digest: u64,
    /// The total size of the keys and values that the migration wrote.
    pub written_bytes: u64,
    /// By how much the migration increases the total size of the rows. Negative if the rows shrink.
    pub growth_bytes: i64,
}

/// Runs before each step, and gets the number of those before it.
type BeforeStep<'a> = &'a mut dyn FnMut(&mut Trial, u64) -> Result<(), Unproven>;

impl Plan {
    /// The migration that `finalise` would start, or the rest of the one in progress, if there is either.
    pub fn of(slots: &Slots, active: &Description, machine: &Machine, room: &Room) -> Option<Self> {
        let rows_schema = schema::of_rows(slots, active);
        let (from_schema, cursor) = match &slots.migration {
            Some(begun) => (begun.from_schema, begun.cursor.clone()),
            None if machine.description().schema_version == rows_schema => return None,
            None => (rows_schema, Bytes::new()),
        };
        Some(Self {
            machine: machine.with_locked(Vec::new()),
            from_schema,
            cursor,
            room: room.clone(),
        })
    }

    /// Runs the migration alone. An invalid row fails it.
    pub fn measure(
        &self,
        view: &Arc<View>,
        progress: Progress<'_>,
    ) -> Result<(Trial, Measured), Unproven> {
        Trial::within(&self.room, view, &self.machine, |trial| {
            self.migrate(trial, &mut |_, _| Ok(()), progress)
        })
    }

    /// Runs the migration with requests, and then checks the whole state. It had `steps` without them.
    pub fn try_under_load(
        &self,
        view: &Arc<View>,
        steps: u64,
        load: &Load,
        progress: Progress<'_>,
    ) -> Result<MigrationLoad, Unproven> {
        let machine = &self.machine;
        let (trial, counts) = Trial::within(&self.room, view, machine, |trial| {
            let mut during = Round::new(load, machine, trial, (view, 0))?;
            // Before the first step, the rows are as on probation.
            let send = &mut |trial: &mut Trial, done| {
                during.send(trial, (done, steps - 1)).map_err(when("during the migration"))
            };
            self.migrate(trial, send, progress)?;
            let mut after = Round::new(load, machine, trial, (view, 1))?;
            after.send_all(trial, progress).map_err(when("after the migration"))?;
            let compaction_steps =
                after.compact(trial, progress).map_err(when("after the migration"))?;
            Ok(MigrationLoad {
                during: Some(during.served),
                after: Some(after.served),
                compaction_steps,
            })
        })?;
        let at_the_end = when("after requests during and after the migration, and a compaction");
        whole_state::check_rebuild(machine, trial.view(), progress).map_err(&at_the_end)?;
        whole_state::check(machine, trial.view(), progress).map_err(&at_the_end)?;
        Ok(counts)
    }

    fn migrate(
        &self,
        trial: &mut Trial,
        before_step: BeforeStep<'_>,
        progress: Progress<'_>,
    ) -> Result<Measured, Unproven> {
        let Self { machine, from_schema, cursor, .. } = self;
        let what = format!("its migration from schema {from_schema}");
        in_steps(machine, &trial.view().clone(), &what, progress, |after_step| {
            let (mut cursor, mut measured, mut digest) =
                (cursor.clone(), Measured::default(), Xxh3::new());
            loop {
                if let Err(unproven) = before_step(trial, measured.steps) {
                    return Ok(Err(unproven));
                }
                let started = Instant::now();
                let mut step = migration::step(machine, *from_schema, &cursor, trial.view(), true)?;
                digest.update(&step.overlay.finish_entry().to_le_bytes());
                let took = started.elapsed();
                let writes = step.overlay.into_writes();
                measured.add(took, trial.view(), &writes)?;
                trial.keep(writes, trial.revision()).map_err(CallError::from)?;
                match step.migrated {
                    Migrated::More(next) => cursor = next,
                    Migrated::Done => {
                        return Ok(Ok(Measured { digest: digest.digest(), ..measured }));
                    }
                }
                if after_step(step.page_rows).is_break() {
                    return Err(StepError::Interrupted);
                }
            }
        })?
    }
}

/// Adds the phase to a failure of the machine.
fn when(phase: &str) -> impl Fn(Unproven) -> Unproven {
    move |unproven| match unproven {
        Unproven::Failed(reason) => Unproven::Failed(format!("{phase}, {reason}")),
        other => other,
    }
}

impl Measured {
    fn add(&mut self, took: Duration, before: &View, writes: &Writes) -> Result<(), StorageError> {
        self.steps += 1;
        self.took += took;
        self.longest = self.longest.max(took);
        self.written_bytes += writes.bytes() as u64;
        for table in writes.tables() {
            let mut read = Ok(true);
            writes.visit(table, |key, value| {
                let bytes = |value: &[u8]| (key.len() + value.len()) as i64;
                if read.is_ok() {
                    read = before
                        .get(table, key, &mut |replaced| self.growth_bytes -= bytes(replaced));
                }
                self.growth_bytes += value.map_or(0, bytes);
            })?;
            read?;
        }
        Ok(())
    }
}
