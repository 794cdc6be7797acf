//! Runs the fuzz targets without libFuzzer, on their seeds and on random mutations of them. A seed
//! or a check that no longer fits the product then fails in CI.

#![cfg(test)]

mod input;
#[expect(dead_code, reason = "only the fuzzer starts libFuzzer")]
mod libfuzzer;
mod targets;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use targets::TARGETS;

/// Mutations of each seed, times `INSTAR_CAMPAIGN`.
const MUTATIONS: u64 = 20;
/// `u64::MAX` in protobuf.
const LARGEST_VARINT: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn mutate(input: &mut Vec<u8>, random: &mut StdRng) {
    let at = random.random_range(0..=input.len());
    let end = input.len().min(at + 1);
    let replacement = match random.random_range(0..6) {
        0 => Vec::new(),
        1 => LARGEST_VARINT.to_vec(),
        2 => input[at..input.len().min(at + 16)].to_vec(),
        3 => vec![random.random()],
        _ => vec![random.random_range(0..10)],
    };
    input.splice(at..end, replacement);
}

/// One test for all targets, because they share the allocator's record.
#[test]
fn targets_accept_their_seeds_and_survive_mutations() {
    let seed = variable("INSTAR_SEED").unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let chosen = std::env::var("INSTAR_FUZZ_TARGET").ok();
    for target in TARGETS.iter().filter(|it| chosen.as_ref().is_none_or(|name| name == it.name)) {
        println!("{}", target.name);
        let mut random = StdRng::seed_from_u64(seed);
        for (number, valid) in (target.seeds)().into_iter().enumerate() {
            assert!(libfuzzer::check(target, &valid), "seed {number} is rejected");
            for _ in 0..MUTATIONS * variable("INSTAR_CAMPAIGN").unwrap_or(1) {
                let mut input = valid.clone();
                (0..random.random_range(1..4)).for_each(|_| mutate(&mut input, &mut random));
                input.truncate(target.max_bytes);
                libfuzzer::check(target, &input);
            }
        }
    }
}
