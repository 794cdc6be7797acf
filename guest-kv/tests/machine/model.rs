//! Randomised tests against the reference model. `INSTAR_SEED` sets the seed and
//! `INSTAR_OPERATIONS` the length; `INSTAR_CAMPAIGN` multiplies the default length.

use guest_kv::model::{self, NativeSubject};

use crate::{length, number};

fn run_model(seed_offset: u64, operations_share: u64, page_rows: u32) {
    let seed = number("INSTAR_SEED", rand::random());
    let operations = length("INSTAR_OPERATIONS", 200_000) / operations_share;
    println!("INSTAR_SEED={seed}, {operations} operations");
    let seed = seed.wrapping_add(seed_offset);
    if let Err(failure) = model::run(seed, operations, || NativeSubject::new(page_rows)) {
        panic!("{failure}");
    }
}

#[test]
fn library_matches_model() {
    run_model(0, 2, 1000);
}

/// Small pages exercise every pagination loop.
#[test]
fn library_matches_model_with_small_pages() {
    run_model(1 << 32, 2, 3);
}
