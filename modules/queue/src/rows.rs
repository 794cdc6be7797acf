//! The rows of a queue.
//!
//! ```text
//! s                       the last ID or token that was issued, for all queues
//! l QUEUE 0               the queue's length
//! j QUEUE 0 ID            a job's state
//! b QUEUE 0 ID            its body, which is written once
//! o QUEUE 0 TIME ID       its place in the order of delivery: the time at which it is available
//! ```
//!
//! A job that is taken moves to the end of its timeout in that order. It therefore returns without
//! a timer, and no call reads past jobs that are not available.

use common::{pack, stored, unpack};
use instar_sdk::{Code, Rejection, context, store};

const SERIAL: &[u8] = b"s";

/// Returns a number that is higher than all earlier ones.
pub fn next_serial() -> Result<u64, Rejection> {
    let [last] = stored(SERIAL)?.unwrap_or([0]);
    store::put(SERIAL, pack([last + 1]))?;
    Ok(last + 1)
}

#[derive(Clone, Copy, Default)]
pub struct Job {
    pub id: u64,
    /// In replicated time.
    pub available_ms: u64,
    /// The same on the wall clock, for display. A query's replicated time is that of the last
    /// entry, which may be old.
    pub available_wall_ms: u64,
    pub attempts: u64,
    /// 0 if no worker has the job.
    pub token: u64,
}

impl Job {
    pub fn new(id: u64) -> Job {
        Job { id, ..Job::default() }
    }
}

/// The queue of this name, which has no NUL byte.
#[derive(Clone, Copy)]
pub struct Rows<'a>(pub &'a str);

impl Rows<'_> {
    fn key<const N: usize>(self, kind: u8, numbers: [u64; N]) -> Vec<u8> {
        [&[kind], self.0.as_bytes(), &[0], &pack(numbers)].concat()
    }

    pub fn length(self) -> Result<u64, Rejection> {
        Ok(stored(&self.key(b'l', []))?.map_or(0, |[length]| length))
    }

    fn set_length(self, length: u64) -> Result<(), Rejection> {
        match length {
            0 => Ok(store::delete(self.key(b'l', []))?),
            _ => Ok(store::put(self.key(b'l', []), pack([length]))?),
        }
    }

    pub fn job(self, id: u64) -> Result<Option<Job>, Rejection> {
        let job = |[available_ms, available_wall_ms, attempts, token]: [u64; 4]| Job {
            id,
            available_ms,
            available_wall_ms,
            attempts,
            token,
        };
        Ok(stored(&self.key(b'j', [id]))?.map(job))
    }

    pub fn body(self, job: Job) -> Result<Vec<u8>, Rejection> {
        store::get(self.key(b'b', [job.id])).ok_or_else(incomplete)
    }

    /// The prefix of the rows that hold the order of delivery.
    pub fn order_prefix(self) -> Vec<u8> {
        self.key(b'o', [])
    }

    /// The first `count` jobs that are available before `before_ms`.
    pub fn first(self, before_ms: u64, count: u32) -> Result<Vec<Job>, Rejection> {
        let start = self.order_prefix();
        let job = |(key, _): &(Vec<u8>, Vec<u8>)| {
            let ([_, id], _) = unpack(&key[start.len()..])?;
            self.job(id)?.ok_or_else(incomplete)
        };
        store::scan(&start, self.key(b'o', [before_ms]), count).iter().map(job).collect()
    }

    pub fn insert(self, job: Job, body: &[u8], now_ms: u64, wait_ms: u64) -> Result<(), Rejection> {
        self.set_length(self.length()? + 1)?;
        store::put(self.key(b'b', [job.id]), body)?;
        self.place(job, now_ms, wait_ms)
    }

    /// Saves a job's state, and makes it available after `wait_ms`.
    pub fn reschedule(self, job: Job, now_ms: u64, wait_ms: u64) -> Result<(), Rejection> {
        store::delete(self.key(b'o', [job.available_ms, job.id]))?;
        self.place(job, now_ms, wait_ms)
    }

    fn place(self, job: Job, now_ms: u64, wait_ms: u64) -> Result<(), Rejection> {
        let wall_ms = context::wall_time_ms().saturating_add(wait_ms);
        store::put(self.key(b'o', [now_ms + wait_ms, job.id]), [])?;
        let state = pack([now_ms + wait_ms, wall_ms, job.attempts, job.token]);
        Ok(store::put(self.key(b'j', [job.id]), state)?)
    }

    pub fn remove(self, job: Job) -> Result<(), Rejection> {
        store::delete(self.key(b'o', [job.available_ms, job.id]))?;
        store::delete(self.key(b'j', [job.id]))?;
        store::delete(self.key(b'b', [job.id]))?;
        self.set_length(self.length()?.saturating_sub(1))
    }
}

pub fn incomplete() -> Rejection {
    Rejection::new(Code::Internal, "a stored job is incomplete")
}
