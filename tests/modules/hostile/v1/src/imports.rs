//! The functions of the SDK that the hostile module uses, on the imports of version 1.

use crate::Rejection;
use crate::component::bindings::instar::module as wit;

impl Rejection {
    pub fn failed_precondition(message: impl Into<String>) -> Self {
        Rejection { code: 9, message: message.into() }
    }
}

impl From<wit::kv::Refusal> for Rejection {
    fn from(refusal: wit::kv::Refusal) -> Self {
        let (code, message) = match refusal {
            wit::kv::Refusal::NotGranted => {
                (7, "the module was not granted this key: see `module activate --grant`")
            }
            wit::kv::Refusal::TooMuch => (8, "one call cannot write so much"),
            wit::kv::Refusal::ReadOnly => (13, "an admission only reads"),
            wit::kv::Refusal::NoKey => (3, "key is not provided"),
        };
        Rejection { code, message: message.to_owned() }
    }
}

impl From<wit::store::Refusal> for Rejection {
    fn from(refusal: wit::store::Refusal) -> Self {
        Rejection::from(match refusal {
            wit::store::Refusal::TooMuch => wit::kv::Refusal::TooMuch,
            wit::store::Refusal::ReadOnly => wit::kv::Refusal::ReadOnly,
        })
    }
}

pub mod kv {
    pub use super::wit::kv::KeyValue;
    use super::wit::kv::{self, Refusal};

    pub fn get(key: &str) -> Result<Option<KeyValue>, Refusal> {
        kv::get(key.as_bytes())
    }

    pub fn range(start: &str, end: &str, limit: u32) -> Result<Vec<KeyValue>, Refusal> {
        kv::range(start.as_bytes(), end.as_bytes(), limit)
    }

    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Refusal> {
        kv::put(key.as_ref(), value.as_ref(), 0)
    }

    pub fn put_with_lease(key: &str, value: &str, lease: i64) -> Result<(), Refusal> {
        kv::put(key.as_bytes(), value.as_bytes(), lease)
    }
}

pub mod store {
    use super::wit::store::{self, Refusal, Row};

    pub fn get(key: impl AsRef<[u8]>) -> Option<Vec<u8>> {
        store::get(key.as_ref())
    }

    pub fn scan(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>, limit: u32) -> Vec<Row> {
        store::scan(start.as_ref(), end.as_ref(), limit)
    }

    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Refusal> {
        store::put(key.as_ref(), value.as_ref())
    }

    pub fn delete(key: impl AsRef<[u8]>) -> Result<(), Refusal> {
        store::delete(key.as_ref())
    }
}

pub mod log {
    use super::wit::log::{Level, write};

    pub fn info(message: impl AsRef<str>) {
        write(Level::Info, message.as_ref());
    }

    pub fn warn(message: impl AsRef<str>) {
        write(Level::Warn, message.as_ref());
    }
}
