//! Polling: waits for a condition, with a timeout.
//!
//! `until` and `eventually` cover most cases. A loop that must also fail early, for example when a
//! process exits, calls `Wait::pause` after each attempt.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

/// Only detects a hang. A test that checks a time limit sets it with `Wait::at_most`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// A pause is this fraction of the time waited so far, so that a short wait ends promptly and a
/// long one leaves the CPUs to the servers.
const PAUSE_DIVISOR: u32 = 20;

/// A wait in progress. Its time counts from its creation.
#[derive(Debug)]
pub struct Wait {
    what: String,
    started: Instant,
    timeout: Duration,
    interval: Option<Duration>,
}

impl Wait {
    /// `what` completes the sentence "timed out waiting until ...".
    pub fn new(what: &str) -> Self {
        Self {
            what: what.to_owned(),
            started: Instant::now(),
            timeout: DEFAULT_TIMEOUT,
            interval: None,
        }
    }

    #[must_use]
    pub fn at_most(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets a fixed pause, for attempts that are expensive.
    #[must_use]
    pub fn every(self, interval: Duration) -> Self {
        Self { interval: Some(interval), ..self }
    }

    /// Pauses before the next attempt. After the timeout it fails instead, and reports `seen`: the
    /// value or error of the last attempt.
    pub async fn pause(&self, seen: &str) -> Result<()> {
        tokio::time::sleep(self.next_pause(seen)?).await;
        Ok(())
    }

    /// The length of that pause, for a caller that blocks.
    pub fn next_pause(&self, seen: &str) -> Result<Duration> {
        let (what, waited) = (&self.what, self.started.elapsed());
        ensure!(waited < self.timeout, "timed out after {waited:.1?} waiting until {what}: {seen}");
        let growing = (waited / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX);
        Ok(self.interval.unwrap_or(growing))
    }

    /// Repeats `condition` until it returns true. An error ends the wait.
    pub async fn until(self, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
        while !condition().await? {
            self.pause("the condition is false").await?;
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds.
    pub async fn eventually<T>(self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => self.pause(&format!("{error:#}")).await?,
            }
        }
    }
}

/// `Wait::until` with the default timeout.
pub fn until(
    what: &str,
    condition: impl AsyncFnMut() -> Result<bool>,
) -> impl Future<Output = Result<()>> {
    Wait::new(what).until(condition)
}

/// `Wait::eventually` with the default timeout.
pub fn eventually<T>(
    what: &str,
    attempt: impl AsyncFnMut() -> Result<T>,
) -> impl Future<Output = Result<T>> {
    Wait::new(what).eventually(attempt)
}
