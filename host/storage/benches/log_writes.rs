//! Measures how long the Raft log takes to write and sync a batch, on the disk of `TMPDIR`:
//! `cargo bench -p instar-storage --bench log_writes`.

use std::error::Error;
use std::time::Instant;

use bytes::Bytes;
use instar_storage::{Log, LogBatch, files};

const BATCHES: usize = 1_000;
const ENTRY_BYTES: usize = 400;

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let (mut log, _) = Log::open(directory.path(), &files())?;
    let row = Bytes::from(vec![7; ENTRY_BYTES]);
    let mut next_index = 0;
    for batch_entries in [1, 16, 128] {
        let mut times = Vec::with_capacity(BATCHES);
        for _ in 0..BATCHES {
            let indices = next_index..next_index + batch_entries;
            next_index = indices.end;
            let entries = indices.map(|index| (index, row.clone())).collect();
            let started = Instant::now();
            log.write(&LogBatch { entries, ..LogBatch::default() })?;
            times.push(started.elapsed());
        }
        times.sort();
        let (median, p99) = (times[BATCHES / 2], times[BATCHES * 99 / 100]);
        println!("{batch_entries} entries: p50 {median:?}, p99 {p99:?}");
    }
    Ok(())
}
