//! The imports of version 2 of the interface, through the SDK.

use hostile_tricks::Host;
use instar_sdk::{Rejection, kv, log, store};

pub struct Imports;

impl Host for Imports {
    type KeyRefusal = kv::Refusal;
    type RowRefusal = store::Refusal;
    type Rejection = Rejection;

    fn failed_precondition(message: String) -> Rejection {
        Rejection::failed_precondition(message)
    }

    fn get_key(key: &str) -> Result<Option<Vec<u8>>, kv::Refusal> {
        Ok(kv::get(key)?.map(|kv| kv.value))
    }

    fn range_keys(start: &str, end: &str, limit: u32) -> Result<usize, kv::Refusal> {
        Ok(kv::range(start, end, limit)?.len())
    }

    fn put_key(key: &[u8], value: &[u8], lease: i64) -> Result<(), kv::Refusal> {
        kv::put_with_lease(key, value, lease)
    }

    fn get_row(key: &[u8]) -> Option<Vec<u8>> {
        store::get(key)
    }

    fn scan_rows(limit: u32) {
        store::scan([], [], limit);
    }

    fn put_row(key: &[u8], value: &[u8]) -> Result<(), store::Refusal> {
        store::put(key, value)
    }

    fn delete_row(key: &[u8]) -> Result<(), store::Refusal> {
        store::delete(key)
    }

    fn info(line: &str) {
        log::info(line);
    }

    fn warn(line: &str) {
        log::warn(line);
    }
}
