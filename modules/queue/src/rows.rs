//! The rows of a queue.
//!
//! ```text
//! s                       `Shared`, for all queues
//! l QUEUE 0               the queue's length
//! j QUEUE 0 ID            a job's state
//! b QUEUE 0 ID            its body, which is written once
//! o QUEUE 0 TIME ID       its place in the order of delivery: the time at which it is available
//! ```
//!
//! Taking a job moves it, in that order, to the time at which its visibility timeout ends. It thus
//! becomes available again without a timer, and no call has to skip unavailable jobs.

use common::{pack, stored, unpack};
use instar_sdk::{Code, Rejection, context, kv, store, timer};

const SHARED: &[u8] = b"s";
const LENGTH: u8 = b'l';
/// The timer that lasts until all jobs are available. It does nothing, but a cluster records the time
/// only while a timer waits, and would otherwise forget in a restart how long jobs have waited.
const CLOCK_TIMER: &[u8] = b"clock";
/// Its due time is a multiple of this, so that few calls move it.
const CLOCK_STEP_MS: u64 = 10_000;
/// More tokens than a cluster issues in a millisecond. JavaScript reads them exactly until 2255.
const TOKENS_PER_MS: u64 = 1_000;

#[derive(Clone, Copy)]
struct Shared {
    /// The highest ID or token. Version 0.1 issues both from this number, and drops the others.
    serial: u64,
    id: u64,
    clock_due_ms: u64,
}

impl Shared {
    fn read() -> Result<Shared, Rejection> {
        let row = store::get(SHARED).unwrap_or_else(|| pack([0]));
        let ([serial], rest) = unpack(&row)?;
        let [id, clock_due_ms] = if rest.is_empty() { [serial, 0] } else { unpack(rest)?.0 };
        Ok(Shared { serial, id, clock_due_ms })
    }

    fn write(self) -> Result<(), Rejection> {
        Ok(store::put(SHARED, pack([self.serial, self.id, self.clock_due_ms]))?)
    }
}

pub fn next_id() -> Result<u64, Rejection> {
    let shared = Shared::read()?;
    let id = shared.id + 1;
    Shared { serial: shared.serial.max(id), id, ..shared }.write()?;
    Ok(id)
}

/// Returns a fencing token higher than all earlier ones. Tokens follow the wall clock, because a
/// restore resets the stored counter to below tokens that workers may still hold.
pub fn next_token() -> Result<u64, Rejection> {
    let shared = Shared::read()?;
    let serial = (shared.serial + 1).max(context::wall_time_ms().saturating_mul(TOKENS_PER_MS));
    Shared { serial, ..shared }.write()?;
    Ok(serial)
}

fn keep_time(now_ms: u64, until_ms: u64) -> Result<(), Rejection> {
    let shared = Shared::read()?;
    if until_ms <= shared.clock_due_ms {
        return Ok(());
    }
    let clock_due_ms = until_ms.checked_next_multiple_of(CLOCK_STEP_MS).unwrap_or(until_ms);
    timer::after(CLOCK_TIMER, clock_due_ms - now_ms, [])?;
    Shared { clock_due_ms, ..shared }.write()
}

/// The names and lengths of the first `count` queues after the one named `after`.
pub fn queues(after: &[u8], count: u32) -> Result<Vec<(String, u64)>, Rejection> {
    // A zero byte ends a name, so a one skips that queue's row and no other.
    let start = if after.is_empty() { vec![LENGTH] } else { [&[LENGTH], after, &[1]].concat() };
    let queue = |(key, row): &(Vec<u8>, Vec<u8>)| {
        let ([length], _) = unpack(row)?;
        Ok((String::from_utf8_lossy(&key[1..key.len() - 1]).into_owned(), length))
    };
    store::scan(start, kv::behind(&[LENGTH]), count).iter().map(queue).collect()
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
        Ok(stored(&self.key(LENGTH, []))?.map_or(0, |[length]| length))
    }

    fn set_length(self, length: u64) -> Result<(), Rejection> {
        match length {
            0 => Ok(store::delete(self.key(LENGTH, []))?),
            _ => Ok(store::put(self.key(LENGTH, []), pack([length]))?),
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
        if wait_ms > 0 {
            keep_time(now_ms, now_ms + wait_ms)?;
        }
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
