//! A token bucket. Its row holds only the time at which it will be full, so it never needs to be
//! refilled, and a full bucket needs no row.

use instar_sdk::{Code, Rejection, store, timer};
use serde::Serialize;

const NANOS_PER_MILLI: u128 = 1_000_000;
/// How long the row of a full bucket may remain. Deleting it takes a log entry.
const CLEANUP_MS: u64 = 60_000;

#[derive(Clone, Copy)]
pub struct Limit {
    /// The time in which one token is added.
    interval_ns: u128,
    pub burst: u32,
}

impl Limit {
    pub fn new(rate: u32, per_ms: u64, burst: u32) -> Result<Limit, &'static str> {
        if rate == 0 || per_ms == 0 || burst == 0 {
            return Err("`rate`, `per` and `burst` must be more than 0");
        }
        let interval_ns = (u128::from(per_ms) * NANOS_PER_MILLI / u128::from(rate)).max(1);
        Ok(Limit { interval_ns, burst })
    }
}

#[derive(Serialize)]
pub struct Decision {
    pub allowed: bool,
    remaining: u64,
    pub retry_after_ms: u64,
}

pub struct Bucket {
    row: Vec<u8>,
    limit: Limit,
    now_ns: u128,
    /// The time until it is full. `None` if it has no row.
    missing_ns: Option<u128>,
}

impl Bucket {
    pub fn read(row: Vec<u8>, limit: Limit, now_ms: u64) -> Result<Bucket, Rejection> {
        let now_ns = u128::from(now_ms) * NANOS_PER_MILLI;
        let missing_ns = full_at_ns(&row)?.map(|full| full.saturating_sub(now_ns));
        Ok(Bucket { row, limit, now_ns, missing_ns })
    }

    fn capacity_ns(&self) -> u128 {
        self.limit.interval_ns * u128::from(self.limit.burst)
    }

    /// The time until it would be full after `cost` tokens were taken.
    fn missing_after_ns(&self, cost: u32) -> u128 {
        self.missing_ns.unwrap_or(0) + self.limit.interval_ns * u128::from(cost)
    }

    pub fn decide(&self, cost: u32) -> Decision {
        let excess_ns = self.missing_after_ns(cost).saturating_sub(self.capacity_ns());
        let taken = if excess_ns == 0 { cost } else { 0 };
        let left_ns = self.capacity_ns().saturating_sub(self.missing_after_ns(taken));
        Decision {
            allowed: excess_ns == 0,
            remaining: (left_ns / self.limit.interval_ns) as u64,
            retry_after_ms: millis(excess_ns),
        }
    }

    /// Takes the tokens, or all that are left.
    pub fn take(self, cost: u32) -> Result<(), Rejection> {
        let missing_ns = self.missing_after_ns(cost).min(self.capacity_ns());
        store::put(&self.row, (self.now_ns + missing_ns).to_be_bytes())?;
        if self.missing_ns.is_none() {
            timer::after(&self.row, CLEANUP_MS, [])?;
        }
        Ok(())
    }
}

/// Deletes the row of a bucket that is full, or else checks again later.
pub fn clean_up(row: &[u8], now_ms: u64) -> Result<(), Rejection> {
    match full_at_ns(row)?.map_or(0, millis).saturating_sub(now_ms) {
        0 => store::delete(row)?,
        missing_ms => timer::after(row, missing_ms.max(CLEANUP_MS), [])?,
    }
    Ok(())
}

fn full_at_ns(row: &[u8]) -> Result<Option<u128>, Rejection> {
    let invalid = |_| Rejection::new(Code::Internal, "a stored bucket has an unknown format");
    store::get(row).map(|it| it.try_into().map(u128::from_be_bytes).map_err(invalid)).transpose()
}

fn millis(nanos: u128) -> u64 {
    nanos.div_ceil(NANOS_PER_MILLI).try_into().unwrap_or(u64::MAX)
}
