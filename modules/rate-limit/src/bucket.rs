//! A token bucket. Its row holds only the time at which it will be full, so it never needs to be
//! refilled, and a full bucket needs no row.
//!
//! That time is valid only for the rate at which it was written, so a second row stores that rate
//! and the time of the write. The row is separate because version 0.1 rejects a longer first row.

use common::{pack, stored};
use instar_sdk::{Code, Rejection, store, timer};
use serde::Serialize;

const NANOS_PER_MILLI: u128 = 1_000_000;
/// How long the row of a full bucket may remain. Deleting it takes a log entry.
const CLEANUP_MS: u64 = 60_000;
/// The byte that precedes a bucket's key in that of its second row.
const LAST_WRITE: u8 = b'l';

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

    fn capacity_ns(self) -> u128 {
        self.interval_ns * u128::from(self.burst)
    }

    /// The time for as many tokens as took `time_ns` at the rate of `write`.
    fn rescaled_ns(self, time_ns: u128, write: &LastWrite) -> u128 {
        let (tokens, rest_ns) = (time_ns / write.interval_ns, time_ns % write.interval_ns);
        tokens * self.interval_ns + rest_ns.saturating_mul(self.interval_ns) / write.interval_ns
    }

    /// The time until a stored bucket is full. It is unknown when a limit has changed, so the bucket
    /// has refilled at the faster of the two rates since its last write.
    fn missing_ns(self, row: &[u8], full_at_ns: u128, now_ns: u128) -> Result<u128, Rejection> {
        let stored_ns = full_at_ns.saturating_sub(now_ns);
        let Some(write) = LastWrite::read(row, full_at_ns)? else {
            // More than a whole bucket can be missing only under another limit.
            return Ok(if stored_ns > self.capacity_ns() { 0 } else { stored_ns });
        };
        let at_write_ns = self.rescaled_ns(full_at_ns.saturating_sub(write.time_ns), &write);
        let refilled_at_ns = write.time_ns + at_write_ns.min(self.capacity_ns());
        Ok(refilled_at_ns.saturating_sub(now_ns).min(self.rescaled_ns(stored_ns, &write)))
    }
}

/// A bucket's second row.
struct LastWrite {
    time_ns: u128,
    interval_ns: u128,
}

impl LastWrite {
    fn key(row: &[u8]) -> Vec<u8> {
        [&[LAST_WRITE], row].concat()
    }

    /// `None` if version 0.1 wrote the bucket last.
    fn read(row: &[u8], full_at_ns: u128) -> Result<Option<LastWrite>, Rejection> {
        Ok(match stored(&Self::key(row))? {
            Some([written_for, time_ms, high, low]) if written_for == full_at_ns as u64 => {
                let time_ns = u128::from(time_ms) * NANOS_PER_MILLI;
                let interval_ns = ((u128::from(high) << 64) | u128::from(low)).max(1);
                Some(LastWrite { time_ns, interval_ns })
            }
            _ => None,
        })
    }

    fn write(&self, row: &[u8], full_at_ns: u128) -> Result<(), Rejection> {
        let time_ms = self.time_ns / NANOS_PER_MILLI;
        let numbers = [full_at_ns, time_ms, self.interval_ns >> 64, self.interval_ns];
        Ok(store::put(Self::key(row), pack(numbers.map(|number| number as u64)))?)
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
        let missing_ns = full_at_ns(&row)?.map(|full| limit.missing_ns(&row, full, now_ns));
        Ok(Bucket { row, limit, now_ns, missing_ns: missing_ns.transpose()? })
    }

    /// The time until it would be full after `cost` tokens were taken.
    fn missing_after_ns(&self, cost: u32) -> u128 {
        self.missing_ns.unwrap_or(0) + self.limit.interval_ns * u128::from(cost)
    }

    pub fn decide(&self, cost: u32) -> Decision {
        let excess_ns = self.missing_after_ns(cost).saturating_sub(self.limit.capacity_ns());
        let taken = if excess_ns == 0 { cost } else { 0 };
        let left_ns = self.limit.capacity_ns().saturating_sub(self.missing_after_ns(taken));
        Decision {
            allowed: excess_ns == 0,
            remaining: (left_ns / self.limit.interval_ns) as u64,
            retry_after_ms: millis(excess_ns),
        }
    }

    /// Takes the tokens, or all that are left.
    pub fn take(self, cost: u32) -> Result<(), Rejection> {
        let full_at_ns = self.now_ns + self.missing_after_ns(cost).min(self.limit.capacity_ns());
        store::put(&self.row, full_at_ns.to_be_bytes())?;
        let write = LastWrite { time_ns: self.now_ns, interval_ns: self.limit.interval_ns };
        write.write(&self.row, full_at_ns)?;
        if self.missing_ns.is_none() {
            timer::after(&self.row, CLEANUP_MS, [])?;
        }
        Ok(())
    }
}

/// Deletes the row of a bucket that is full, or else checks again later.
pub fn clean_up(row: &[u8], now_ms: u64) -> Result<(), Rejection> {
    match full_at_ns(row)?.map_or(0, millis).saturating_sub(now_ms) {
        0 => {
            store::delete(row)?;
            store::delete(LastWrite::key(row))?;
        }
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
