//! Job queues with visibility timeouts, fencing tokens, delays and dead-letter queues.

mod bulk;
mod overview;
mod rows;

use std::num::{NonZeroU32, NonZeroU64};

use common::config::{Millis, parse, scalar};
use common::{PAGE_BYTES, argument, embed, respond, timestamp, unknown_procedure};
use instar_sdk::{
    Code, Config, ConfigError, Module, Moment, Page, Procedure, Rejection, Served, Wait, export,
    split_path,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use bulk::Stale;
use rows::{Job, Rows, incomplete, next_id, next_token};

const NAME_BYTES: usize = 200;
const BODY_BYTES: usize = 256 << 10;
/// Jobs in one response.
const JOBS_AT_ONCE: u32 = 100;
/// Jobs that one `take` looks at beyond its count, to replace those that it moves to the
/// dead-letter queue.
const DEAD_AT_ONCE: u32 = 100;
const DEAD_SUFFIX: &str = ".dead";

pub struct Queue;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    timeout: Millis,
    #[serde(deserialize_with = "scalar")]
    max_length: u64,
    #[serde(deserialize_with = "scalar")]
    max_attempts: Option<NonZeroU64>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { timeout: Millis(30_000), max_length: 1_000_000, max_attempts: None }
    }
}

static SETTINGS: Config<Settings> = Config::new();

/// The argument of a procedure.
trait Request: DeserializeOwned {
    fn queue(&mut self) -> &mut String;
}

/// Parses an argument. The queue is named there or in the procedure's path.
fn parsed<T: Request>(path: Option<&str>, json: &[u8]) -> Result<T, Rejection> {
    let mut request: T = argument(json)?;
    match (path, request.queue()) {
        (Some(path), queue) if queue.is_empty() => path.clone_into(queue),
        // A client may have permission for this path alone.
        (Some(path), queue) if queue != path => {
            return Err(Rejection::invalid_argument("`queue` differs from the name in the path"));
        }
        _ => {}
    }
    Ok(request)
}

/// Declares a [`Request`].
macro_rules! request {
    ($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)? }) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct $name {
            #[serde(default)]
            queue: String,
            $($(#[$attribute])* $field: $type),*
        }

        impl Request for $name {
            fn queue(&mut self) -> &mut String {
                &mut self.queue
            }
        }
    };
}

request!(Push {
    #[serde(default, deserialize_with = "present")]
    body: Option<Box<RawValue>>,
    delay: Option<Millis>,
    jobs: Option<Vec<bulk::NewJob>>,
});
request!(Take { count: Option<NonZeroU32>, timeout: Option<Millis>, wait: Option<Millis> });
request!(Ack { id: Option<u64>, token: Option<u64>, jobs: Option<Vec<bulk::Receipt>> });
request!(Extend { id: u64, token: u64, timeout: Option<Millis> });
request!(Release { id: u64, token: u64, delay: Option<Millis> });
request!(Length {});
request!(Counted { count: Option<NonZeroU32> });

/// The argument of `list`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {}

/// `null` is a body like any other.
fn present<'de, D: Deserializer<'de>>(parser: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(parser).map(Some)
}

#[derive(Default, Serialize)]
struct Jobs {
    jobs: Vec<Shown>,
}

#[derive(Serialize)]
struct Shown {
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    attempts: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    available_at: Option<String>,
    body: Box<RawValue>,
}

impl Shown {
    fn new(job: Job, body: &[u8]) -> Result<Shown, Rejection> {
        let body = embed(body).ok_or_else(incomplete)?;
        Ok(Shown { id: job.id, token: None, attempts: job.attempts, available_at: None, body })
    }
}

impl Module for Queue {
    const NAME: &'static str = "queue";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;
    const PROCEDURES: &'static [Procedure] = &[
        Procedure::call("push", "Adds jobs"),
        Procedure::call("take", "Returns available jobs, or waits for one"),
        Procedure::call("ack", "Deletes jobs that are done"),
        Procedure::call("ack-all", "Deletes jobs that are done, or none if one is stale"),
        Procedure::call("extend", "Starts a taken job's timeout again"),
        Procedure::call("release", "Returns a taken job to the queue"),
        Procedure::call("purge", "Deletes jobs"),
        Procedure::call("redrive", "Moves dead jobs back"),
        Procedure::query("length", "Counts the jobs"),
        Procedure::query("peek", "Shows the next jobs"),
        Procedure::query("list", "Lists the queues"),
    ];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let settings: Settings = parse(config)?;
        if settings.timeout.0 == 0 {
            return Err("timeout: it must be more than 0".into());
        }
        SETTINGS.set(settings);
        common::heap::prepare();
        Ok(())
    }

    fn call(procedure: &str, json: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        let ((name, path), now_ms) = (split_path(procedure), moment.time_ms);
        match name {
            "push" => return push_any(parsed(path, json)?, now_ms),
            "take" => return respond(&take(&parsed(path, json)?, now_ms)?),
            "purge" => return respond(&bulk::purge(&parsed(path, json)?)?),
            "redrive" => return respond(&bulk::redrive(&parsed(path, json)?, now_ms)?),
            "ack" | "ack-all" => match parsed(path, json)? {
                Ack { queue, id: Some(id), token: Some(token), jobs: None } => {
                    Rows(&queue).remove(held(&queue, id, token)?)?;
                }
                Ack { queue, id: None, token: None, jobs: Some(jobs) } => {
                    let stale = if name == "ack" { Stale::Skip } else { Stale::Reject };
                    return respond(&bulk::ack(open(&queue)?, &jobs, stale)?);
                }
                _ => return Err(Rejection::invalid_argument("pass `id` and `token`, or `jobs`")),
            },
            "extend" => {
                let Extend { queue, id, token, timeout } = parsed(path, json)?;
                Rows(&queue).reschedule(held(&queue, id, token)?, now_ms, timeout_ms(timeout)?)?;
            }
            "release" => {
                let Release { queue, id, token, delay } = parsed(path, json)?;
                let mut job = held(&queue, id, token)?;
                job.token = 0;
                Rows(&queue).reschedule(job, now_ms, delay.map_or(0, |delay| delay.0))?;
            }
            _ => return Err(unknown_procedure::<Self>(procedure)),
        }
        Ok(b"{}".to_vec())
    }

    fn query(
        procedure: &str,
        json: &[u8],
        cursor: &[u8],
        moment: Moment,
    ) -> Result<Page, Rejection> {
        let (name, path) = split_path(procedure);
        match name {
            "length" => {
                let Length { queue } = parsed(path, json)?;
                Page::json(&json!({"length": open(&queue)?.length()?}))
            }
            "peek" => Page::json(&peek(&parsed(path, json)?)?),
            // A client with permission for one path must not see the other queues.
            _ if path.is_some() => Err(unknown_procedure::<Self>(procedure)),
            "list" => {
                let List {} = argument(json)?;
                overview::list(cursor, moment.time_ms)
            }
            "instar.gauges" => overview::gauges(moment.time_ms),
            // The rest of a transaction must not be applied for a job that another worker holds.
            "instar.transactions" => Ok(Page::new(r#"{"instar.transactions":{"ack":"ack-all"}}"#)),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    /// The only timer has done its work by waiting.
    fn on_timer(_: &[u8], _: &[u8], _: Moment) -> Result<(), Rejection> {
        Ok(())
    }
}

export!(Queue);

fn open(queue: &str) -> Result<Rows<'_>, Rejection> {
    let name = queue.strip_suffix(DEAD_SUFFIX).unwrap_or(queue);
    if !(1..=NAME_BYTES).contains(&name.len()) || name.contains('\0') {
        let message = format!("`queue` must have 1 to {NAME_BYTES} bytes, and no NUL");
        return Err(Rejection::invalid_argument(message));
    }
    Ok(Rows(queue))
}

fn timeout_ms(timeout: Option<Millis>) -> Result<u64, Rejection> {
    match timeout.unwrap_or(SETTINGS.get().timeout) {
        Millis(0) => Err(Rejection::invalid_argument("`timeout` must be more than 0")),
        Millis(timeout_ms) => Ok(timeout_ms),
    }
}

fn checked_count(count: Option<NonZeroU32>, default: u32, limit: u32) -> Result<u32, Rejection> {
    match count.map_or(default, NonZeroU32::get) {
        count if count <= limit => Ok(count),
        _ => Err(Rejection::invalid_argument(format!("`count` must be at most {limit}"))),
    }
}

fn push_any(request: Push, now_ms: u64) -> Result<Vec<u8>, Rejection> {
    let rows = open(&request.queue)?;
    match (&request.body, &request.jobs) {
        (Some(body), None) => respond(&json!({"id": push(rows, body, request.delay, now_ms)?})),
        (None, Some(jobs)) => {
            respond(&json!({"ids": bulk::push(rows, jobs, request.delay, now_ms)?}))
        }
        _ => Err(Rejection::invalid_argument("pass either `body` or `jobs`")),
    }
}

fn push(
    rows: Rows<'_>,
    body: &RawValue,
    delay: Option<Millis>,
    now_ms: u64,
) -> Result<u64, Rejection> {
    let body = body.get().as_bytes();
    if body.len() > BODY_BYTES {
        let message = format!("`body` has {} bytes, but the limit is {BODY_BYTES}", body.len());
        return Err(Rejection::invalid_argument(message));
    }
    room(rows)?;
    let job = Job::new(next_id()?);
    rows.insert(job, body, now_ms, delay.map_or(0, |delay| delay.0))?;
    Ok(job.id)
}

/// The number of jobs that still fit a queue. Rejects the call if it is full.
fn room(rows: Rows<'_>) -> Result<u64, Rejection> {
    let max_length = SETTINGS.get().max_length;
    match max_length.saturating_sub(rows.length()?) {
        0 => {
            let message = format!("the queue {:?} is full: `max_length` is {max_length}", rows.0);
            Err(Rejection::new(Code::ResourceExhausted, message))
        }
        room => Ok(room),
    }
}

fn take(request: &Take, now_ms: u64) -> Result<Jobs, Rejection> {
    let (rows, settings) = (open(&request.queue)?, SETTINGS.get());
    let (count, timeout_ms) =
        (checked_count(request.count, 1, JOBS_AT_ONCE)?, timeout_ms(request.timeout)?);
    let max_attempts = settings.max_attempts.filter(|_| !rows.0.ends_with(DEAD_SUFFIX));
    let dead = format!("{}{DEAD_SUFFIX}", rows.0);
    let (mut taken, mut bytes, mut seen) = (Jobs::default(), 0, 0);
    while taken.jobs.len() < count as usize && seen < count + DEAD_AT_ONCE {
        let available = rows.first(now_ms + 1, count - taken.jobs.len() as u32)?;
        if available.is_empty() {
            break;
        }
        for mut job in available {
            let body = rows.body(job)?;
            if max_attempts.is_some_and(|max| job.attempts >= max.get())
                && Rows(&dead).length()? < settings.max_length
            {
                rows.remove(job)?;
                job.token = 0;
                Rows(&dead).insert(job, &body, now_ms, 0)?;
            } else {
                (job.attempts, job.token) = (job.attempts + 1, next_token()?);
                rows.reschedule(job, now_ms, timeout_ms)?;
                taken.jobs.push(Shown { token: Some(job.token), ..Shown::new(job, &body)? });
            }
            (bytes, seen) = (bytes + body.len(), seen + 1);
            if bytes >= PAGE_BYTES {
                return Ok(taken);
            }
        }
    }
    match request.wait {
        // Waiting would discard the moves to the dead-letter queue.
        Some(Millis(wait_ms @ 1..)) if seen == 0 => Err(next_job(rows, now_ms, wait_ms)?.into()),
        _ => Ok(taken),
    }
}

/// Waits until a job is added, or one that is delayed or taken becomes available.
fn next_job(rows: Rows<'_>, now_ms: u64, wait_ms: u64) -> Result<Wait, Rejection> {
    let wait = Wait::new().row(rows.order_prefix()).timeout_ms(wait_ms, respond(&Jobs::default())?);
    Ok(match rows.first(u64::MAX, 1)?.first() {
        Some(job) => wait.after_ms(job.available_ms.saturating_sub(now_ms)),
        None => wait,
    })
}

/// Returns a job if `token` is that of its latest delivery.
fn held(queue: &str, id: u64, token: u64) -> Result<Job, Rejection> {
    match open(queue)?.job(id)? {
        Some(job) if job.token == token && token != 0 => Ok(job),
        Some(_) => Err(Rejection::new(
            Code::Aborted,
            format!("the token {token} is not valid: job {id} was released or delivered again"),
        )),
        None => Err(Rejection::new(Code::NotFound, format!("the queue {queue:?} has no job {id}"))),
    }
}

/// Tokens are left out, because they would let a reader acknowledge jobs that others hold.
fn peek(request: &Counted) -> Result<Jobs, Rejection> {
    let (rows, mut next, mut bytes) = (open(&request.queue)?, Jobs::default(), 0);
    for job in rows.first(u64::MAX, checked_count(request.count, 1, JOBS_AT_ONCE)?)? {
        let (body, available_at) = (rows.body(job)?, Some(timestamp(job.available_wall_ms)));
        next.jobs.push(Shown { available_at, ..Shown::new(job, &body)? });
        bytes += body.len();
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(next)
}

#[cfg(test)]
mod tests;
