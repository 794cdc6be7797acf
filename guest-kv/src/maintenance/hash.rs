//! HashKV and Hash (server/storage/mvcc/hash.go): CRC-32C over a table's name and rows.
//!
//! HashKV covers the rows of the `key` table up to the requested revision. A row at or below the
//! compacted revision is included only if it is not a tombstone and is its key's newest row at the
//! requested revision. The hash is therefore the same before, during and after the removal of dead
//! rows, and matches etcd's.
//!
//! As in etcd, a request that names the revision of the last compaction gets the hash and the
//! compacted revision from before that compaction (`compaction_hash`).

use std::ops::ControlFlow;

use crate::mvcc::compaction_hash::{CASTAGNOLI, CompactionHash, checksum, concatenate};
use crate::mvcc::index;
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::listing;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::rejection::Rejection;
use crate::tables::{DESCRIPTIONS, KEY, TableKind, Tables, corrupt, scan_all};
use crate::wire;
use crate::wire::request::{HashKv, Span};

/// Rows per scan.
const PAGE_ROWS: u32 = 1000;
const PAGE_BYTES: u32 = 1 << 20;

const KEY_TABLE_NAME: &[u8] = b"key";

/// Returns the body of a HashKVResponse. Revision 0 means the current revision; a negative one
/// covers no rows.
pub fn hash_kv<T: Tables>(
    tables: &T,
    state: &State,
    HashKv { revision, from_rows }: HashKv,
) -> Result<Vec<u8>, Rejection> {
    if revision > 0 && revision < state.compacted {
        return Err(Rejection::compacted());
    }
    if revision > state.revision {
        return Err(Rejection::future_revision());
    }
    let names_compaction = revision > 0 && revision == state.compacted && !from_rows;
    let recorded = names_compaction.then(|| CompactionHash::current(tables, state)).flatten();
    let revision = if revision == 0 { state.revision } else { revision };
    let (hash, compacted) = match recorded {
        Some(recorded) => {
            let recorded = recorded.complete(tables);
            let previous = recorded.previous;
            (recorded.after(hash_rows(tables, previous, previous, revision)), previous)
        }
        None => {
            let horizon = horizon(tables, state, revision);
            (hash_rows(tables, revision, state.compacted, horizon), state.compacted)
        }
    };
    let mut out = Vec::new();
    wire::put_int64(&mut out, 2, i64::from(hash));
    wire::put_int64(&mut out, 3, compacted);
    wire::put_int64(&mut out, 4, revision);
    Ok(out)
}

/// Returns the body of a HashResponse, covering all durable tables. The host hashes the rows, so that they
/// are not copied into the state machine.
pub fn hash<T: Tables>(tables: &T) -> Vec<u8> {
    let mut crc = 0;
    for description in DESCRIPTIONS.iter().filter(|d| d.kind == TableKind::Durable) {
        let name = description.name.as_bytes();
        crc = concatenate(crc, CASTAGNOLI.checksum(name), name.len() as u64);
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let part = checksum(tables, description.table, &start, &[], PAGE_ROWS, PAGE_BYTES);
            crc = concatenate(crc, part.crc, part.bytes);
            next = part.next;
        }
    }
    let mut out = Vec::new();
    wire::put_int64(&mut out, 2, i64::from(crc));
    out
}

/// Hashes the rows up to `revision`. Of those up to `compacted`, it includes only the ones that are
/// live at `horizon`.
fn hash_rows<T: Tables>(tables: &T, revision: i64, compacted: i64, horizon: i64) -> u32 {
    let mut digest = CASTAGNOLI.digest();
    digest.update(KEY_TABLE_NAME);
    if revision <= 0 {
        return digest.finalize();
    }
    let end = Revision { main: revision, sub: i64::MAX }.tombstone_key();
    let _ = scan_all(tables, KEY, &[], &end, PAGE_ROWS, &mut |key, row| {
        let Some((at, tombstone)) = Revision::parse(key) else {
            corrupt("invalid revision key in the key table")
        };
        let included = at.main > compacted
            || (!tombstone && is_newest(tables, KeyValue::expect(row).key, at, horizon));
        if included {
            digest.update(key);
            digest.update(row);
        }
        ControlFlow::Continue(())
    });
    digest.finalize()
}

/// The revision at which a compacted row must be its key's newest to be hashed. This is the
/// requested revision, unless no key is live there. In that case etcd's keep set is empty, which
/// etcd treats as "no compaction", so it hashes every row that the compaction kept.
fn horizon<T: Tables>(tables: &T, state: &State, revision: i64) -> i64 {
    if revision <= 0 {
        return revision;
    }
    let everything = Span { key: &[0], end: Some(&[]) };
    let mut alive = false;
    let _ =
        listing::visit(tables, state, everything, Revision::end_of(revision), 1, &mut |_, _| {
            alive = true;
            ControlFlow::Break(())
        });
    if alive { revision } else { state.compacted }
}

fn is_newest<T: Tables>(tables: &T, key: &[u8], at: Revision, horizon: i64) -> bool {
    index::successor(tables, key, at).is_none_or(|successor| successor.main > horizon)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryTables;
    use crate::tables::{LEASE, META};

    #[test]
    fn hash_in_parts_is_the_crc_of_all_names_and_rows() {
        let mut tables = MemoryTables::default();
        for number in 0..2 * PAGE_ROWS + 1 {
            tables.put(KEY, &number.to_be_bytes(), &number.to_le_bytes());
        }
        tables.put(META, b"large", &vec![7; PAGE_BYTES as usize]);
        tables.put(META, b"later", b"");
        tables.put(LEASE, b"lease", b"row");
        let mut digest = CASTAGNOLI.digest();
        for description in DESCRIPTIONS.iter().filter(|it| it.kind == TableKind::Durable) {
            digest.update(description.name.as_bytes());
            for (key, row) in tables.table(description.table) {
                digest.update(key);
                digest.update(row);
            }
        }
        let mut expected = Vec::new();
        wire::put_int64(&mut expected, 2, i64::from(digest.finalize()));
        assert_eq!(hash(&tables), expected);
    }
}
