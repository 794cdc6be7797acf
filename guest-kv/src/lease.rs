//! The replicated state of leases: their IDs and granted TTLs (server/lease/lessor.go). The leader
//! tracks the remaining TTLs; nothing here reads a clock.
//!
//! - `lease` matches etcd's bucket: ID (8 bytes big-endian) -> leasepb.Lease.
//! - `lease_grant` maps the same key to the log index (8 bytes big-endian) of the entry that
//!   granted the lease. It distinguishes a lease from an earlier one with the same ID. A lease
//!   without a row was granted outside this cluster and has index 0.
//!
//! The keys attached to each lease are tracked by `mvcc::attachments`.

use std::ops::ControlFlow;

use crate::applied::Applied;
use crate::auth::permission;
use crate::mvcc::attachments::{self, lease_exists, lease_key};
use crate::mvcc::holders;
use crate::mvcc::state::State;
use crate::mvcc::write::Writer;
use crate::rejection::Rejection;
use crate::tables::{ATTACHED, LEASE, LEASE_GRANT, Tables, corrupt, scan_all};
use crate::tenant::owners;
use crate::types::Row;
use crate::wire::lease::{LeaseExpiry, LeaseGrant, LeaseTimeToLive};
use crate::wire::{self, Content, Fields};

/// Leases per scan when listing, and keys per scan when revoking.
const PAGE_ROWS: u32 = 1000;
/// After deleting this many keys (a few milliseconds), an expiry leaves its remaining leases to the
/// next one.
const EXPIRY_KEYS: u64 = 1000;

/// Field numbers in LeaseGrantResponse, LeaseTimeToLiveResponse and LeaseStatus.
const ID_FIELD: u32 = 2;
const GRANT_TTL_FIELD: u32 = 3;
const GRANTED_TTL_FIELD: u32 = 4;
const KEYS_FIELD: u32 = 5;
const LEASES_FIELD: u32 = 2;
const STATUS_ID_FIELD: u32 = 1;
const HANDLED_FIELD: u32 = 1;

/// leasepb.Lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Lease {
    id: i64,
    /// The granted TTL, in seconds.
    ttl: i64,
    /// Seconds left at the last checkpoint, or 0 if there was none since the lease was granted or
    /// renewed.
    remaining_ttl: i64,
}

impl Lease {
    fn parse(row: &[u8]) -> Option<Self> {
        let mut lease = Lease::default();
        let mut fields = Fields::new(row);
        while let Some((number, content)) = fields.next().ok()? {
            match (number, content) {
                (1, Content::Varint(id)) => lease.id = id as i64,
                (2, Content::Varint(ttl)) => lease.ttl = ttl as i64,
                (3, Content::Varint(ttl)) => lease.remaining_ttl = ttl as i64,
                _ => return None,
            }
        }
        Some(lease)
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(33);
        wire::put_int64(&mut row, 1, self.id);
        wire::put_int64(&mut row, 2, self.ttl);
        wire::put_int64(&mut row, 3, self.remaining_ttl);
        row
    }

    fn read<T: Tables>(tables: &T, id: i64) -> Option<Self> {
        tables.get(LEASE, &lease_key(id), |row| {
            Lease::parse(row).unwrap_or_else(|| corrupt("invalid row in the lease table"))
        })
    }
}

/// Grants a lease, validating the request in etcd's order.
pub fn grant<T: Tables>(
    tables: &mut T,
    state: State,
    index: u64,
    grant: &LeaseGrant,
    user: &str,
) -> Result<Applied, Rejection> {
    // If the client gives no ID, the host generates one before proposing.
    if grant.id == 0 {
        return Err(Rejection::lease_not_found());
    }
    if lease_exists(tables, grant.id) {
        return Err(Rejection::lease_exists());
    }
    let lease = Lease { id: grant.id, ttl: grant.ttl, remaining_ttl: 0 };
    let key = lease_key(lease.id);
    tables.put(LEASE, &key, &lease.encode());
    tables.put(LEASE_GRANT, &key, &index.to_be_bytes());
    if state.auth_enabled {
        // An earlier state machine may have left those of another lease with this ID.
        holders::remove_holders(tables, lease.id);
        permission::add_holder(tables, lease.id, user);
    }
    if state.has_tenants {
        owners::set_owner(tables, lease.id, user);
    }
    let mut body = Vec::new();
    wire::put_int64(&mut body, ID_FIELD, lease.id);
    wire::put_int64(&mut body, GRANT_TTL_FIELD, lease.ttl);
    Ok(Applied { body, state, events: vec![Row { table: LEASE, key: key.to_vec() }] })
}

/// Revokes a lease and deletes its keys, all in one revision.
pub fn revoke<T: Tables>(tables: &mut T, state: State, id: i64) -> Result<Applied, Rejection> {
    if !lease_exists(tables, id) {
        return Err(Rejection::lease_not_found());
    }
    let mut writer = Writer::new(tables, state);
    remove(&mut writer, id);
    debug_assert!(!lease_exists(writer.tables(), id), "a revoked lease remains");
    Ok(Applied::new(Vec::new(), writer))
}

/// Revokes expired leases, each in its own revision, until `EXPIRY_KEYS` keys have been deleted.
pub fn expire<T: Tables>(tables: &mut T, mut state: State, expiry: &LeaseExpiry) -> Applied {
    let mut events = Vec::new();
    let (mut handled, mut keys) = (0, 0);
    for (id, granted_index) in &expiry.leases {
        if keys >= EXPIRY_KEYS {
            break;
        }
        handled += 1;
        if !lease_exists(tables, *id) || grant_index(tables, *id) != *granted_index {
            continue;
        }
        let mut writer = Writer::new(tables, state);
        keys += remove(&mut writer, *id);
        let (after, new_events) = writer.finish();
        debug_assert!(after.revision <= state.revision + 1, "an expiry takes several revisions");
        debug_assert_eq!(grant_index(tables, *id), 0, "an expired lease keeps its grant");
        state = after;
        events.extend(new_events);
    }
    let mut body = Vec::new();
    wire::put_int64(&mut body, HANDLED_FIELD, handled);
    Applied { body, state, events }
}

/// Stores the remaining TTLs of leases. Unknown leases are skipped.
pub fn checkpoint<T: Tables>(tables: &mut T, state: State, checkpoints: &[(i64, i64)]) -> Applied {
    let mut events = Vec::new();
    for (id, remaining_ttl) in checkpoints {
        let Some(lease) = Lease::read(tables, *id) else { continue };
        let key = lease_key(*id);
        tables.put(LEASE, &key, &Lease { remaining_ttl: *remaining_ttl, ..lease }.encode());
        events.push(Row { table: LEASE, key: key.to_vec() });
    }
    Applied { body: Vec::new(), state, events }
}

/// Returns the body of a LeaseTimeToLiveResponse. It omits the remaining TTL, which only the leader
/// knows, and the keys that the caller may not read.
pub fn time_to_live<T: Tables>(
    tables: &T,
    request: &LeaseTimeToLive,
    is_readable: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<Vec<u8>, Rejection> {
    let lease = Lease::read(tables, request.id).ok_or_else(Rejection::lease_not_found)?;
    let mut body = Vec::new();
    wire::put_int64(&mut body, ID_FIELD, lease.id);
    wire::put_int64(&mut body, GRANTED_TTL_FIELD, lease.ttl);
    if request.keys {
        let _ = attachments::visit_attached(tables, lease.id, &mut |key| {
            if is_readable(key) {
                wire::put_message(&mut body, KEYS_FIELD, key);
            }
            ControlFlow::Continue(())
        });
    }
    Ok(body)
}

/// Returns the body of a LeaseLeasesResponse, sorted by ID.
pub fn list<T: Tables>(tables: &T) -> Vec<u8> {
    let mut body = Vec::new();
    let _ = scan_all(tables, LEASE, &[], &[], PAGE_ROWS, &mut |key, _| {
        put_listed(&mut body, key.try_into().map(i64::from_be_bytes).unwrap_or_default());
        ControlFlow::Continue(())
    });
    body
}

/// Like [`list`], for the leases that a tenant owns.
pub fn list_owned<T: Tables>(tables: &T, tenant: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for id in owners::leases_of(tables, tenant, usize::MAX) {
        put_listed(&mut body, id);
    }
    body
}

fn put_listed(body: &mut Vec<u8>, id: i64) {
    let mut status = Vec::new();
    wire::put_int64(&mut status, STATUS_ID_FIELD, id);
    wire::put_message(body, LEASES_FIELD, &status);
}

/// Checks that a row of `lease` is encoded exactly as etcd would encode it.
pub fn check_row(key: &[u8], row: &[u8]) -> Result<(), String> {
    match Lease::parse(row) {
        Some(lease) if lease.id != 0 && lease_key(lease.id) == key && lease.encode() == row => {
            Ok(())
        }
        _ => Err(format!("the lease table has the malformed row {key:?}")),
    }
}

/// Whether a row of `lease` decodes and is stored under its own ID.
pub fn is_row(key: &[u8], row: &[u8]) -> bool {
    Lease::parse(row).is_some_and(|lease| lease.id != 0 && lease_key(lease.id) == key)
}

/// Deletes a lease and its keys, in key order. Returns the number of keys.
fn remove<T: Tables>(writer: &mut Writer<'_, T>, id: i64) -> u64 {
    let mut removed = 0;
    let (start, end) = attachments::span(id);
    // Scanning from the start again would skip all the deleted rows each time.
    let mut next = Some(start);
    while let Some(start) = next {
        let mut keys = Vec::new();
        next = writer.tables().scan(ATTACHED, &start, &end, PAGE_ROWS, &mut |row, _| {
            keys.push(row[8..].to_vec());
            ControlFlow::Continue(())
        });
        for key in &keys {
            writer.delete_key(key);
        }
        removed += keys.len() as u64;
    }
    let key = lease_key(id);
    writer.tables_mut().delete(LEASE, &key);
    writer.tables_mut().delete(LEASE_GRANT, &key);
    holders::remove_holders(writer.tables_mut(), id);
    if writer.view().has_tenants {
        owners::disown(writer.tables_mut(), id);
    }
    writer.note_lease(&key);
    removed
}

fn grant_index<T: Tables>(tables: &T, id: i64) -> u64 {
    let index =
        tables.get(LEASE_GRANT, &lease_key(id), |row| row.try_into().map(u64::from_be_bytes));
    match index {
        None => 0,
        Some(Ok(index)) => index,
        Some(Err(_)) => corrupt("row in the lease_grant table has the wrong length"),
    }
}
