//! Limits the number of keys under a prefix. Clients need no changes: a put that exceeds the quota
//! is rejected.
//!
//! The operator grants the module `/tenants/`. Each directory directly below it, such as
//! `/tenants/a/`, is a tenant with its own quota. The quota is the number stored in
//! `<tenant>.quota`, a key that is not counted. A tenant without that key has no limit.

use std::collections::{BTreeMap, BTreeSet};

use instar_sdk::{Code, Event, Module, Moment, Operation, Rejection, Served, export, kv, store};

/// The common prefix of all tenants.
const ROOT: &[u8] = b"/tenants/";
const QUOTA_KEY: &[u8] = b".quota";

/// The number of keys per tenant.
const COUNTS: store::Table<i64> = store::Table::new("count");

pub struct PrefixQuota;

impl Module for PrefixQuota {
    const NAME: &'static str = "prefix-quota";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::ADMIT.and(Served::REACT);

    fn admit(operations: &[Operation], _moment: Moment) -> Result<(), Rejection> {
        let mut added: BTreeMap<&[u8], BTreeSet<&[u8]>> = BTreeMap::new();
        for operation in operations {
            // A delete in the same transaction frees no quota, because it may be in the other
            // branch.
            let Operation::Put { key, .. } = operation else { continue };
            let Some(tenant) = tenant_of(key) else { continue };
            if kv::get(key)?.is_none() {
                added.entry(tenant).or_default().insert(key);
            }
        }
        for (tenant, keys) in added {
            let Some(quota) = quota(tenant)? else { continue };
            let count = COUNTS.get(tenant)?.unwrap_or(0);
            if count + keys.len() as i64 > quota {
                let tenant = String::from_utf8_lossy(tenant);
                let message = format!("{tenant} has {count} keys, of {quota} that it may have");
                return Err(Rejection::new(Code::FailedPrecondition, message));
            }
        }
        Ok(())
    }

    fn react(events: &[Event], _moment: Moment) {
        for event in events {
            let Some(tenant) = tenant_of(&event.key) else { continue };
            let change = match (&event.previous, &event.current) {
                (None, Some(_)) => 1,
                (Some(_), None) => -1,
                _ => continue,
            };
            let counted = COUNTS.get(tenant).ok().flatten().unwrap_or(0);
            COUNTS
                .put(tenant, &(counted + change))
                .expect("an entry has fewer events than rows are allowed");
        }
    }
}

/// Returns the tenant whose quota the key counts against.
fn tenant_of(key: &[u8]) -> Option<&[u8]> {
    let inside = key.strip_prefix(ROOT)?;
    let slash = inside.iter().position(|byte| *byte == b'/')?;
    let tenant = &key[..ROOT.len() + slash + 1];
    (&key[tenant.len()..] != QUOTA_KEY).then_some(tenant)
}

fn quota(tenant: &[u8]) -> Result<Option<i64>, Rejection> {
    let setting = kv::get([tenant, QUOTA_KEY].concat())?;
    setting.map(|setting| setting.json()).transpose()
}

export!(PrefixQuota);

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    #[test]
    fn put_over_the_quota_is_rejected() {
        let mut host = Host::granting(["/tenants/"]);
        host.put::<PrefixQuota>("/tenants/a/one", "").unwrap();
        host.put::<PrefixQuota>("/tenants/a/.quota", "2").unwrap();
        host.put::<PrefixQuota>("/tenants/a/two", "").unwrap();
        let rejection = host.put::<PrefixQuota>("/tenants/a/three", "").unwrap_err();
        assert_eq!(rejection.code, Code::FailedPrecondition);
        assert_eq!(rejection.message, "/tenants/a/ has 2 keys, of 2 that it may have");
        // Overwriting an existing key is allowed, and other tenants are unaffected.
        host.put::<PrefixQuota>("/tenants/a/two", "again").unwrap();
        host.put::<PrefixQuota>("/tenants/b/one", "").unwrap();
        host.delete::<PrefixQuota>("/tenants/a/one").unwrap();
        host.put::<PrefixQuota>("/tenants/a/three", "").unwrap();
    }

    #[test]
    fn transaction_is_counted_as_a_whole() {
        let mut host = Host::granting(["/tenants/"]);
        host.put::<PrefixQuota>("/tenants/a/.quota", "1").unwrap();
        let put = |key: &str| Operation::Put { key: key.into(), value: Vec::new(), lease: 0 };
        let both = vec![put("/tenants/a/one"), put("/tenants/a/two")];
        host.request::<PrefixQuota>(both).unwrap_err();
        assert_eq!(host.value("/tenants/a/one"), None);
        host.request::<PrefixQuota>(vec![put("/tenants/a/one")]).unwrap();
    }
}
