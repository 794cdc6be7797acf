//! Commits batches, and declares the tables that they may write.

use std::sync::Arc;

use instar_env::Bug;
use redb::Durability;

use super::state::{State, empty_derived};
use crate::state::file::database::failed;
use crate::state::pending::writes::Writes;
use crate::state::rows::catalog;
use crate::state::transactions::file_writer::Write;
use crate::state::views::rebuild::Rebuild;
use crate::state::views::view::View;
use crate::{AppliedState, StorageError, TableSpec};

impl State {
    /// Commits a batch, and publishes its view. The batch is not durable until `persist`.
    ///
    /// # Panics
    /// If the batch's overlay is not based on the latest view, or if the applied index or the
    /// revision would decrease. Only `install_snapshot` may do that.
    pub fn commit(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
    ) -> Result<Arc<View>, StorageError> {
        self.check_writable()?;
        // Outside `unless_failed`, which would report the panic as a corrupt file.
        assert_advances(self.latest.applied_state(), &applied_state);
        let latest_index = self.latest.applied_state().applied_index();
        assert_eq!(writes.base_index, latest_index, "commit of a batch that read an older view");
        let writes = Arc::new(writes);
        let view = self.unless_failed(|state| {
            state.write_durable(&writes, &applied_state)?;
            state.write_derived(&writes, applied_state.revision)?;
            // Views can read spilled rows only from the file.
            state.wait_while(|_| writes.has_spilled())?;
            state.refresh(applied_state);
            state.views.publish(state.latest.clone());
            // Only a running defragmentation holds the keys too.
            state.dirty_keys.take_if(|written| Arc::strong_count(written) == 1);
            if let Some(written) = &state.dirty_keys
                && !Bug::DefragmentationLosesWrites.is_planted()
            {
                written.note(&writes, |table| !state.is_derived(table))?;
            }
            if state.saver.is_full() {
                state.flush(Write::Rows)?;
            }
            Ok(state.view())
        })?;
        if cfg!(debug_assertions) {
            self.assert_derived_written(&writes);
        }
        Ok(view)
    }

    /// Like `commit`, and then replaces the derived tables if the caller passes new ones.
    pub fn commit_with(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
        derived: Option<Rebuild>,
    ) -> Result<Arc<View>, StorageError> {
        let Some(derived) = derived else { return self.commit(writes, applied_state) };
        // The old tables do not belong to the new applied state, so they are neither saved nor sent with it.
        self.saver.stop();
        self.commit(writes, applied_state)?;
        self.rebuild(|_| Ok::<_, StorageError>(derived))?;
        Ok(self.view())
    }

    /// Adds empty tables for a state machine that is being activated. Readers see them after the
    /// next commit. This does not change the replicated state: an empty table is equivalent to a
    /// missing one.
    pub fn declare(&mut self, specs: &[TableSpec]) -> Result<(), StorageError> {
        if specs.iter().all(|spec| self.specs.contains(spec)) {
            return Ok(());
        }
        self.wait_until_written()?;
        self.unless_failed(|state| {
            let kept = catalog::with_room_for(&state.specs, specs, &*state.latest);
            let specs = catalog::joined(&kept, specs.iter().cloned())?;
            let mut transaction = state.file.database.begin_write().map_err(failed)?;
            transaction.set_durability(Durability::None).map_err(failed)?;
            catalog::record(&transaction, &specs)?;
            transaction.commit().map_err(failed)?;
            let is_new = |spec: &&TableSpec| !state.specs.contains(spec);
            let revision = state.latest.applied_state().revision;
            state.derived.extend(empty_derived(specs.iter().filter(is_new), revision));
            state.specs = specs.into();
            state.are_recorded = true;
            state.read_file()?;
            state.refresh(state.latest.applied_state().clone());
            Ok(())
        })
    }
}

/// Stops the member before it commits a state that is older than the current one.
fn assert_advances(before: &AppliedState, after: &AppliedState) {
    let (from, to) = (before.applied_index(), after.applied_index());
    assert!(from <= to, "commit would move the applied index back from {from} to {to}");
    let (from, to) = (before.revision, after.revision);
    assert!(from <= to, "commit would move the revision back from {from} to {to}");
    let (from, to) = (before.format as u8, after.format as u8);
    assert!(from <= to, "commit would move the state format back from {from} to {to}");
}
