//! A tenant's stored record, including its usage, which every write under the tenant's prefix
//! updates.
//!
//! The row is in `meta`, under `tenant/` followed by the prefix. It is an instar.v1.Tenant with
//! four more fields. Each version of a key counts with the size of its row in the `key` table, as
//! it does for the cluster's quota. It counts as live data until it is overwritten or deleted, and
//! as history afterwards.
//!
//! The size of the history is kept as a short list of *periods*. A period is a number of bytes and
//! the revision of the last change that added to them. It stops counting once that revision is
//! compacted, so a compaction does not have to update any tenant.
//!
//! Invariants:
//! - Prefixes do not overlap.
//! - While authentication is on, `bytes` and `keys` cover exactly the live keys before `cursor`.

use std::ops::ControlFlow;

use crate::mvcc::revision::KEY_LENGTH;
use crate::tables::{KEY, META, Tables, corrupt, prefix_end, scan_all};
use crate::wire::auth::utf8;
use crate::wire::tenant::{Limits, encode_numbers, merge_numbers};
use crate::wire::{self, Content, Fields, Malformed};

const ROWS: &[u8] = b"tenant/";
pub const PREFIX_BYTES_MAX: usize = 1024;
/// A period ends at a compaction, or when it has this part of the limit.
const PERIODS_PER_LIMIT: u64 = 16;
/// Above this, the two smallest neighbours become one, which has at most a twelfth of the history.
const PERIODS_MAX: usize = 24;
const PAGE_ROWS: u32 = 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tenant {
    pub name: String,
    /// The auth revision at which the tenant was created.
    pub id: u64,
    /// The oldest revision that its users may read.
    pub first_revision: i64,
    pub prefix: Vec<u8>,
    pub limits: Limits,
    pub bytes: u64,
    pub keys: u64,
    pub leases: u64,
    pub is_deleting: bool,
    /// The first key that is not counted yet. `None` if all are.
    pub cursor: Option<Vec<u8>>,
    /// The lowest value of `bytes` since the limits were set or the keys were counted. It may be
    /// above the limit. Updates may then exceed this value, instead of the limit, by a tenth.
    pub lowest_bytes: u64,
    /// Each period's last revision and size, oldest first.
    periods: Vec<(u64, u64)>,
    /// The compacted revision when the last period began.
    period_compacted: i64,
}

impl Tenant {
    /// A tenant whose keys are still to be counted.
    pub fn new(name: &str, prefix: Vec<u8>, limits: Limits) -> Self {
        let cursor = Some(prefix.clone());
        Self { name: name.to_owned(), prefix, limits, cursor, ..Self::default() }
    }

    /// Returns the tenant whose prefix `key` starts with, if any.
    pub fn of_key<T: Tables>(tables: &T, key: &[u8]) -> Option<Self> {
        let wanted = [ROWS, &key[..key.len().min(PREFIX_BYTES_MAX)], &[0]].concat();
        let found = tables.last(META, ROWS, &wanted, |row_key, row| {
            key.starts_with(&row_key[ROWS.len()..]).then(|| Self::expect(row))
        });
        found.flatten()
    }

    /// All tenants, in the order of their prefixes.
    pub fn all<T: Tables>(tables: &T) -> Vec<Self> {
        let mut tenants = Vec::new();
        let _ = scan_all(tables, META, ROWS, &prefix_end(ROWS), PAGE_ROWS, &mut |_, row| {
            tenants.push(Self::expect(row));
            ControlFlow::Continue(())
        });
        tenants
    }

    /// Returns the size of the tenant's history after the revision `compacted`.
    pub fn history_bytes(&self, compacted: i64) -> u64 {
        let counted = self.periods.iter().filter(|(last, _)| last.cast_signed() > compacted);
        counted.map(|(_, bytes)| bytes).sum()
    }

    fn add_history(&mut self, bytes: u64, revision: i64, compacted: i64) {
        self.periods.retain(|(last, _)| last.cast_signed() > compacted);
        let revision = revision.cast_unsigned();
        let is_open = |so_far: u64| {
            so_far < self.limits.history_bytes / PERIODS_PER_LIMIT
                && self.period_compacted == compacted
        };
        match self.periods.last_mut() {
            Some((last, so_far)) if *last == revision || is_open(*so_far) => {
                *last = revision;
                *so_far += bytes;
            }
            _ => {
                self.periods.push((revision, bytes));
                self.period_compacted = compacted;
            }
        }
        if self.periods.len() > PERIODS_MAX {
            let pair_bytes = |at: &usize| self.periods[*at].1 + self.periods[at + 1].1;
            let at = (0..PERIODS_MAX).min_by_key(pair_bytes).unwrap_or_default();
            let (_, earlier) = self.periods.remove(at);
            self.periods[at].1 += earlier;
        }
    }

    /// Encodes an instar.v1.Tenant.
    pub fn describe(&self, history_bytes: u64) -> Vec<u8> {
        let mut message = Vec::with_capacity(256);
        wire::put_bytes(&mut message, 1, self.name.as_bytes());
        wire::put_bytes(&mut message, 2, &self.prefix);
        wire::put_message(&mut message, 3, &self.limits.encode());
        let usage = [self.bytes, history_bytes, self.keys, self.leases];
        wire::put_message(&mut message, 4, &encode_numbers(&usage));
        wire::put_bool(&mut message, 5, self.cursor.is_some());
        wire::put_bool(&mut message, 6, self.is_deleting);
        wire::put_int64(&mut message, 8, self.id as i64);
        wire::put_int64(&mut message, 9, self.first_revision);
        message
    }

    pub fn put<T: Tables>(&self, tables: &mut T) {
        let mut row = self.describe(0);
        wire::put_bytes(&mut row, 16, self.cursor.as_deref().unwrap_or_default());
        wire::put_int64(&mut row, 17, self.lowest_bytes as i64);
        for (last, bytes) in &self.periods {
            wire::put_message(&mut row, 18, &encode_numbers(&[*last, *bytes]));
        }
        wire::put_int64(&mut row, 19, self.period_compacted);
        tables.put(META, &[ROWS, &self.prefix].concat(), &row);
    }

    pub fn delete<T: Tables>(&self, tables: &mut T) {
        tables.delete(META, &[ROWS, &self.prefix].concat());
    }

    fn expect(row: &[u8]) -> Self {
        Self::parse(row).unwrap_or_else(|_| corrupt("invalid tenant in the meta table"))
    }

    fn parse(row: &[u8]) -> Result<Self, Malformed> {
        let mut tenant = Self::default();
        let mut fields = Fields::new(row);
        while let Some(field) = fields.next()? {
            match field {
                (1, Content::Bytes(name)) => tenant.name = utf8(name)?.to_owned(),
                (2, Content::Bytes(prefix)) => tenant.prefix = prefix.to_vec(),
                (3, Content::Bytes(limits)) => tenant.limits.merge(limits)?,
                (4, Content::Bytes(usage)) => {
                    let Self { bytes, keys, leases, .. } = &mut tenant;
                    merge_numbers(usage, &mut [bytes, &mut 0, keys, leases])?;
                }
                (6, content) => content.boolean(&mut tenant.is_deleting),
                (8, Content::Varint(id)) => tenant.id = id,
                (9, content) => content.int64(&mut tenant.first_revision),
                (16, Content::Bytes(cursor)) => tenant.cursor = Some(cursor.to_vec()),
                (17, Content::Varint(bytes)) => tenant.lowest_bytes = bytes,
                (18, Content::Bytes(period)) => {
                    let (mut last, mut bytes) = (0, 0);
                    merge_numbers(period, &mut [&mut last, &mut bytes])?;
                    tenant.periods.push((last, bytes));
                }
                (19, content) => content.int64(&mut tenant.period_compacted),
                _ => {}
            }
        }
        Ok(tenant)
    }
}

pub fn has_tenants<T: Tables>(tables: &T) -> bool {
    tables.last(META, ROWS, &prefix_end(ROWS), |_, _| ()).is_some()
}

/// Whether a tenant's row is well formed, or `None` if `key` is not the key of a tenant's row.
pub fn is_row(key: &[u8], row: &[u8]) -> Option<bool> {
    let prefix = key.strip_prefix(ROWS)?;
    Some(Tenant::parse(row).is_ok_and(|tenant| tenant.prefix == prefix && !prefix.is_empty()))
}

/// Returns the size of a row of the `key` table. It uses [`Tables::checksum`], which reports the
/// size without reading the value.
pub fn row_bytes<T: Tables>(tables: &T, row_key: &[u8; KEY_LENGTH]) -> u64 {
    let end = [&row_key[..], &[0]].concat();
    match tables.checksum(KEY, row_key, &end, 1, 1) {
        Some(checksum) => checksum.bytes,
        None => tables.get(KEY, row_key, |row| (KEY_LENGTH + row.len()) as u64).unwrap_or(0),
    }
}

/// A new version of a key.
pub struct Change<'a> {
    pub key: &'a [u8],
    pub revision: i64,
    /// The row of the live version that it replaces.
    pub replaced: Option<&'a [u8; KEY_LENGTH]>,
    /// The size of its row.
    pub bytes: usize,
    pub is_tombstone: bool,
}

/// Buffers the usage of the tenant whose keys a transaction changed last, so that consecutive
/// changes write the tenant's row only once.
#[derive(Default)]
pub struct Changes(Option<Tenant>);

impl Changes {
    pub fn note<T: Tables>(&mut self, tables: &mut T, change: &Change<'_>, compacted: i64) {
        if !self.0.as_ref().is_some_and(|tenant| change.key.starts_with(&tenant.prefix)) {
            self.write(tables);
            self.0 = Tenant::of_key(tables, change.key);
        }
        let Some(tenant) = &mut self.0 else { return };
        let replaced = change.replaced.map_or(0, |row_key| row_bytes(tables, row_key));
        let bytes = change.bytes as u64;
        let (live, dead) =
            if change.is_tombstone { (0, replaced + bytes) } else { (bytes, replaced) };
        if dead > 0 {
            tenant.add_history(dead, change.revision, compacted);
        }
        if tenant.cursor.as_ref().is_none_or(|cursor| change.key < &cursor[..]) {
            let keys = tenant.keys + u64::from(!change.is_tombstone);
            tenant.keys = keys.saturating_sub(u64::from(change.replaced.is_some()));
            tenant.bytes = (tenant.bytes + live).saturating_sub(replaced);
            tenant.lowest_bytes = tenant.lowest_bytes.min(tenant.bytes);
        }
    }

    pub fn write<T: Tables>(&mut self, tables: &mut T) {
        if let Some(tenant) = self.0.take() {
            tenant.put(tables);
        }
    }
}
