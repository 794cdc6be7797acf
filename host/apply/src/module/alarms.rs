//! Decides whether a call or a timer may write its private rows while an alarm is active, the disks
//! are full, or the caller's tenant is at its storage limit.
//!
//! Private rows use space like keys. Writes that add data are therefore rejected if the machine would
//! reject a put, and others if it would reject a delete. Reactions are exempt, because they may follow
//! a deletion, which frees space.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{Rejection, Written};
use instar_storage::Tables;
use instar_storage::host_table::HOST_TABLE;
use proto::instar::kv;
use proto::instar::kv::request::Kind;
use proto::instar::v1::Tenant;

use super::active::ActiveModule;
use super::entry::{EntryContext, Stop};
use super::reader::ReadMode;
use super::tenant_rows::{TENANT_ROWS_FULL, added_bytes, tenant_bytes};
use super::{kv_access, timers};
use crate::command::{NO_SPACE, RESOURCE_EXHAUSTED};

/// The machine's alarm table, as in etcd. It is empty unless an alarm is active.
const ALARMS: &str = "alarm";
/// What a deleted row frees besides its key and value. It lets a call move a row to a longer key.
const DELETED_ROW_BYTES: usize = 128;

pub(super) fn is_any_active(entry: &EntryContext<'_, '_>) -> Result<bool, Stop> {
    let tables = entry.draft.tables()?;
    let Some(alarms) = tables.base().table_named(ALARMS) else { return Ok(false) };
    Ok(tables.count(alarms, b"", b"")? > 0)
}

/// `freed_bytes` is the size of a timer that has fired and does not repeat.
pub(super) fn check(
    entry: &mut EntryContext<'_, '_>,
    module: &ActiveModule,
    written: &Written,
    freed_bytes: usize,
) -> Result<(), Stop> {
    if entry.disks_are_full {
        let puts_keys = written.keys.values().any(Option::is_some);
        if puts_keys || !written.granted.is_empty() || grows(entry, module, written, freed_bytes)? {
            // The same rejection as the machine's under NOSPACE, so that a timer stays due.
            let rejection = Rejection { code: RESOURCE_EXHAUSTED, message: NO_SPACE.to_owned() };
            return Err(Stop::RejectedByMachine(rejection));
        }
    }
    let only_deletes =
        written.rows.values().all(Option::is_none) && written.timers.values().all(Option::is_none);
    if only_deletes || !is_any_active(entry)? {
        return Ok(());
    }
    let grows =
        !entry.rules().allows_shrinking_calls || grows(entry, module, written, freed_bytes)?;
    let value = if grows { Some((Bytes::new(), 0)) } else { None };
    let keys = BTreeMap::from([(Bytes::from_static(b"any"), value)]);
    let before = entry.draft.checkpoint()?;
    let probe = entry.run_machine(kv_access::txn(&Written { keys, ..Written::default() }));
    entry.draft.roll_back(before)?;
    probe.map(drop)
}

/// Rejects a call that would take its tenant over its limit. Returns the tenant to charge for the writes.
pub(super) fn check_tenant(
    entry: &EntryContext<'_, '_>,
    module: &ActiveModule,
    written: &Written,
    caller: Option<&kv::Identity>,
) -> Result<Option<Tenant>, Stop> {
    let Some(caller) = caller else { return Ok(None) };
    let added = added_bytes(written);
    if added == 0 || !entry.rules().charges_tenants || !entry.checks_permissions()? {
        return Ok(None);
    }
    let query = Kind::AuthUser(kv::AuthUserQuery { name: caller.user.clone(), with_tenant: true });
    let user: kv::AuthUser = entry.reader(ReadMode::Before(None))?.ask(query)?;
    let Some(tenant) = user.tenant else { return Ok(None) };
    let stored = tenant_bytes(&**entry.draft.tables()?, module.name(), &tenant)?;
    if stored + added > tenant.limits.unwrap_or_default().bytes && grows(entry, module, written, 0)?
    {
        let message = format!("{TENANT_ROWS_FULL} {:?}: remove data there", module.name());
        return Err(Rejection { code: RESOURCE_EXHAUSTED, message }.into());
    }
    Ok(Some(tenant))
}

/// Whether the rows and timers add more than the writes free. The machine judges the puts of keys.
fn grows(
    entry: &EntryContext<'_, '_>,
    module: &ActiveModule,
    written: &Written,
    mut freed: usize,
) -> Result<bool, Stop> {
    let tables = &**entry.draft.tables()?;
    let mut added = 0;
    for (key, value) in &written.rows {
        let overhead = if value.is_none() { DELETED_ROW_BYTES } else { 0 };
        tables.get(HOST_TABLE, &[&module.row_prefix[..], key].concat(), &mut |old| {
            freed += key.len() + old.len() + overhead;
        })?;
        added += value.as_ref().map_or(0, |value| key.len() + value.len());
    }
    for (name, timer) in &written.timers {
        let old = timers::read(tables, module.name(), name)?;
        freed += old.map_or(0, |old| name.len() + old.payload.len());
        added += timer.as_ref().map_or(0, |timer| name.len() + timer.payload.len());
    }
    let reader = entry.reader(ReadMode::Before(None))?;
    for (key, _) in written.keys.iter().filter(|(_, value)| value.is_none()) {
        if added <= freed {
            break;
        }
        freed += reader.get(key)?.map_or(0, |old| key.len() + old.value.len());
    }
    Ok(added > freed)
}
