//! Runs a request through the modules' `admit` and `react` hooks.
//!
//! ```text
//! admit -> machine -> react -> if it adds keys: undo, and the machine again with those keys
//! ```
//!
//! A module that fails rejects the request, unless its failure policy is `ignore` or the request
//! ends leases: no module can keep a lease alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::limits;
use prost::Message;
use proto::instar::kv::LeaseExpiryProgress;

use super::active::ActiveModule;
use super::entry::{EntryContext, Stop, over_limit};
use super::kv_access::{self, Effects, Requested, touched};
use super::reader::{MachineReader, ReadMode};
use crate::apply::auth_state;
use crate::apply::command::{INVALID_ARGUMENT, reject};
use crate::runtime::{
    Fault, Hook, LocalFailure, Operation, QueryError, Read, Rejection, StateReader, TouchedKey,
    Written,
};

type Changes = BTreeMap<Bytes, TouchedKey>;

/// The writes of the `react` hooks.
#[derive(Default)]
struct Reactions<'a> {
    /// The keys and leases of all modules.
    added: Written,
    /// The rows and timers of each.
    stored: Vec<(&'a ActiveModule, Written)>,
}

fn check_count(count: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENTS;
    if count <= limit {
        return Ok(());
    }
    Err(over_limit(format!(
        "{count} keys that modules look at; {limit} are allowed at once: do it in parts"
    )))
}

fn check_bytes(bytes: usize) -> Result<(), Stop> {
    let limit = limits::MODULE_EVENT_BYTES;
    if bytes <= limit {
        return Ok(());
    }
    Err(over_limit(format!("more than {limit} bytes of keys and values that modules look at")))
}

/// Logs that leases end without a module's reaction, where a client request would be rejected.
fn log_missed_reaction(rejection: &Rejection) {
    tracing::warn!(reason = rejection.message, "leases ended without a module's reaction");
}

/// Applies a request, and returns the machine's response. `author` is the module that made the
/// request, if any; its own `admit` is skipped.
pub(super) fn apply_request(
    entry: &mut EntryContext<'_, '_>,
    (request, effects): (&Bytes, &Effects),
    author: Option<&str>,
) -> Result<Bytes, Stop> {
    let mut is_retry = false;
    match effects {
        Effects::Operations(requested) => admit(entry, request, requested, author)?,
        Effects::OfLeases { .. } => is_retry = std::mem::replace(&mut entry.ends_leases, true),
        Effects::Nothing => {}
        // Otherwise a client could hide its writes from the modules.
        Effects::Unknown => {
            let message = "modules cannot inspect this request: it has a malformed field, or \
                           nests transactions too deeply";
            return Err(reject(INVALID_ARGUMENT, message).into());
        }
    }
    let (before, revision) = (entry.draft.checkpoint()?, entry.revision());
    let body = entry.run_machine(request.clone())?;
    let changes = match changes(entry, revision) {
        Err(Stop::Rejected(rejection)) if entry.ends_leases => {
            let Some(fewer) = kv_access::with_fewer_leases(request, &body, is_retry) else {
                log_missed_reaction(&rejection);
                return Ok(body);
            };
            entry.draft.roll_back(before)?;
            return apply_request(entry, (&fewer, effects), author);
        }
        changes => changes?,
    };
    if changes.is_empty() {
        return Ok(body);
    }
    let has_several_revisions = entry.draft.revision > revision + 1;
    if has_several_revisions
        && !entry.modules.reacting().any(ActiveModule::is_version_1)
        && let Some(expiries) = kv_access::single_expiries(request, &body)
    {
        entry.draft.roll_back(before)?;
        return expire_one_by_one(entry, &expiries, effects);
    }
    let Reactions { added, stored } = react(entry, &Arc::new(changes), revision)?;
    let body = match added.keys.is_empty() && added.granted.is_empty() {
        true => body,
        false => {
            entry.draft.roll_back(before)?;
            match apply_with_added(entry, request, &added) {
                Err(Stop::RejectedByMachine(rejection)) if entry.ends_leases => {
                    log_missed_reaction(&rejection);
                    entry.draft.roll_back(before)?;
                    return entry.run_machine(request.clone());
                }
                body => body?,
            }
        }
    };
    for (module, written) in stored {
        entry.store(module, written)?;
    }
    Ok(body)
}

/// Each expired lease has its own revision, so `react` must see it on its own. Once a module has
/// used half its fuel, the remaining leases are left for the leader to propose again.
fn expire_one_by_one(
    entry: &mut EntryContext<'_, '_>,
    expiries: &[Bytes],
    effects: &Effects,
) -> Result<Bytes, Stop> {
    let mut handled = 0;
    for expiry in expiries {
        apply_request(entry, (expiry, effects), None)?;
        handled += 1;
        if entry.modules.reacting().any(|it| entry.fuel_left(it) < it.settings.fuel / 2) {
            break;
        }
    }
    Ok(LeaseExpiryProgress { handled }.encode_to_vec().into())
}

pub(super) fn grant_leases(
    entry: &mut EntryContext<'_, '_>,
    written: &Written,
) -> Result<(), Stop> {
    for (id, ttl_s) in &written.granted {
        entry.run_machine(kv_access::lease_grant(*id, *ttl_s))?;
    }
    Ok(())
}

fn apply_with_added(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
    added: &Written,
) -> Result<Bytes, Stop> {
    grant_leases(entry, added)?;
    let body = entry.run_machine(kv_access::with_also(request, added))?;
    if entry.ends_leases {
        log_dropped_puts(entry, added)?;
    }
    Ok(body)
}

/// Logs the puts that the machine skipped, because their lease ended in this very entry.
fn log_dropped_puts(entry: &EntryContext<'_, '_>, added: &Written) -> Result<(), Stop> {
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let written = touched(entry.draft.tables()?, outcome)?;
    let is_written = |key: &Bytes| written.get(key).is_some_and(Option::is_some);
    let mut dropped = added.keys.iter().filter_map(|(key, put)| Some((key, put.as_ref()?.1)));
    if let Some((key, lease)) = dropped.find(|(key, lease)| *lease != 0 && !is_written(key)) {
        tracing::warn!(
            key = %key.escape_ascii(),
            lease = format!("{lease:016x}"),
            "dropped a module's put, and any others with an expired or revoked lease"
        );
    }
    Ok(())
}

fn admit(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
    requested: &[Requested],
    author: Option<&str>,
) -> Result<(), Stop> {
    let modules = entry.modules;
    let mut is_authorised = author.is_some();
    for module in modules.iter().filter(|it| it.serves().admit && Some(it.name()) != author) {
        let visible = requested.iter().filter(|it| module.sees(&it.operation));
        let count = visible.clone().count();
        if count == 0 {
            continue;
        }
        if !std::mem::replace(&mut is_authorised, true) {
            check_permission(entry, request)?;
        }
        check_count(count)?;
        let mut kept_bytes = 0;
        let operations = visible.map(|it| as_seen_by(entry, module, it, &mut kept_bytes));
        let operations = operations.collect::<Result<Vec<_>, _>>()?;
        let verdict = match entry.run(module, Hook::Admit(&operations)) {
            // A rejection by the module is not a failure: it holds under every policy.
            Ok(finished) => finished.reply,
            Err(Stop::Rejected(_)) if module.is_optional() => continue,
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
    }
    Ok(())
}

/// Has the machine check the client's permissions before `admit` runs. Otherwise anyone could use
/// up a module's fuel, and learn from its rejections.
fn check_permission(entry: &mut EntryContext<'_, '_>, request: &Bytes) -> Result<(), Stop> {
    let tables = entry.draft.tables()?;
    if !entry.has_module_settings() || !auth_state::is_enabled_in(tables.base(), &**tables)? {
        return Ok(());
    }
    let Some(check) = kv_access::permission_check(request) else { return Ok(()) };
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

/// The last step's changes to keys that reacting modules cover, with their values at `revision`,
/// which are read once for all modules.
fn changes(entry: &EntryContext<'_, '_>, revision: u64) -> Result<Changes, Stop> {
    let (modules, mut changes) = (entry.modules, Changes::new());
    if modules.reacting().next().is_none() {
        return Ok(changes);
    }
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let mut touched = touched(entry.draft.tables()?, outcome)?;
    // Unless a key changed twice, one with version 1 is new and needs no read.
    let trusts_versions = entry.has_module_settings() && touched.len() == outcome.events.len();
    touched.retain(|key, _| modules.reacting().any(|it| it.covers(key)));
    check_count(touched.len())?;
    let mut reader: Box<dyn StateReader> = match entry.has_module_settings() {
        true => Box::new(MachineReader { revision, ..entry.reader(ReadMode::Before(None))? }),
        false => Box::new(entry.reader_of(entry.draft.context.view(), ReadMode::Metered)?),
    };
    let mut bytes = 0;
    for (key, current) in touched {
        let is_new = trusts_versions && current.as_ref().is_some_and(|kv| kv.version == 1);
        let previous = match is_new {
            true => None,
            false => {
                let read = reader.range(Read::key(&key), limits::MODULE_FUEL);
                read.map_err(|error| QueryError::Failed(error.into_failure()))?.0.pop()
            }
        };
        let values = current.iter().chain(&previous).map(|kv| kv.value.len());
        bytes += key.len() + values.sum::<usize>();
        check_bytes(bytes)?;
        changes.insert(key.clone(), TouchedKey { key, current, previous });
    }
    Ok(changes)
}

fn react<'a>(
    entry: &mut EntryContext<'a, '_>,
    changes: &Arc<Changes>,
    revision: u64,
) -> Result<Reactions<'a>, Stop> {
    let (modules, mut reactions) = (entry.modules, Reactions::default());
    for module in modules.reacting() {
        let covered = changes.values().filter(|change| module.covers(&change.key));
        let visible: Vec<TouchedKey> = covered.cloned().collect();
        if visible.is_empty() {
            continue;
        }
        let added = &reactions.added.keys;
        let is_taken = |key: &Bytes| changes.contains_key(key) || added.contains_key(key);
        let check = |written: &Written| match written.keys.keys().any(is_taken) {
            true => Err(Fault::new("it wrote a key that the entry itself writes")),
            false => Ok(()),
        };
        let reaction =
            entry.run_checked(module, Hook::React(&visible), (revision, Some(changes)), check);
        // `react` cannot reject, but the machine can reject one of its reads.
        let mut written = match reaction.and_then(|it| Ok(it.reply.map(|_| it.written)?)) {
            Err(Stop::Rejected(rejection)) if entry.ends_leases => {
                log_missed_reaction(&rejection);
                continue;
            }
            Err(Stop::Rejected(_)) if module.is_optional() => continue,
            written => written?,
        };
        reactions.added.keys.append(&mut written.keys);
        reactions.added.granted.append(&mut written.granted);
        reactions.stored.push((module, written));
    }
    Ok(reactions)
}
