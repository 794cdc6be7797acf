//! The benchmark that the prices in `engine/prices.rs` come from. `docs/contributing/benchmark.md` has the command.
//!
//! Times include the few instructions that pass a result on. Each is the minimum of several runs that
//! are shorter than a time slice, so other processes hardly affect it.

use std::time::Instant;

use wasmtime::Val;

use super::super::plain::Plain;
use super::{STEPS, loops, module};
use crate::module::v2::state::State;

const RUNS: usize = 5;
/// The fuel of one run, roughly.
const RUN_FUEL: u64 = 200_000;
/// The most that a unit of fuel may take.
const NANOS_PER_UNIT: f64 = 4.0;

/// The nanoseconds and the fuel of one step. `None` if these operands trap.
fn measure(plain: &mut Plain, number: usize, [a, b]: [u64; 2]) -> Option<(f64, f64)> {
    let mut run = |rounds: u64| {
        let arguments =
            [Val::I32(rounds as i32), Val::I64(a as i64), Val::I64(b as i64), Val::I64(0)];
        let before = State::read_counter(&mut plain.store).expect("a counter");
        let started = Instant::now();
        plain.call(&number.to_string(), &arguments).ok()?;
        let nanos = started.elapsed().as_nanos() as f64;
        Some((nanos, before.abs_diff(State::read_counter(&mut plain.store).expect("a counter"))))
    };
    let rounds = RUN_FUEL / run(1)?.1 + 1;
    let runs = (0..RUNS).map(|_| run(rounds)).collect::<Option<Vec<_>>>()?;
    let (nanos, fuel) = runs.into_iter().min_by(|a, b| a.0.total_cmp(&b.0))?;
    let steps = rounds as f64 * STEPS as f64;
    Some((nanos / steps, fuel as f64 / steps))
}

#[test]
#[ignore = "a benchmark"]
fn time_of_every_operator() {
    let mut all = Vec::new();
    for loops in loops() {
        let mut plain = Plain::new(&module(&loops)).expect("an instance");
        plain.call("touch", &[]).expect("no trap");
        for (number, it) in loops.iter().enumerate() {
            let measured = it.inputs.iter().filter_map(|input| measure(&mut plain, number, *input));
            let charged = measured.map(|(nanos, fuel)| (nanos, it.price.map_or(fuel, f64::from)));
            let worst = charged.max_by(|a, b| (a.0 / a.1).total_cmp(&(b.0 / b.1)));
            let (nanos, fuel) = worst.unwrap_or_else(|| panic!("{} always traps", it.names));
            all.push((nanos / fuel, nanos, fuel, it.names));
        }
    }
    all.sort_by(|a, b| a.0.total_cmp(&b.0));
    println!("ns/unit       ns    units");
    for (ratio, nanos, fuel, names) in &all {
        println!("{ratio:7.2} {nanos:8.1} {fuel:8.0} {names}");
    }
    all.retain(|it| it.0 > NANOS_PER_UNIT);
    assert!(all.is_empty(), "these are too cheap: {all:?}");
}
