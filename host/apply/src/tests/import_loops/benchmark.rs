//! Measures the CPU time per unit of fuel of every import. `docs/contributing/benchmark.md` has the command.

use std::time::Duration;

use super::guest::KEYS;
use super::{INTERFACES, cases_of, subject};

/// The time that this thread has run, which other processes do not add to.
fn cpu_time() -> Duration {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    let nanoseconds = statistics.split(' ').next().and_then(|it| it.parse().ok());
    Duration::from_nanos(nanoseconds.expect("a number"))
}

#[test]
#[ignore = "a benchmark"]
fn time_per_unit_of_fuel() {
    for interface in INTERFACES {
        let (mut subject, mut slowest) = (subject(interface, KEYS, 100_000_000), 0.0_f64);
        for (number, case) in cases_of(interface).iter().enumerate() {
            let runs = (0..3).map(|_| {
                let before = cpu_time();
                let fuel = subject.exhaust(number, case);
                (cpu_time() - before).as_nanos() as f64 / fuel as f64
            });
            let per_unit = runs.fold(f64::MAX, f64::min);
            println!("{interface:?} {:22} {:22} {per_unit:6.2} ns", case.call.import, case.about);
            slowest = slowest.max(per_unit);
        }
        println!("{interface:?}: at most {slowest:.2} ns per unit\n");
    }
}
