//! Skips revisions and log indices, so that a new history reuses none of another (`instar_raft::history`).
//!
//! The host writes etcd's row that records a revision, and the state machine derives its revision from that
//! row in a rebuild. That works with every state machine that can run on a restored backup. The log itself
//! has no gap: modules see its index plus an offset.
//!
//! Invariant: the revision rises only together with the derived tables.

use bytes::Bytes;
use instar_etcd::backup::state_rows;
use instar_raft::history::skipped_to;
use instar_raft::types::Entry;
use instar_runtime::Outcome;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError};
use prost::Message;
use proto::instar::log as pb;

use crate::execution::Execution;
use crate::failure::ApplyFailure;
use crate::host_table::{self, INDEX_OFFSET_ROW};
use crate::machine::context::MachineContext;
use crate::machine::repair;

pub(crate) fn execute(
    context: MachineContext<'_>,
    entry: &Entry,
    skip: pb::SkipRevisions,
) -> Result<Execution, ApplyFailure> {
    let view = context.view();
    let last = view.applied_state().revision;
    let next = skipped_to(last, skip);
    let (table, key, value) = state_rows::revision_row(next);
    let with_row = || {
        let mut overlay = Overlay::new(view.clone());
        overlay.put(table, &key, &value).map(|()| overlay)
    };
    let mut tables = context.machine.description().tables.iter();
    let derived = if tables.any(|it| it.id == table && state_rows::is_known(it))
        && state_rows::check(table, &key, &value).is_ok()
    {
        repair::rebuild(context.machine, &*view.with_writes(&with_row()?.into_writes())?)?
    } else {
        None
    };
    let (mut overlay, revision) = if derived.is_some() {
        tracing::info!(from = last, to = next, "skipped revisions, so that none is used twice");
        (with_row()?, next)
    } else {
        tracing::error!(
            "the state machine cannot skip revisions, so it may reuse some; restart all clients that \
             cache revisions"
        );
        (Overlay::new(view.clone()), last)
    };
    raise_index(&mut overlay, entry.log_id.index, skip)?;
    let outcome =
        Outcome::from_host(Ok(Bytes::new()), &mut overlay, revision, context.environment());
    Ok(Execution { derived, ..Execution::of_host(entry, overlay, outcome) })
}

fn raise_index(
    overlay: &mut Overlay,
    index: u64,
    skip: pb::SkipRevisions,
) -> Result<(), StorageError> {
    let row = host_table::row::<pb::IndexOffset>(overlay, INDEX_OFFSET_ROW)?.unwrap_or_default();
    let offset = skipped_to(index.saturating_add(row.offset), skip) - index;
    overlay.put(HOST_TABLE, INDEX_OFFSET_ROW, &pb::IndexOffset { offset }.encode_to_vec())
}
