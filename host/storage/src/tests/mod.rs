//! Tests that span several modules. Unit tests are next to the code that they test.

mod bit_flips;
mod blocks;
mod budget;
mod cache;
mod catalog;
mod checkpointed;
mod data_dir;
mod defragment;
mod faults;
mod files;
mod job_queue;
mod log;
mod overlay;
mod pages;
mod power_loss;
mod power_loss_log;
mod power_loss_state;
mod removals;
mod saved_derived;
mod snapshot;
mod takeover;
mod transfer;

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::testing::scratch;
use crate::{
    AppliedId, AppliedState, State, StateFormat, StorageError, TableId, TableKind, TableSpec,
    Tables,
};

const ROWS: TableId = 1;
const INDEX: TableId = 2;
const OTHER: TableId = 7;

/// Two durable tables and a derived one.
fn specs() -> Vec<TableSpec> {
    let spec = |id, name: &str, kind| TableSpec { id, name: name.to_owned(), kind };
    vec![
        spec(ROWS, "key", TableKind::Durable),
        spec(INDEX, "index", TableKind::Derived),
        spec(OTHER, "other", TableKind::Durable),
    ]
}

/// The format changes at index 3, so that most files hold rows of both.
fn applied_state(index: u64) -> AppliedState {
    AppliedState {
        applied: Some(AppliedId { term: index / 10, leader_id: u64::MAX - index, index }),
        membership: Bytes::from(vec![index as u8; (index % 40) as usize]),
        time_ms: index * 3,
        revision: index * 2,
        digest: u128::from(index) << 70 | 5,
        machine: [index as u8; 32],
        format: match index {
            ..3 => StateFormat::V1,
            3..6 => StateFormat::V2,
            6..9 => StateFormat::V3,
            _ => StateFormat::V4,
        },
    }
}

/// Frees the space of all deleted rows.
fn finish_removals(state: &mut State) -> Result<(), StorageError> {
    while state.has_removals() {
        state.remove_slice()?;
        state.wait_until_written()?;
    }
    Ok(())
}

/// All rows of the durable tables.
fn durable_rows(tables: &impl Tables) -> Vec<(TableId, Vec<u8>, Vec<u8>)> {
    [ROWS, OTHER].into_iter().flat_map(|table| rows_of(tables, table)).collect()
}

fn rows_of(tables: &impl Tables, table: TableId) -> Vec<(TableId, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.push((table, key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    tables.scan(table, b"", b"", false, visit).expect("a scan");
    rows
}

/// Returns `INSTAR_SEED` or a random seed, and prints it so that a failure can be reproduced.
pub(crate) fn seed() -> u64 {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    seed
}
