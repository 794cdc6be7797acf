//! Keeps the derived tables up to date, and rebuilds, saves and loads them.

use super::state::{State, empty_derived};
use crate::budget::DataFile;
use crate::state::derived::{DerivedTable, packed_table};
use crate::state::pending::writes::Writes;
use crate::state::transactions::file_writer::Write;
use crate::state::views::rebuild::Rebuild;
use crate::{StateFormat, StorageError, TableId, limits};

impl State {
    /// Rebuilds the derived tables, and publishes them. `fill` receives empty tables and returns
    /// complete ones. If it fails, nothing changes.
    pub fn rebuild<E: From<StorageError>>(
        &mut self,
        fill: impl FnOnce(Rebuild) -> Result<Rebuild, E>,
    ) -> Result<(), E> {
        self.check_writable()?;
        let applied_state = self.latest.applied_state().clone();
        let empty = empty_derived(self.specs.iter(), applied_state.revision);
        let Rebuild { view, .. } = fill(Rebuild::new(self.view_with(&empty, applied_state)))?;
        self.saver.start();
        self.publish_derived(view.derived());
        if cfg!(debug_assertions) {
            self.derived.iter().for_each(|(_, table)| table.rows.assert_valid(None));
        }
        Ok(())
    }

    /// Loads the derived tables from the file, and publishes them. Returns false if the file does
    /// not hold them for its applied state; `rebuild` is then needed.
    pub fn load_derived(&mut self) -> Result<bool, StorageError> {
        self.wait_until_written()?;
        self.unless_failed(|state| {
            let ids: Vec<TableId> = state.derived.iter().map(|(id, _)| *id).collect();
            let applied_state = state.latest.applied_state();
            let loaded = state.saver.load(
                &state.flushed.stored,
                applied_state,
                &ids,
                packed_table(&state.specs),
            )?;
            let Some(sets) = loaded else { return Ok(false) };
            let tables =
                sets.into_iter().map(|rows| DerivedTable::new(rows, applied_state.revision));
            state.publish_derived(ids.into_iter().zip(tables).collect());
            Ok(true)
        })
    }

    /// Shows readers an installed snapshot whose derived tables cannot be rebuilt yet.
    pub fn publish_without_derived(&self) {
        self.views.publish(self.view());
    }

    /// Whether `save_derived_step` has work to do. Commits save their own changes.
    pub(crate) fn has_derived_to_save(&self) -> bool {
        self.can_save_derived() && self.saver.has_work(&self.derived, self.has_room_for_derived())
    }

    /// Whether a restart would rebuild the derived tables, although `save_derived_step` could
    /// prevent that.
    pub(crate) fn lacks_saved_derived(&self) -> bool {
        self.can_save_derived() && self.saver.lacks_copy() && self.has_room_for_derived()
    }

    /// Writes one slice of the derived tables, which takes about a millisecond. It is durable after
    /// the next `persist`.
    pub(crate) fn save_derived_step(&mut self) -> Result<(), StorageError> {
        if !self.has_derived_to_save() {
            return self.check_writable();
        }
        if self.has_room_for_derived() {
            self.saver.prepare_slice(&self.derived);
        }
        self.flush(Write::Rows)
    }

    /// Completes the first copy of the derived tables, which is much faster than rebuilding them at
    /// the next start. Returns whether it has written anything.
    pub fn save_derived(&mut self) -> Result<bool, StorageError> {
        let has_work = self.lacks_saved_derived();
        while self.lacks_saved_derived() {
            self.save_derived_step()?;
        }
        Ok(has_work)
    }

    fn has_room_for_derived(&self) -> bool {
        let needed_bytes = self.latest.size().derived_bytes + self.budget.margin_bytes();
        self.budget.room_for(DataFile::State) > needed_bytes
    }

    fn can_save_derived(&self) -> bool {
        self.latest.applied_state().format >= StateFormat::V2 && self.failure().is_none()
    }

    pub(crate) fn write_derived(
        &mut self,
        writes: &Writes,
        revision: u64,
    ) -> Result<(), StorageError> {
        let revision_before = self.latest.applied_state().revision;
        let bytes: usize = self.derived.iter().map(|(table, _)| writes.counts(*table).bytes).sum();
        let share_bytes = self.latest.size().derived_bytes / limits::DERIVED_BATCH_DIVISOR;
        // The saved tables only speed up a start, so they never use the reserve.
        let most_bytes =
            self.budget.room_for(DataFile::State).min(share_bytes.max(limits::DERIVED_BATCH_BYTES));
        if bytes as u64 > most_bytes && self.saver.is_started() {
            self.saver.start();
        }
        for (table, derived) in &mut self.derived {
            if self.saver.is_recording() {
                writes.visit(*table, |key, value| self.saver.record((*table, key, value)))?;
            }
            let is_packed = || packed_table(&self.specs) == Some(*table);
            writes.apply_to(*table, derived, (revision_before, revision), is_packed)?;
        }
        Ok(())
    }

    pub(crate) fn publish_derived(&mut self, derived: Vec<(TableId, DerivedTable)>) {
        self.derived = derived;
        self.refresh(self.latest.applied_state().clone());
        self.views.publish(self.view());
    }

    /// Checks one written row of each derived table, and the nodes above it. Checking all would take
    /// longer than the commit.
    pub(crate) fn assert_derived_written(&self, writes: &Writes) {
        for (table, derived) in &self.derived {
            let written = writes.tables.iter().find(|(id, _)| id == table);
            if let Some((key, value)) = written.and_then(|(_, rows)| rows.last()) {
                assert_eq!(
                    derived.rows.get(key, <[u8]>::to_vec).as_deref(),
                    value.as_deref(),
                    "a derived row was not written"
                );
                derived.rows.assert_valid(Some(key));
            }
        }
    }
}
