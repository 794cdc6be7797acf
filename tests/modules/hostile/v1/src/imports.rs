//! The imports of version 1 of the interface, with the SDK's rejections for their refusals.

use hostile_tricks::Host;

use crate::component::bindings::Rejection;
use crate::component::bindings::instar::module::{kv, log, store};

pub struct Imports;

impl Host for Imports {
    type KeyRefusal = kv::Refusal;
    type RowRefusal = store::Refusal;
    type Rejection = Rejection;

    fn failed_precondition(message: String) -> Rejection {
        Rejection { code: 9, message }
    }

    fn get_key(key: &str) -> Result<Option<Vec<u8>>, kv::Refusal> {
        Ok(kv::get(key.as_bytes())?.map(|kv| kv.value))
    }

    fn range_keys(start: &str, end: &str, limit: u32) -> Result<usize, kv::Refusal> {
        Ok(kv::range(start.as_bytes(), end.as_bytes(), limit)?.len())
    }

    fn put_key(key: &[u8], value: &[u8], lease: i64) -> Result<(), kv::Refusal> {
        kv::put(key, value, lease)
    }

    fn get_row(key: &[u8]) -> Option<Vec<u8>> {
        store::get(key)
    }

    fn scan_rows(limit: u32) {
        store::scan(&[], &[], limit);
    }

    fn put_row(key: &[u8], value: &[u8]) -> Result<(), store::Refusal> {
        store::put(key, value)
    }

    fn delete_row(key: &[u8]) -> Result<(), store::Refusal> {
        store::delete(key)
    }

    fn info(line: &str) {
        log::write(log::Level::Info, line);
    }

    fn warn(line: &str) {
        log::write(log::Level::Warn, line);
    }
}

impl From<kv::Refusal> for Rejection {
    fn from(refusal: kv::Refusal) -> Self {
        let (code, message) = match refusal {
            kv::Refusal::NotGranted => {
                (7, "the module was not granted this key: see `module activate --grant`")
            }
            kv::Refusal::TooMuch => (8, "one call cannot write so much"),
            kv::Refusal::ReadOnly => (13, "an admission only reads"),
            kv::Refusal::NoKey => (3, "key is not provided"),
        };
        Rejection { code, message: message.to_owned() }
    }
}

impl From<store::Refusal> for Rejection {
    fn from(refusal: store::Refusal) -> Self {
        Rejection::from(match refusal {
            store::Refusal::TooMuch => kv::Refusal::TooMuch,
            store::Refusal::ReadOnly => kv::Refusal::ReadOnly,
        })
    }
}
