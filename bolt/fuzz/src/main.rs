//! Fuzzes the reader. Any input must be read or rejected without a panic, and must not yield more
//! rows than fit in it.

#![no_main]

use bolt::{Database, ReadError};
use libfuzzer_sys::fuzz_target;

/// A lower bound on the file bytes per row. A page may occur twice in a file, left over from an
/// older state.
const MIN_ROW_BYTES: usize = 8;

fuzz_target!(|file: &[u8]| {
    // An error is an acceptable result.
    drop(Database::open(file.to_vec()).and_then(|database| read(&database, file.len())));
});

fn read(database: &Database<Vec<u8>>, bytes: usize) -> Result<(), ReadError> {
    let mut count = 0;
    for name in database.buckets() {
        let Some(mut rows) = database.rows(name)? else { continue };
        while rows.next()?.is_some() {
            count += 1;
            assert!(count * MIN_ROW_BYTES <= bytes, "{count} rows in {bytes} bytes");
        }
    }
    database.verify()
}
