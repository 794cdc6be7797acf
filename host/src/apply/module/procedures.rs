//! Runs a module's own code as an entry: a client's call, or a timer.
//!
//! ```text
//! module -> grant leases -> its rows -> its keys as one request (`hooks`) -> revoke leases
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_storage::Tables;
use proto::instar::{kv, log as pb};

use super::active::ActiveModule;
use super::commands::{module_slot, not_enabled};
use super::entry::{EntryContext, Stop};
use super::hooks::apply_request;
use super::kv_access::{self, effects};
use super::reader::ReadMode;
use super::request_ids::Request;
use super::target::Target;
use super::{permissions, timers};
use crate::apply::command::{FAILED_PRECONDITION, reject};
use crate::runtime::{Hook, Written};

/// The machine's alarm table, as in etcd. It is empty unless an alarm is active.
const ALARMS: &str = "alarm";

pub(super) fn enabled<'a>(
    entry: &EntryContext<'a, '_>,
    name: &str,
) -> Result<&'a ActiveModule, Stop> {
    match entry.modules.named(name) {
        Some(module) => Ok(module),
        None => {
            Err(not_enabled(name, module_slot(&**entry.draft.tables()?, name)?.as_ref()).into())
        }
    }
}

/// Executes a client's call, and returns the module's result.
pub(super) fn call(entry: &mut EntryContext<'_, '_>, call: &pb::CallModule) -> Result<Bytes, Stop> {
    let pb::CallModule { name, procedure, argument, identity } = call;
    let roles = if entry.checks_permissions()? {
        Some(permissions::roles(&entry.reader(ReadMode::Before(None))?, identity.as_ref())?)
    } else {
        None
    };
    let module = enabled(entry, name)?;
    let target = if entry.rules().has_request_ids {
        Target::parse(procedure.as_bytes())?
    } else {
        Target { procedure, request_id: None }
    };
    if let Some(roles) = roles {
        permissions::check(&roles, &module.settings, target.procedure)?;
    }
    let (result, written) =
        run(entry, module, target, argument, identity.as_ref(), ReadMode::Before(None))?;
    apply_writes(entry, module, written)?;
    Ok(result)
}

/// Runs a procedure, unless its request ID has a result already. Returns the result and the writes
/// to apply.
pub(super) fn run<'a>(
    entry: &mut EntryContext<'a, '_>,
    module: &'a ActiveModule,
    target: Target<'_>,
    argument: &[u8],
    identity: Option<&kv::Identity>,
    mode: ReadMode,
) -> Result<(Bytes, Written), Stop> {
    let request = Request::of(module.name(), target, argument, identity);
    if let Some(request) = &request
        && let Some(result) = request.first_result(&**entry.draft.tables()?)?
    {
        return Ok((result, Written::default()));
    }
    if !module.serves().call {
        let message = format!("the module {:?} has no procedures to call", module.name());
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let hook = Hook::Call { procedure: target.procedure, argument };
    let finished = entry.run_checked(module, hook, entry.revision(), mode, |_| Ok(()))?;
    let result = finished.reply?.body;
    if let Some(request) = request {
        request.record(entry.draft.overlay()?, &result, entry.time_ms)?;
    }
    Ok((result, finished.written))
}

/// Fires a module's earliest timer. The entry is rejected if none has fired.
pub(super) fn fire_timer(entry: &mut EntryContext<'_, '_>, name: &str) -> Result<Bytes, Stop> {
    let module = enabled(entry, name)?;
    let due = timers::take_due(entry.draft.overlay()?, name, entry.time_ms)?;
    let (timer, payload) = due.ok_or_else(|| reject(FAILED_PRECONDITION, "no timer is due"))?;
    let fired = entry.draft.checkpoint()?;
    let handled = entry.run(module, Hook::Timer { name: &timer, payload: &payload });
    let applied = handled.and_then(|finished| {
        finished.reply?;
        apply_writes(entry, module, finished.written)
    });
    match applied {
        Ok(()) => {}
        // Rejecting the entry restores the timer, which then fires after the alarm.
        Err(Stop::RejectedByMachine(rejection)) if has_alarm(entry)? => {
            return Err(rejection.into());
        }
        Err(Stop::Rejected(rejection) | Stop::RejectedByMachine(rejection)) => {
            let (timer, reason) = (timer.escape_ascii(), rejection.message);
            module
                .code
                .log_error(entry.index, &format!("timer \"{timer}\" had no effect: {reason}"));
            entry.draft.roll_back(fired)?;
        }
        Err(stop @ Stop::Failed(_)) => return Err(stop),
    }
    Ok(Bytes::new())
}

/// Checks that the rows and timers may be stored, and grants the leases.
pub(super) fn prepare(entry: &mut EntryContext<'_, '_>, written: &Written) -> Result<(), Stop> {
    if written.rows.values().any(Option::is_some) || written.timers.values().any(Option::is_some) {
        check_alarms(entry)?;
    }
    for (id, ttl_s) in &written.granted {
        entry.run_machine(kv_access::lease_grant(*id, *ttl_s))?;
    }
    Ok(())
}

fn apply_writes(
    entry: &mut EntryContext<'_, '_>,
    module: &ActiveModule,
    mut written: Written,
) -> Result<(), Stop> {
    prepare(entry, &written)?;
    let txn = if written.keys.is_empty() { None } else { Some(kv_access::txn(&written)) };
    let revoked = std::mem::take(&mut written.revoked);
    // The module's own `react` sees its rows, except in version 1, where they are written last.
    let (first, last) = if module.is_version_1() {
        (Written::default(), written)
    } else {
        (written, Written::default())
    };
    entry.store(module, first)?;
    match txn {
        Some(txn) => apply_own(entry, module.name(), &txn)?,
        None => entry.draft.host_step(Ok(Bytes::new()))?,
    }
    entry.store(module, last)?;
    for id in revoked {
        apply_own(entry, module.name(), &kv_access::lease_revoke(id))?;
    }
    Ok(())
}

/// Applies a request that the module with this name makes.
pub(super) fn apply_own(
    entry: &mut EntryContext<'_, '_>,
    module: &str,
    request: &Bytes,
) -> Result<(), Stop> {
    apply_request(entry, request, &effects(request), Some(module)).map(drop)
}

fn has_alarm(entry: &EntryContext<'_, '_>) -> Result<bool, Stop> {
    let tables = entry.draft.tables()?;
    let Some(alarms) = tables.base().table_named(ALARMS) else { return Ok(false) };
    Ok(tables.count(alarms, b"", b"")? > 0)
}

/// Private rows use space like keys. If an alarm makes the machine reject a put, a call that writes
/// rows gets the same rejection. Reactions are exempt, because they may follow a deletion, which
/// frees space.
fn check_alarms(entry: &mut EntryContext<'_, '_>) -> Result<(), Stop> {
    if !has_alarm(entry)? {
        return Ok(());
    }
    let key = (Bytes::from_static(b"any"), Some((Bytes::new(), 0)));
    let put = Written { keys: BTreeMap::from([key]), ..Written::default() };
    let before = entry.draft.checkpoint()?;
    let probe = entry.run_machine(kv_access::txn(&put));
    entry.draft.roll_back(before)?;
    probe.map(drop)
}
