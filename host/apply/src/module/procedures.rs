//! Runs a module's own code as an entry: a client's call, or a timer.
//!
//! ```text
//! module -> grant leases -> its rows -> its keys as one request (`hooks`) -> revoke leases
//! ```

use bytes::Bytes;
use instar_runtime::{Hook, Written};
use proto::instar::{kv, log as pb};

use super::active::ActiveModule;
use super::commands::{module_slot, not_enabled};
use super::entry::{EntryContext, Stop};
use super::hooks::apply_request;
use super::kv_access::{self, effects};
use super::leases::{self, Writer};
use super::reader::ReadMode;
use super::request_ids::{self, Request};
use super::target::Target;
use super::{activation, alarms, permissions, tenant_rows, timers};
use crate::command::{FAILED_PRECONDITION, reject};

/// What a client asks of a module.
pub(super) struct Invocation<'a> {
    pub target: Target<'a>,
    /// The procedure to run. In a transaction, the module may choose another than the target's.
    pub procedure: &'a str,
    pub argument: &'a [u8],
    pub identity: Option<&'a kv::Identity>,
}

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
        permissions::check(&roles, &module.settings, target.procedure, entry.rules())?;
    }
    let invocation =
        Invocation { target, procedure: target.procedure, argument, identity: identity.as_ref() };
    let (result, written) = run(entry, module, invocation, ReadMode::Before(None))?;
    apply_writes(entry, module, written, 0, identity.as_ref())?;
    Ok(result)
}

/// Runs a procedure, unless its request ID has a result already. Returns the result and the writes
/// to apply.
pub(super) fn run<'a>(
    entry: &mut EntryContext<'a, '_>,
    module: &'a ActiveModule,
    Invocation { target, procedure, argument, identity }: Invocation<'_>,
    mode: ReadMode,
) -> Result<(Bytes, Written), Stop> {
    let request = Request::of(module.name(), target, argument, identity, entry.rules());
    if let Some(request) = &request
        && let Some(result) = request.first_result(&**entry.draft.tables()?, entry.time_ms)?
    {
        return Ok((result, Written::default()));
    }
    if !module.serves().call {
        let message = format!("the module {:?} has no procedures to call", module.name());
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let hook = Hook::Call { procedure, argument };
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
    if entry.rules().expires_request_ids && timer == request_ids::TIMER {
        request_ids::delete_expired(entry.draft.overlay()?, name, entry.time_ms)?;
        entry.draft.host_step(Ok(Bytes::new()))?;
        return Ok(Bytes::new());
    }
    let repeats = timers::read(&**entry.draft.tables()?, name, &timer)?.is_some();
    let freed_bytes = if repeats { 0 } else { timer.len() + payload.len() };
    if !repeats {
        tenant_rows::release_timer(entry.draft.overlay()?, name, &timer)?;
    }
    let fired = entry.draft.checkpoint()?;
    // Only the module's own text may be stored in the state: the texts of faults can change between releases.
    let mut own_reason = String::new();
    let applied = match entry.run(module, Hook::Timer { name: &timer, payload: &payload }) {
        Ok(finished) => match finished.reply {
            Ok(_) => apply_writes(entry, module, finished.written, freed_bytes, None),
            Err(rejection) => {
                own_reason.clone_from(&rejection.message);
                Err(rejection.into())
            }
        },
        Err(stop) => Err(stop),
    };
    match applied {
        Ok(()) => {}
        // Rejecting the entry restores the timer, which then fires after the alarm.
        Err(Stop::RejectedByMachine(rejection))
            if entry.disks_are_full || alarms::is_any_active(entry)? =>
        {
            return Err(rejection.into());
        }
        Err(Stop::Rejected(rejection) | Stop::RejectedByMachine(rejection)) => {
            let (shown, reason) = (timer.escape_ascii(), rejection.message);
            module
                .code
                .log_error(entry.index, &format!("timer \"{shown}\" had no effect: {reason}"));
            entry.draft.roll_back(fired)?;
            if entry.rules().resumes_activation_hooks && timer == activation::HOOK_TIMER {
                activation::record_failure(entry.draft.overlay()?, name, payload, &own_reason)?;
            }
        }
        Err(stop @ Stop::Failed(_)) => return Err(stop),
    }
    Ok(Bytes::new())
}

pub(super) fn grant_leases(
    entry: &mut EntryContext<'_, '_>,
    written: &Written,
) -> Result<(), Stop> {
    for (id, ttl_s) in &written.granted {
        leases::grant(entry, *id, *ttl_s)?;
    }
    Ok(())
}

fn apply_writes(
    entry: &mut EntryContext<'_, '_>,
    module: &ActiveModule,
    mut written: Written,
    freed_bytes: usize,
    caller: Option<&kv::Identity>,
) -> Result<(), Stop> {
    alarms::check(entry, module, &written, freed_bytes)?;
    let tenant = alarms::check_tenant(entry, module, &written, caller)?;
    grant_leases(entry, &written)?;
    leases::check_revoked(entry, &written.revoked)?;
    let attached = leases::attach(entry, &written.keys, Writer::CallOrTimer)?;
    let txn = if written.keys.is_empty() { None } else { Some(kv_access::txn(&written)) };
    let revoked = std::mem::take(&mut written.revoked);
    // The module's own `react` sees its rows, except in version 1, where they are written last.
    let (first, last) = if module.is_version_1() {
        (Written::default(), written)
    } else {
        (written, Written::default())
    };
    entry.store_for(module, first, tenant.as_ref())?;
    match txn {
        Some(txn) => apply_own(entry, module.name(), &kv_access::with_fields(txn, &attached))?,
        None => entry.draft.host_step(Ok(Bytes::new()))?,
    }
    entry.store_for(module, last, tenant.as_ref())?;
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
