//! Asks the modules' `admit` hooks whether to allow a request, in the order of the modules' names.
//!
//! The hooks must read the state as it was before the request.

use bytes::Bytes;
use instar_runtime::{Hook, LocalFailure, Operation, Rejection};

use super::active::{ActiveModule, ActiveModules};
use super::entry::{EntryContext, Stop, check_bytes, check_count};
use super::kv_access::{self, Effects, Requested, effects};
use super::reader::ReadMode;
use super::touched::Touched;
use crate::command::{INVALID_ARGUMENT, reject};
use crate::limits::{MODULE_EVENT_BYTES, MODULE_EVENTS};

/// The modules that inspect a request. `author` is the module that made it, if any.
fn admitting<'a>(
    modules: &'a ActiveModules,
    author: Option<&str>,
) -> impl Iterator<Item = &'a ActiveModule> {
    modules.iter().filter(move |it| it.serves().admit && Some(it.name()) != author)
}

/// Runs `admit` for a request that combines writes by the client and by modules, after its permission check. Each
/// module is asked once, about all parts except its own, so that it can enforce a limit on their total.
pub(super) fn parts(
    entry: &mut EntryContext<'_, '_>,
    parts: &[(Option<&str>, Bytes)],
) -> Result<(), Stop> {
    let mut all = Vec::new();
    for (author, request) in parts {
        match effects(request) {
            Effects::Operations(requested) => all.push((*author, requested)),
            Effects::Nothing | Effects::OfLeases { .. } => {}
            Effects::Unknown => return Err(not_inspectable()),
        }
    }
    for module in admitting(entry.modules, None) {
        let others = all.iter().filter(|(author, _)| *author != Some(module.name()));
        let visible = others.flat_map(|(_, it)| it).filter(|it| module.sees(&it.operation));
        let visible: Vec<_> = visible.collect();
        if !visible.is_empty() {
            ask_about(entry, module, &visible)?;
        }
    }
    Ok(())
}

/// Rejects a request that the host cannot decode. Otherwise a client could hide its writes from the modules.
pub(super) fn not_inspectable() -> Stop {
    let message = "modules cannot inspect this request: it has a malformed field, or nests \
                   transactions too deeply";
    reject(INVALID_ARGUMENT, message).into()
}

/// Splits a request that has too many operations, or too many bytes, for one call of a module. Returns `None` if it
/// has few enough, or cannot be split.
pub(super) fn pages(
    entry: &EntryContext<'_, '_>,
    request: &Bytes,
    requested: &[Requested],
    author: Option<&str>,
) -> Option<Vec<Bytes>> {
    let is_small = requested.len() <= MODULE_EVENTS && request.len() <= MODULE_EVENT_BYTES;
    if is_small || !entry.rules().admits_in_pages {
        return None;
    }
    admitting(entry.modules, author)
        .find(|module| requested.iter().any(|it| module.sees(&it.operation)))?;
    kv_access::pages(request).filter(|pages| pages.len() > 1)
}

pub(super) fn operations(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
    requested: &[Requested],
    author: Option<&str>,
) -> Result<(), Stop> {
    let mut is_authorised = author.is_some();
    for module in admitting(entry.modules, author) {
        let visible: Vec<_> = requested.iter().filter(|it| module.sees(&it.operation)).collect();
        if visible.is_empty() {
            continue;
        }
        if !is_authorised {
            check_permission(entry, request)?;
            is_authorised = true;
        }
        ask_about(entry, module, &visible)?;
    }
    Ok(())
}

fn ask_about<'a>(
    entry: &mut EntryContext<'a, '_>,
    module: &'a ActiveModule,
    requested: &[&Requested],
) -> Result<(), Stop> {
    check_count(requested.len())?;
    let mut kept_bytes = 0;
    let mut operations = Vec::with_capacity(requested.len());
    for one in requested {
        operations.push(as_seen_by(entry, module, one, &mut kept_bytes)?);
    }
    ask(entry, module, &operations)
}

/// The keys that the last step, a revocation, has deleted, and that a module must admit.
pub(super) fn revoked_keys(
    entry: &EntryContext<'_, '_>,
    author: Option<&str>,
) -> Result<Touched, Stop> {
    let modules: Vec<_> = admitting(entry.modules, author).collect();
    if modules.is_empty() || !entry.rules().admits_revocations {
        return Ok(Touched::default());
    }
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let keys = Touched::of(entry.draft.tables()?, outcome)?;
    Ok(keys.filtered(|key| modules.iter().any(|it| it.covers(key))))
}

/// Shows each key as the delete of a range: like a range delete, a revocation removes keys that the
/// client has not named. A lease can have any number of keys, so they come in pages.
pub(super) fn revocation(
    entry: &mut EntryContext<'_, '_>,
    keys: &Touched,
    author: Option<&str>,
) -> Result<(), Stop> {
    for module in admitting(entry.modules, author) {
        let mut visible = keys.keys().filter(|key| module.covers(key)).peekable();
        let mut page = Vec::new();
        let mut bytes = 0;
        while let Some(key) = visible.next() {
            let range_end = Some([&key[..], &[0]].concat().into());
            page.push(Operation::Delete { key: key.clone(), range_end });
            bytes += 2 * key.len();
            let is_last = visible.peek().is_none();
            if is_last || page.len() == MODULE_EVENTS || bytes >= MODULE_EVENT_BYTES {
                ask(entry, module, &page)?;
                page.clear();
                bytes = 0;
                if !is_last {
                    entry.renew_fuel();
                }
            }
        }
    }
    Ok(())
}

fn ask<'a>(
    entry: &mut EntryContext<'a, '_>,
    module: &'a ActiveModule,
    operations: &[Operation],
) -> Result<(), Stop> {
    let verdict = match entry.run(module, Hook::Admit(operations)) {
        // A rejection by the module is not a failure: it holds under every policy.
        Ok(finished) => finished.reply,
        Err(Stop::Rejected(_)) if module.is_optional() => return Ok(()),
        Err(Stop::Rejected(rejection)) => Err(rejection),
        Err(stop) => return Err(stop),
    };
    match verdict {
        Ok(reply) => reply.warnings.iter().for_each(|it| module.code.warn(entry.index, it)),
        Err(Rejection { message, .. }) if module.settings.warn_only => {
            module.code.warn(entry.index, &format!("would reject: {message}"));
        }
        Err(rejection) => return Err(rejection.into()),
    }
    Ok(())
}

/// Has the machine check the client's permissions before `admit` runs. Otherwise anyone could use
/// up a module's fuel, and learn from its rejections.
pub(super) fn check_permission(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
) -> Result<(), Stop> {
    if !entry.checks_permissions()? {
        return Ok(());
    }
    let check = kv_access::permission_check(request).ok_or_else(not_inspectable)?;
    let before = entry.draft.checkpoint()?;
    entry.run_machine(check)?;
    Ok(entry.draft.roll_back(before)?)
}

/// The operation, with the value and lease that a put keeps. Version 1 sees them as empty.
/// `kept_bytes` counts the values that were read, which the size of the request does not bound.
fn as_seen_by(
    entry: &EntryContext<'_, '_>,
    module: &ActiveModule,
    requested: &Requested,
    kept_bytes: &mut usize,
) -> Result<Operation, Stop> {
    let Requested { operation, keeps_value, keeps_lease } = requested;
    let mut operation = operation.clone();
    if let Operation::Put { key, value, lease } = &mut operation
        && (*keeps_value || *keeps_lease)
        && !module.is_version_1()
        && let Some(current) = entry.reader(ReadMode::Before(None))?.get(key)?
    {
        *kept_bytes += current.value.len();
        check_bytes(*kept_bytes)?;
        if *keeps_value {
            *value = current.value;
        }
        if *keeps_lease {
            *lease = current.lease;
        }
    }
    Ok(operation)
}
