//! `check perf`: puts at a fixed rate for a minute, then checks throughput and latency.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;

use super::workload::{
    Report, Workload, clean_up, defragment, finish_bar, must_be_empty, put_all, random_key,
    workload,
};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::support::interrupts::interrupted;
use crate::failure::{self, Failure};
use crate::output::line;
use crate::settings::Settings;

const PERF_SECONDS: u64 = 60;
const PERF_KEY_BYTES: usize = 256;
const PERF_VALUE_BYTES: usize = 1024;
/// The fraction of the target write rate that a cluster must reach.
const THROUGHPUT_MIN: f64 = 0.9;
const SLOWEST_SECONDS_MAX: f64 = 0.5;
const DEVIATION_SECONDS_MAX: f64 = 0.1;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let Workload { clients, perf_rate, .. } = workload(&invocation)?;
    let prefix = invocation.text("prefix");
    let settings = Settings::read(&mut invocation)?;
    let client = Client::connect_without_deadline(&settings).await?;
    must_be_empty(&client, &prefix, "'").await?;
    let bar = ProgressBar::new(PERF_SECONDS);
    let started = Instant::now();
    let issued = Cell::new(0u32);
    let total = u64::from(perf_rate) * PERF_SECONDS;
    let key_prefix = prefix.clone();
    let next = Rc::new(move || {
        let at = issued.replace(issued.get() + 1);
        let key = random_key(&key_prefix, PERF_KEY_BYTES);
        let due = Duration::from_secs(1) * at / perf_rate;
        (u64::from(at) < total).then(|| (Some(started + due), key))
    });
    let shown = bar.clone();
    let done = Rc::new(move || shown.set_position(started.elapsed().as_secs()));
    let report = tokio::select! {
        report = put_all(&settings, clients, next, PERF_VALUE_BYTES, done) => report?,
        signal = interrupted() => {
            signal?;
            clean_up(&settings, &prefix, false).await?;
            return Err(Failure::silent(failure::ERROR));
        }
    };
    let took = started.elapsed().as_secs_f64();
    finish_bar(&bar);
    clean_up(&settings, &prefix, invocation.flag("auto-compact")).await?;
    if invocation.flag("auto-defrag") {
        defragment(&settings).await?;
    }
    let (passed, verdict) = evaluate(&report, took, f64::from(perf_rate));
    verdict.iter().try_for_each(line)?;
    if passed { Ok(()) } else { Err(Failure::silent(failure::ERROR)) }
}

/// Returns whether the cluster passed, and the output lines.
fn evaluate(report: &Report, took: f64, rate: f64) -> (bool, Vec<String>) {
    let mut verdict = report.error_lines();
    let mut passed = verdict.is_empty();
    let throughput = report.seconds.borrow().len() as f64 / took;
    let mut record = |good: bool, pass: String, fail: String| {
        passed &= good;
        verdict.push(if good { pass } else { fail });
    };
    let writes = throughput as u64 + 1;
    record(
        throughput / rate > THROUGHPUT_MIN,
        format!("PASS: Throughput is {writes} writes/s"),
        format!("FAIL: Throughput too low: {writes} writes/s"),
    );
    let slowest = report.slowest();
    record(
        slowest <= SLOWEST_SECONDS_MAX,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    let deviation = report.deviation();
    record(
        deviation <= DEVIATION_SECONDS_MAX,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    verdict.push(if passed { "PASS" } else { "FAIL" }.to_owned());
    (passed, verdict)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// A report with each of these latencies repeated `times` times.
    fn report(seconds: &[f64], times: usize) -> Report {
        Report { seconds: RefCell::new(seconds.repeat(times)), ..Report::default() }
    }

    /// The wording must match etcdctl's.
    #[test]
    fn verdict_depends_on_throughput_and_latency() {
        let quick = evaluate(&report(&[0.001, 0.003], 4_500), 60.0, 150.0);
        let lines = [
            "PASS: Throughput is 151 writes/s",
            "PASS: Slowest request took 0.003000s",
            "PASS: Stddev is 0.001000s",
            "PASS",
        ];
        assert_eq!(quick, (true, lines.map(str::to_owned).to_vec()));
        let slow = report(&[0.1, 0.7], 2_000);
        slow.errors.borrow_mut().insert("etcdserver: request timed out".to_owned(), 3);
        let lines = [
            "FAIL: too many errors",
            "FAIL: ERROR(etcdserver: request timed out) -> 3",
            "FAIL: Throughput too low: 67 writes/s",
            "Slowest request took too long: 0.700000s",
            "Stddev too high: 0.300000s",
            "FAIL",
        ];
        assert_eq!(evaluate(&slow, 60.0, 150.0), (false, lines.map(str::to_owned).to_vec()));
        // One slow put fails the check.
        let hiccup = report(&[0.001], 8_999);
        hiccup.seconds.borrow_mut().push(0.6);
        let (passed, lines) = evaluate(&hiccup, 60.0, 150.0);
        assert!(!passed && lines[1].starts_with("Slowest request took too long"), "{lines:?}");
    }
}
