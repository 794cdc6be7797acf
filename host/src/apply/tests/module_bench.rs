//! Benchmarks of modules: `cargo test --release -p host module_bench -- --ignored --nocapture
//! --test-threads 1`.

use std::time::{Duration, Instant};

use instar_config::Environment;
use instar_config::limits::{MODULE_DEFAULT_FUEL, MODULE_EVENTS, MODULE_FUEL};

use super::fake_log::Log;
use super::{Replica, machines};
use crate::runtime::Export;

/// The longest that a module of version 1 may block applying, however it spends its fuel.
const STALL: Duration = Duration::from_millis(50);
/// The same for version 2, with the default budgets.
const STALL_V2: Duration = Duration::from_secs(8);

/// The procedures of `tests/modules/hostile` that run until their fuel is gone.
const COSTLY: [&str; 23] = [
    "count",
    "divide",
    "root",
    "fill",
    "chase",
    "scatter",
    "branch",
    "grow",
    "get-key",
    "get-no-key",
    "get-foreign",
    "range-keys",
    "get-row",
    "get-no-row",
    "scan-rows",
    "scan-row",
    "own-rows",
    "own-keys",
    "put-key",
    "put-row",
    "long-key",
    "long-lines",
    "lines",
];

#[test]
#[ignore = "a measurement"]
fn longest_apply_stalls() {
    measure_stalls(::modules::HOSTILE, MODULE_FUEL, STALL);
}

#[test]
#[ignore = "a measurement"]
fn longest_apply_stalls_of_version_2() {
    measure_stalls(::modules::HOSTILE_V2, MODULE_DEFAULT_FUEL, STALL_V2);
}

/// Times each way in which a hostile module can spend its `fuel`.
fn measure_stalls(component: &[u8], fuel: u64, allowed: Duration) {
    let cache = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    log.settle(None, Environment::NEWEST);
    // These keys exceed what `react` may be shown at once, so they precede the module.
    for number in 0..1_000 {
        log.put(&format!("/hostile/key/{number:08}"), &"v".repeat(4_000));
    }
    let digest = log.put_module(component, "hostile");
    log.activate_module("hostile", digest, "/hostile/");
    let rows = log.call("hostile", "prepare-rows", "");
    replica.apply_to(&log, rows);
    assert_eq!(replica.rejection(rows), None);
    println!("{:12} {:>8} {:>8} {:>8}", "", "least ms", "most ms", "ns/unit");
    let mut longest = Duration::ZERO;
    for how in COSTLY {
        let times: Vec<Duration> = (0..5)
            .map(|_| {
                log.call("hostile", how, "");
                let started = Instant::now();
                replica.apply_to(&log, log.last_index());
                started.elapsed()
            })
            .collect();
        let (least, most) = (times.iter().min().expect("some"), times.iter().max().expect("some"));
        let ms = |time: &Duration| time.as_secs_f64() * 1e3;
        let per_unit = least.as_nanos() as f64 / fuel as f64;
        println!("{how:12} {:8.1} {:8.1} {per_unit:8.3}", ms(least), ms(most));
        longest = longest.max(*least);
    }
    let shown = time_max_events(&mut replica, &mut log);
    println!("{MODULE_EVENTS} keys deleted at once, and shown: {shown:?}");
    assert!(shown < STALL, "what a module is shown stalls apply for {shown:?}");
    let usage = replica.machines.telemetry().usage();
    let calls = usage.iter().find(|(_, export, _)| *export == Export::Call).expect("calls");
    println!("{:?}", calls.2);
    println!("longest stall: {longest:?}");
    assert!(longest < allowed, "a module stalls apply for {longest:?}");
}

/// The time for an entry that gives a module the maximum number of events.
fn time_max_events(replica: &mut Replica, log: &mut Log) -> Duration {
    for number in 0..MODULE_EVENTS {
        log.put(&format!("/hostile/many/{number:06}"), "value");
    }
    replica.apply_to(log, log.last_index());
    log.delete("/hostile/many/", "/hostile/many0");
    let started = Instant::now();
    replica.apply_to(log, log.last_index());
    let took = started.elapsed();
    let keys = replica.keys();
    assert!(!keys.keys().any(|key| key.starts_with(b"/hostile/many/")), "they are rejected");
    took
}

#[test]
#[ignore = "a measurement"]
fn module_overhead_per_put() {
    let cache = tempfile::tempdir().expect("a directory");
    let machines = machines(cache.path());
    println!("microseconds a put, in batches of 100, under the modules' prefix and elsewhere");
    for count in [0, 1, 5] {
        let mut replica = Replica::new(1, machines.clone());
        let mut log = Log::new();
        for number in 0..count {
            let (name, component) = ::modules::bystander(number);
            let digest = log.put_module(&component, &name);
            log.activate_module(&name, digest, "/seen/");
        }
        replica.apply_to(&log, log.last_index());
        let mut puts = |prefix: &str| {
            for number in 0..4_000 {
                log.put(&format!("{prefix}{:06}", number % 1_000), "value");
            }
            let started = Instant::now();
            while replica.applied_index() < log.last_index() {
                let index = replica.applied_index() + 100;
                replica.apply_to(&log, index.min(log.last_index()));
            }
            started.elapsed().as_secs_f64() * 1e6 / 4_000.0
        };
        puts("/elsewhere/");
        let (under, elsewhere) = (puts("/seen/"), puts("/elsewhere/"));
        println!("{count} modules: {under:8.2} {elsewhere:8.2}");
    }
}
