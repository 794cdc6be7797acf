//! Adds up the reports of many seeds, for a progress line and a summary.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use instar_env::RarePath;

use super::child::{Job, Report};

/// How often progress is printed if the line cannot be overwritten.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

pub struct Totals {
    began: Instant,
    printed: Instant,
    seeds: u64,
    failed: Vec<u64>,
    simulated: Duration,
    longest_recovery: Duration,
    peak_heap_bytes: usize,
    /// How many seeds reached each.
    rare_paths: BTreeMap<String, u64>,
    counts: BTreeMap<String, u64>,
}

impl Default for Totals {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            printed: Instant::now(),
            seeds: 0,
            failed: Vec::new(),
            simulated: Duration::ZERO,
            longest_recovery: Duration::ZERO,
            peak_heap_bytes: 0,
            rare_paths: RarePath::ALL.iter().map(|path| (format!("{path:?}"), 0)).collect(),
            counts: BTreeMap::new(),
        }
    }
}

impl Totals {
    pub fn add(&mut self, job: &Job, report: Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.longest_recovery = self.longest_recovery.max(report.recovery);
        self.peak_heap_bytes = self.peak_heap_bytes.max(report.peak_heap_bytes);
        report
            .rare_paths
            .into_iter()
            .for_each(|path| *self.rare_paths.entry(path).or_default() += 1);
        report.counts.into_iter().for_each(|(what, n)| *self.counts.entry(what).or_default() += n);
        if let Some(violation) = report.violation {
            clear_progress();
            println!("FAILED `cargo xtask sim {}`: {violation}", job.options());
            self.failed.push(job.seed);
        }
        if stderr().is_terminal() {
            clear_progress();
            eprint!("{}", self.progress());
        } else if self.printed.elapsed() >= LOG_INTERVAL {
            eprintln!("{}", self.progress());
            self.printed = Instant::now();
        }
    }

    fn progress(&self) -> String {
        format!(
            "{} seeds in {} s, {:.2} cluster-hours, {} failed",
            self.seeds,
            self.began.elapsed().as_secs(),
            self.simulated.as_secs_f64() / 3_600.0,
            self.failed.len()
        )
    }

    /// Prints the summary. Fails if any seed did.
    pub fn finish(self) -> Result<()> {
        clear_progress();
        println!();
        self.counts.iter().for_each(|(what, count)| println!("{count:>10}  {what}"));
        println!("\n     seeds  rare path");
        self.rare_paths.iter().for_each(|(path, seeds)| println!("{seeds:>10}  {path}"));
        let unreached = self.rare_paths.iter().filter(|(_, seeds)| **seeds == 0);
        match unreached.map(|(path, _)| path.as_str()).collect::<Vec<_>>().join(", ") {
            list if list.is_empty() => println!("\nevery rare path was reached"),
            list => println!("\nnot reached: {list}"),
        }
        println!("longest recovery after the last fault: {:.1?}", self.longest_recovery);
        println!("largest heap of a member: {} MiB", self.peak_heap_bytes >> 20);
        println!("{}", self.progress());
        ensure!(self.failed.is_empty(), "these seeds failed: {:?}", self.failed);
        Ok(())
    }
}

fn clear_progress() {
    if stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
}
