//! The calls that change many jobs. Each call is one log entry, so its number of jobs is limited.

use common::config::Millis;
use instar_sdk::{Code, Rejection};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::rows::{Job, Rows};
use crate::{Counted, DEAD_SUFFIX, checked_count, held, open, room};

/// Jobs in one call. Moving one writes six rows, and a call may write 10,000.
const JOBS: u32 = 1_000;
/// `redrive` ends once it has copied bodies of this size.
const MOVED_BYTES: usize = 2 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewJob {
    body: Box<RawValue>,
    delay: Option<Millis>,
}

/// Other fields are ignored, so that a worker can pass the jobs as `take` returned them.
#[derive(Deserialize)]
pub struct Receipt {
    id: u64,
    token: u64,
}

#[derive(Default, Serialize)]
pub struct Acked {
    acked: u32,
    /// The IDs for which a single `ack` would fail with `ABORTED`.
    stale: Vec<u64>,
    /// The same for `NOT_FOUND`.
    missing: Vec<u64>,
}

#[derive(Serialize)]
pub struct Purged {
    purged: usize,
    remaining: u64,
}

#[derive(Serialize)]
pub struct Moved {
    moved: usize,
    remaining: u64,
}

fn check_length<T>(jobs: &[T]) -> Result<(), Rejection> {
    if jobs.len() <= JOBS as usize {
        Ok(())
    } else {
        Err(Rejection::invalid_argument(format!("`jobs` may have at most {JOBS} entries")))
    }
}

/// Adds all jobs or none. `delay` applies to those without their own.
pub fn push(
    rows: Rows<'_>,
    jobs: &[NewJob],
    delay: Option<Millis>,
    now_ms: u64,
) -> Result<Vec<u64>, Rejection> {
    check_length(jobs)?;
    let push = |(at, job): (usize, &NewJob)| {
        let pushed = crate::push(rows, &job.body, job.delay.or(delay), now_ms);
        pushed.map_err(|why| Rejection::new(why.code, format!("jobs[{at}]: {why}")))
    };
    jobs.iter().enumerate().map(push).collect()
}

/// What an acknowledgement does about a job that the worker no longer holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    /// Rejecting the call would have the others, which are done, delivered again.
    Skip,
    Reject,
}

pub fn ack(rows: Rows<'_>, jobs: &[Receipt], stale: Stale) -> Result<Acked, Rejection> {
    check_length(jobs)?;
    let mut result = Acked::default();
    for Receipt { id, token } in jobs {
        match held(rows.0, *id, *token) {
            Ok(job) => {
                rows.remove(job)?;
                result.acked += 1;
            }
            Err(rejection) if stale == Stale::Reject => return Err(rejection),
            Err(Rejection { code: Code::Aborted, .. }) => result.stale.push(*id),
            Err(Rejection { code: Code::NotFound, .. }) => result.missing.push(*id),
            Err(other) => return Err(other),
        }
    }
    Ok(result)
}

/// Deletes jobs in the order of delivery, including delayed and taken ones.
pub fn purge(request: &Counted) -> Result<Purged, Rejection> {
    let rows = open(&request.queue)?;
    let jobs = rows.first(u64::MAX, checked_count(request.count, JOBS, JOBS)?)?;
    jobs.iter().try_for_each(|job| rows.remove(*job))?;
    Ok(Purged { purged: jobs.len(), remaining: rows.length()? })
}

/// Moves available jobs from a queue's dead-letter queue back to it, as if they were new.
pub fn redrive(request: &Counted, now_ms: u64) -> Result<Moved, Rejection> {
    let (rows, count) = (open(&request.queue)?, checked_count(request.count, JOBS, JOBS)?);
    if let Some(name) = rows.0.strip_suffix(DEAD_SUFFIX) {
        let message = format!("`queue` names the queue to move the jobs to: pass {name:?}");
        return Err(Rejection::invalid_argument(message));
    }
    let name = format!("{}{DEAD_SUFFIX}", rows.0);
    let dead = Rows(&name);
    let jobs = dead.first(now_ms + 1, count)?;
    let room = if jobs.is_empty() { 0 } else { room(rows)?.min(count.into()) };
    let (mut moved, mut bytes) = (0, 0);
    for job in jobs.into_iter().take(room as usize) {
        let body = dead.body(job)?;
        dead.remove(job)?;
        rows.insert(Job::new(job.id), &body, now_ms, 0)?;
        (moved, bytes) = (moved + 1, bytes + body.len());
        if bytes >= MOVED_BYTES {
            break;
        }
    }
    Ok(Moved { moved, remaining: dead.length()? })
}
