//! Decides whether a request's puts fit a quota.

use std::collections::BTreeMap;

use common::{Budget, quoted};
use instar_sdk::{Code, Operation, Rejection, kv};

use crate::config::{Per, Quota};
use crate::ledger::{self, Charge};
use crate::{Quotas, counting, kubernetes};

/// Keys that a request counts itself for one account, while the ledger is incomplete.
const DIRECT_KEYS: usize = 2_000;

pub fn check(
    quotas: &Quotas,
    quota: &Quota,
    operations: &[Operation],
    user: Option<&[u8]>,
) -> Result<(), Rejection> {
    // Both branches of a transaction may put the same key.
    let mut sizes = BTreeMap::<&[u8], u64>::new();
    for operation in operations {
        if let Operation::Put { key, value, .. } = operation
            && quota.covers(key)
        {
            let size = sizes.entry(key).or_default();
            *size = ledger::size(key, value).max(*size);
        }
    }
    if sizes.is_empty() {
        return Ok(());
    }
    let reads_keys = quota.per != Per::User && !counting::is_complete(quotas, quota)?;
    // A put that shrinks a key may be in the branch that is not taken, so it frees nothing.
    let mut growth = BTreeMap::<&[u8], [u64; 2]>::new();
    for (key, size) in sizes {
        let Some(account) = quota.account(key, user) else { continue };
        let old = if reads_keys {
            kv::get(key)?.and_then(|stored| Charge::of(quota, &stored, None))
        } else {
            ledger::charge(quota, key)?
        };
        let old = old.filter(|old| old.account == account).map(|old| old.bytes);
        let [keys, bytes] = growth.entry(account).or_default();
        *keys += u64::from(old.is_none());
        *bytes += size.saturating_sub(old.unwrap_or(0));
    }
    // The keys of other accounts are not a range. Until they are counted, their use is too low.
    let is_range = matches!(quota.per, Per::Prefix | Per::Child);
    let budget = (reads_keys && is_range).then(Budget::start);
    for (account, growth) in growth.into_iter().filter(|(_, growth)| *growth != [0, 0]) {
        let used = match &budget {
            Some(budget) => count_directly(quota, account, budget)?,
            None => ledger::usage(quota, account)?,
        };
        if let Err(rejection) = check_account(quota, account, used, growth)
            && !(quota.is_kubernetes() && are_exempt(quota, account, operations, user)?)
        {
            return Err(rejection);
        }
    }
    Ok(())
}

/// Whether all puts to an account are updates that pass even over its limit.
fn are_exempt(
    quota: &Quota,
    account: &[u8],
    operations: &[Operation],
    user: Option<&[u8]>,
) -> Result<bool, Rejection> {
    for operation in operations {
        if let Operation::Put { key, value, .. } = operation
            && quota.covers(key)
            && quota.account(key, user) == Some(account)
            && !kv::get(key)?.is_some_and(|stored| kubernetes::is_exempt(&stored.value, value))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts an account's keys. If there are too many, the result is a lower bound.
fn count_directly(quota: &Quota, account: &[u8], budget: &Budget) -> Result<[u64; 2], Rejection> {
    let mut prefix = [quota.prefix.as_bytes(), account].concat();
    let mut own = None;
    if quota.per == Per::Child {
        own = kv::get(&prefix).transpose().filter(|_| !prefix.is_empty());
        prefix.push(b'/');
    }
    let [mut keys, mut bytes] = [0, 0];
    for stored in own.into_iter().chain(common::values(&prefix, b"", counting::BATCH)) {
        // The prefix may be wider than the grant. The background count reports that.
        let Ok(stored) = stored else { break };
        (keys, bytes) = (keys + 1, bytes + ledger::size(&stored.key, &stored.value));
        if keys >= DIRECT_KEYS as u64 || budget.is_used() {
            let [charged_keys, charged_bytes] = ledger::usage(quota, account)?;
            return Ok([keys.max(charged_keys), bytes.max(charged_bytes)]);
        }
    }
    Ok([keys, bytes])
}

fn check_account(
    quota: &Quota,
    account: &[u8],
    used: [u64; 2],
    growth: [u64; 2],
) -> Result<(), Rejection> {
    let limits = quota.limits(account);
    let limits = [("keys", limits.max_keys), ("bytes", limits.max_bytes.map(|size| size.0))];
    for (((unit, limit), used), growth) in limits.into_iter().zip(used).zip(growth) {
        let total = used + growth;
        let Some(limit) = limit.filter(|limit| growth > 0 && total > *limit) else { continue };
        let prefix = quota.prefix.as_bytes();
        let subject = match quota.per {
            Per::Prefix | Per::Child => quoted(&[prefix, account].concat()),
            Per::Segment => format!("under {}, segment {}", quoted(prefix), quoted(account)),
            Per::Namespace => format!("namespace {}", quoted(account)),
            Per::User => format!("under {}, user {}", quoted(prefix), quoted(account)),
        };
        let message =
            format!("quota: {subject} would have {total} {unit}, but the limit is {limit}");
        return Err(Rejection::new(Code::ResourceExhausted, message));
    }
    Ok(())
}
