//! The reader of etcd's database files. A file must not yield more rows than fit in it.

use std::fs;

use bolt::{Database, ReadError};

use super::Target;

pub const TARGET: Target = Target { name: "bbolt", max_bytes: 128 << 10, seeds, check };

/// A lower bound on the file bytes per row. A page may occur twice in a file, left over from an
/// older state.
const MIN_ROW_BYTES: usize = 8;

/// Files that etcd and Instar wrote.
fn seeds() -> Vec<Vec<u8>> {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bolt/corpus");
    let files = fs::read_dir(corpus).expect("the corpus");
    files.map(|file| fs::read(file.expect("an entry").path()).expect("a file")).collect()
}

fn check(file: &[u8]) -> bool {
    Database::open(file.to_vec()).and_then(|database| read(&database, file.len())).is_ok()
}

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
