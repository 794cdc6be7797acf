//! Validates the rows of the `key` bucket, individually and against each other.
//!
//! Revoking a lease deletes its keys, so a row that refers to a deleted lease is normally followed
//! by a later row for the same key. If it is not, the key is *orphaned*. Early etcd versions left
//! such keys (etcd issue 6093); etcd serves them, and they never expire. To find them, a key is
//! tracked from a row that refers to a missing lease until its next row.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use guest_kv::KeyValue;

use super::error::RowFault;
use super::revision::Revision;

/// Validation state for the rows seen so far.
pub struct KeyRows<'a> {
    /// The IDs of the existing leases, ascending.
    leases: &'a [u64],
    last: Option<Revision>,
    /// Keys whose latest row refers to a missing lease, by key hash.
    orphans: HashMap<u64, OrphanedKey>,
    hasher: RandomState,
}

/// The revision of a row that refers to a missing lease, and the lease's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrphanedKey {
    pub main: i64,
    pub sub: i64,
    pub lease: i64,
}

impl<'a> KeyRows<'a> {
    pub fn new(leases: &'a [u64]) -> Self {
        Self { leases, last: None, orphans: HashMap::new(), hasher: RandomState::new() }
    }

    /// Checks the next row.
    pub fn check(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowFault> {
        let at = Revision::decode(key).ok_or(RowFault::Unreadable("invalid revision key"))?;
        if let Some(last) = self.last.replace(at)
            && (last.main, last.sub) == (at.main, at.sub)
        {
            let other = if last.is_tombstone { "deletion" } else { "put" };
            return Err(RowFault::RevisionTwice { other });
        }
        // `--bump-revision` writes such a row, in etcd too.
        if value.is_empty() && !at.is_tombstone {
            return Ok(());
        }
        let pair =
            KeyValue::parse(value).ok_or(RowFault::Unreadable("invalid key-value encoding"))?;
        check_numbers(at, &pair)?;
        let exists = |lease: i64| self.leases.binary_search(&lease.cast_unsigned()).is_ok();
        if pair.lease != 0 && !exists(pair.lease) {
            let Revision { main, sub, .. } = at;
            let orphans = OrphanedKey { main, sub, lease: pair.lease };
            self.orphans.insert(self.hasher.hash_one(pair.key), orphans);
        } else if !self.orphans.is_empty() {
            self.orphans.remove(&self.hasher.hash_one(pair.key));
        }
        Ok(())
    }

    /// Returns the orphaned keys in revision order. Call after the last row.
    pub fn finish(self) -> Vec<OrphanedKey> {
        let mut orphans: Vec<OrphanedKey> = self.orphans.into_values().collect();
        orphans.sort_by_key(|orphans| (orphans.main, orphans.sub));
        orphans
    }
}

pub(super) fn check_numbers(at: Revision, pair: &KeyValue) -> Result<(), RowFault> {
    let KeyValue { create_revision, mod_revision, version, .. } = *pair;
    if pair.key.is_empty() {
        return Err(RowFault::NoKey);
    }
    if at.is_tombstone {
        let numbers = (create_revision, mod_revision, version, pair.lease);
        return if numbers == (0, 0, 0, 0) && pair.value.is_empty() {
            Ok(())
        } else {
            Err(RowFault::Tombstone)
        };
    }
    if mod_revision != at.main {
        return Err(RowFault::ModRevision { mod_revision });
    }
    if !(1..=mod_revision).contains(&create_revision) {
        return Err(RowFault::CreateRevision { create_revision, mod_revision });
    }
    // Each version takes a new revision, because a transaction cannot write a key twice.
    let max = mod_revision - create_revision + 1;
    if (1..=max).contains(&version) { Ok(()) } else { Err(RowFault::Version { version, max }) }
}
