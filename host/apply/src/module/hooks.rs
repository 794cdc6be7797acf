//! Runs a request through the modules' `admit` and `react` hooks.
//!
//! ```text
//! admit -> machine -> react -> if it adds keys: undo, and the machine again with those keys
//! ```
//!
//! A module that fails rejects the request, unless its failure policy is `ignore`. No module can
//! keep a lease from expiring, and only `admit` can reject its revocation.

use bytes::Bytes;
use prost::Message;
use proto::instar::kv::LeaseExpiryProgress;

use super::active::ActiveModule;
use super::admit;
use super::changes::{self, Changed};
use super::entry::{EntryContext, Stop};
use super::kv_access::{self, Effects};
use super::react::{Reactions, log_missed_reaction};

/// Applies a request, and returns the machine's response. `author` is the module that made the
/// request, if any; its own `admit` is skipped.
pub(super) fn apply_request(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
    effects: &Effects,
    author: Option<&str>,
) -> Result<Bytes, Stop> {
    let is_retry = entry.ends_leases && matches!(effects, Effects::OfLeases { .. });
    match effects {
        Effects::Operations(requested) => match admit::pages(entry, request, requested, author) {
            Some(pages) => admit_pages(entry, request, &pages, author)?,
            None => admit::operations(entry, request, requested, author)?,
        },
        Effects::OfLeases { .. } => entry.ends_leases = true,
        Effects::Nothing => {}
        Effects::Unknown => return Err(admit::not_inspectable()),
    }
    let before = entry.draft.checkpoint()?;
    let revision = entry.revision();
    let mut body = entry.run_machine(request.clone())?;
    // Only the machine knows which keys a revocation deletes, and whether the client is permitted to revoke.
    if let Effects::OfLeases { is_expiry: false } = effects {
        let keys = admit::revoked_keys(entry, author)?;
        if keys.count() > 0 {
            entry.draft.roll_back(before)?;
            admit::revocation(entry, &keys, author)?;
            body = entry.run_machine(request.clone())?;
        }
    }
    let changed = changes::of_last_step(entry, revision);
    if entry.ends_leases
        && matches!(changed, Ok(Changed::Pages { .. }) | Err(Stop::Rejected(_)))
        && let Some(fewer) = kv_access::with_fewer_leases(request, &body, is_retry)
    {
        entry.draft.roll_back(before)?;
        return apply_request(entry, &fewer, effects, author);
    }
    let changed = match changed {
        Ok(Changed::Nothing) => return Ok(body),
        Err(Stop::Rejected(rejection)) if entry.ends_leases => {
            log_missed_reaction(&rejection);
            // The changes could not be read, so it is unknown which modules they concern.
            for module in entry.modules.reacting() {
                entry.miss_reaction(module, revision + 1);
            }
            return Ok(body);
        }
        changed => changed?,
    };
    let has_several_revisions = entry.draft.revision > revision + 1;
    if has_several_revisions
        && !entry.modules.reacting().any(ActiveModule::is_version_1)
        && let Some(expiries) = kv_access::single_expiries(request, &body)
    {
        entry.draft.roll_back(before)?;
        return expire_one_by_one(entry, &expiries, effects);
    }
    Reactions::to(entry, changed, revision)?.apply(entry, request, before, body)
}

/// Applies the pages of a long transaction as requests of their own, and then undoes them. A module that limits a
/// total thus sees each page after its reactions to the earlier ones.
fn admit_pages(
    entry: &mut EntryContext<'_, '_>,
    request: &Bytes,
    pages: &[Bytes],
    author: Option<&str>,
) -> Result<(), Stop> {
    admit::check_permission(entry, request)?;
    let before = entry.draft.checkpoint()?;
    for page in pages {
        let applied = apply_request(entry, page, &kv_access::effects(page), author);
        // The machine's outcome is that of the page, and not of the entry.
        applied.map_err(|stop| match stop {
            Stop::RejectedByMachine(rejection) => Stop::Rejected(rejection),
            stop => stop,
        })?;
        entry.renew_fuel();
    }
    Ok(entry.draft.roll_back(before)?)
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
        apply_request(entry, expiry, effects, None)?;
        handled += 1;
        if entry.modules.reacting().any(|it| entry.fuel_left(it) < it.settings.fuel / 2) {
            break;
        }
    }
    Ok(LeaseExpiryProgress { handled }.encode_to_vec().into())
}
