//! The imports that the module calls.

use std::fmt::Debug;

pub trait Host {
    type KeyRefusal: Debug;
    type RowRefusal;
    type Rejection: From<Self::KeyRefusal> + From<Self::RowRefusal>;

    fn failed_precondition(message: String) -> Self::Rejection;

    /// The key's value.
    fn get_key(key: &str) -> Result<Option<Vec<u8>>, Self::KeyRefusal>;
    /// The number of keys that were read.
    fn range_keys(start: &str, end: &str, limit: u32) -> Result<usize, Self::KeyRefusal>;
    fn put_key(key: &[u8], value: &[u8], lease: i64) -> Result<(), Self::KeyRefusal>;

    fn get_row(key: &[u8]) -> Option<Vec<u8>>;
    /// Reads the first rows, and discards them.
    fn scan_rows(limit: u32);
    fn put_row(key: &[u8], value: &[u8]) -> Result<(), Self::RowRefusal>;
    fn delete_row(key: &[u8]) -> Result<(), Self::RowRefusal>;

    fn info(line: &str);
    fn warn(line: &str);
}
