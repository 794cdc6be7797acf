//! Writes the extra buckets of a backup. `instar_storage::backup::extra_buckets` defines them.

use std::io::Write;
use std::ops::ControlFlow;

use instar_runtime::BUILT_IN;
use instar_storage::backup::extra_buckets::{
    BUCKET, FIRST_MACHINE, FORMAT, MANIFEST, Manifest, ModuleRecord, TableRecord, has_bucket, pack,
};
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW};
use instar_storage::{TableSpec, Tables, View, component_digest};
use prost::Message;
use proto::instar::log::Slots;

use super::SnapshotError;

/// Writes the extra buckets of a view. `first_machine` is the component that the cluster's log
/// starts with.
pub(crate) fn write<W: Write>(
    view: &View,
    first_machine: Option<&[u8]>,
    saved_ms: u64,
    writer: &mut bolt::Writer<W>,
) -> Result<(), SnapshotError> {
    let slots = instar_apply::slots(view)?;
    let tables = view.durable_tables().into_iter().filter(|table| has_bucket(&table.name));
    let tables = tables.map(|table| write_table(view, table, &slots, writer));
    let tables = tables.collect::<Result<_, _>>()?;
    let first_machine = if slots.active.is_empty() { first_machine } else { None };
    let machine = match first_machine {
        Some(component) => instar_storage::host_table::digest_name(&component_digest(component)),
        None => instar_storage::host_table::digest_name(&view.applied_state().machine),
    };
    let modules = instar_apply::module_slots(view)?.into_iter().map(|slot| ModuleRecord {
        digest: instar_storage::host_table::digest_name(&slot.digest),
        name: slot.name,
        enabled: slot.enabled,
    });
    let history_id = instar_raft::recorded_history(view.applied_state())?.map(|it| it.id);
    let manifest = Manifest {
        format: FORMAT,
        // A store that has never been written to is at revision 1.
        revision: view.applied_state().revision.max(1),
        index: view.applied_state().applied_index(),
        time_ms: view.applied_state().time_ms,
        history: history_id.map(|id| format!("{id:016x}")).unwrap_or_default(),
        tables,
        environment: slots.environment,
        is_built_in: machine
            == instar_storage::host_table::digest_name(&component_digest(BUILT_IN)),
        machine,
        saved_ms,
        modules: modules.collect(),
    };
    writer.bucket(BUCKET.as_bytes())?;
    if let Some(component) = first_machine {
        writer.row(FIRST_MACHINE, component)?;
    }
    Ok(writer.row(MANIFEST, &serde_json::to_vec(&manifest).map_err(std::io::Error::from)?)?)
}

fn write_table<W: Write>(
    view: &View,
    TableSpec { id, name, .. }: TableSpec,
    slots: &Slots,
    writer: &mut bolt::Writer<W>,
) -> Result<TableRecord, SnapshotError> {
    let mut record = TableRecord { id, name, rows: 0, bytes: 0 };
    writer.bucket(record.bucket().as_bytes())?;
    // The restored cluster may run on another CPU architecture, and records its own.
    let slots = Slots { architecture: Default::default(), ..slots.clone() }.encode_to_vec();
    let mut written = Ok(());
    view.scan(id, &[], &[], false, &mut |key, value| {
        if !record.holds(key) {
            return ControlFlow::Continue(());
        }
        let value = if id == HOST_TABLE && key == SLOTS_ROW { &slots } else { value };
        written = writer.row(&record.rows.to_be_bytes(), &pack(key, value));
        record.rows += 1;
        record.bytes += (key.len() + value.len()) as u64;
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    written?;
    Ok(record)
}
