//! Records which users hold a lease, and which of the lease's keys were attached by modules.
//! `auth::permission` needs both, so that a holder can still use its lease after a module has
//! attached a key for which the holder has no permission.
//!
//! The rows are in `meta` and have empty values. Lease IDs are 8 bytes big-endian:
//! - `leaseHolder/`, a lease ID and a user's name: the user granted the lease, or a module used the
//!   lease on the user's behalf.
//! - `leaseModuleKey/`, a lease ID and a key: a module attached that key to the lease.
//!
//! A row is deleted when its lease ends or its key is detached. A state machine before 1.0.7 does
//! not know these rows, and leaves them behind.

use std::ops::ControlFlow;

use crate::mvcc::attachments::{self, attachment, lease_key};
use crate::tables::{ATTACHED, META, Tables, prefix_end, scan_all};

const HOLDERS: &[u8] = b"leaseHolder/";
const MODULE_KEYS: &[u8] = b"leaseModuleKey/";
/// Rows per scan.
const PAGE_ROWS: u32 = 1000;

fn holder_row(id: i64, user: &str) -> Vec<u8> {
    [HOLDERS, &lease_key(id), user.as_bytes()].concat()
}

fn module_key_row(id: i64, key: &[u8]) -> Vec<u8> {
    [MODULE_KEYS, &attachment(id, key)].concat()
}

pub fn holds<T: Tables>(tables: &T, id: i64, user: &str) -> bool {
    tables.get(META, &holder_row(id, user), |_| ()).is_some()
}

pub fn add_holder<T: Tables>(tables: &mut T, id: i64, user: &str) {
    tables.put(META, &holder_row(id, user), &[]);
}

pub fn remove_holders<T: Tables>(tables: &mut T, id: i64) {
    let prefix = holder_row(id, "");
    let mut rows = Vec::new();
    let _ = scan_all(tables, META, &prefix, &prefix_end(&prefix), PAGE_ROWS, &mut |row, _| {
        rows.push(row.to_vec());
        ControlFlow::Continue(())
    });
    for row in rows {
        tables.delete(META, &row);
    }
}

pub fn add_module_key<T: Tables>(tables: &mut T, id: i64, key: &[u8]) {
    tables.put(META, &module_key_row(id, key), &[]);
}

/// Deletes the `leaseModuleKey/` row, if any, of a key that is being detached from its lease.
pub fn remove_module_key<T: Tables>(tables: &mut T, id: i64, key: &[u8]) {
    let row = module_key_row(id, key);
    if tables.get(META, &row, |_| ()).is_some() {
        tables.delete(META, &row);
    }
}

/// Whether a module has attached a key to any lease.
pub fn any_module_keys<T: Tables>(tables: &T) -> bool {
    has_row(tables, MODULE_KEYS)
}

/// Whether a module has attached a key to this lease.
pub fn has_module_keys<T: Tables>(tables: &T, id: i64) -> bool {
    has_row(tables, &module_key_row(id, b""))
}

fn has_row<T: Tables>(tables: &T, prefix: &[u8]) -> bool {
    let end = prefix_end(prefix);
    scan_all(tables, META, prefix, &end, 1, &mut |_, _| ControlFlow::Break(())).is_break()
}

/// Visits the keys of a lease that no module has attached, until `visit` breaks.
pub fn visit_client_keys<T: Tables>(
    tables: &T,
    id: i64,
    visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let (start, end) = attachments::span(id);
    let mut next = Some(start);
    while let Some(start) = next {
        let mut page = Vec::new();
        next = tables.scan(ATTACHED, &start, &end, PAGE_ROWS, &mut |row, _| {
            page.push(row.to_vec());
            ControlFlow::Continue(())
        });
        // One scan for the page is cheaper than a search for each key.
        let Some(last) = page.last() else { continue };
        let (from, to) = ([MODULE_KEYS, &start].concat(), [MODULE_KEYS, last, &[0]].concat());
        let mut of_modules = Vec::new();
        let _ = scan_all(tables, META, &from, &to, PAGE_ROWS, &mut |row, _| {
            of_modules.push(row[MODULE_KEYS.len()..].to_vec());
            ControlFlow::Continue(())
        });
        for row in page.iter().filter(|row| of_modules.binary_search(row).is_err()) {
            visit(&row[size_of::<i64>()..])?;
        }
    }
    ControlFlow::Continue(())
}
