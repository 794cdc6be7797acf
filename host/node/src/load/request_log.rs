//! Delivers a line per request to the file of `--request-log`, and to the clients of `Load.Follow`.
//!
//! The file and each client have their own filter and bounded queue. A request never waits for a
//! queue: a line that does not fit, or cannot be written, is dropped and counted.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use instar_config::RequestLogConfig;
use instar_config::logging::RotatingFile;
use instar_env::thread;
use instar_metrics::metrics;
pub use proto::instar::v1::FollowRequest as Filter;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

use crate::limits;

/// The shortest time between two warnings about dropped lines.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
#[error("cannot open the request log {path:?}: {source}; change --request-log")]
pub struct RequestLogError {
    path: PathBuf,
    source: io::Error,
}

pub struct RequestLog {
    sinks: ArcSwap<Vec<Arc<Sink>>>,
    followers: Semaphore,
}

/// The sending end of a queue of lines.
pub struct Sink {
    pub filter: Filter,
    lines: mpsc::Sender<String>,
    dropped: Arc<AtomicU64>,
}

impl Sink {
    /// Queues a line. It is not even built if the queue is full.
    pub fn push(&self, line: impl FnOnce() -> String) {
        match self.lines.try_reserve() {
            Ok(place) => place.send(line()),
            Err(_) => drop(self.dropped.fetch_add(1, Ordering::Relaxed)),
        }
    }
}

/// The receiving end.
struct Lines {
    queue: mpsc::Receiver<String>,
    dropped: Arc<AtomicU64>,
}

impl Lines {
    /// Some lines, and the number dropped since the last call. `None` once the log is dropped.
    async fn next(&mut self) -> Option<(Vec<String>, u64)> {
        let mut lines = Vec::new();
        let count = self.queue.recv_many(&mut lines, limits::REQUEST_LOG_BATCH_LINES).await;
        if count == 0 {
            return None;
        }
        Some((lines, self.dropped.swap(0, Ordering::Relaxed)))
    }
}

impl Default for RequestLog {
    fn default() -> RequestLog {
        let followers = Semaphore::new(limits::REQUEST_LOG_FOLLOWERS);
        RequestLog { sinks: ArcSwap::default(), followers }
    }
}

impl RequestLog {
    pub fn sinks(&self) -> Guard<Arc<Vec<Arc<Sink>>>> {
        self.sinks.load()
    }

    fn add(&self, filter: Filter) -> Lines {
        let (lines, queue) = mpsc::channel(limits::REQUEST_LOG_LINES);
        let sink = Arc::new(Sink { filter, lines, dropped: Arc::default() });
        self.sinks.rcu(|sinks| [sinks, std::slice::from_ref(&sink)].concat());
        Lines { queue, dropped: sink.dropped.clone() }
    }

    /// Starts the thread that writes the file. It exits when the log is dropped.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn write_to(&self, config: &RequestLogConfig) -> Result<RequestLogWriter, RequestLogError> {
        let failed = |source| RequestLogError { path: config.path.clone(), source };
        let file = RotatingFile::open(&config.path, &config.rotation).map_err(failed)?;
        let lines = self.add(Filter {
            prefix: config.prefix.clone().into(),
            client: config.client.clone(),
            user_agent: None,
            writes_only: config.writes_only,
        });
        let (done, is_done) = instar_env::mpsc::sync_channel(1);
        let run = move || {
            write(lines, file);
            drop(done);
        };
        thread::spawn("request-log", run).map_err(failed)?;
        Ok(RequestLogWriter(is_done))
    }

    /// `None` if there are too many followers.
    pub fn follow(&self, filter: Filter) -> Option<Follower<'_>> {
        let _place = self.followers.try_acquire().ok()?;
        Some(Follower { log: self, lines: self.add(filter), _place })
    }
}

/// The thread that writes the file.
pub struct RequestLogWriter(instar_env::mpsc::Receiver<()>);

impl RequestLogWriter {
    /// Waits for the last lines of a log that has been dropped, but not for a hung disk.
    pub fn stop(self) {
        // The channel closes when the thread ends.
        let _ = self.0.recv_timeout(limits::LOG_FLUSH_TIMEOUT);
    }
}

/// Receives lines until it is dropped.
pub struct Follower<'a> {
    log: &'a RequestLog,
    lines: Lines,
    _place: SemaphorePermit<'a>,
}

impl Follower<'_> {
    /// Some lines, and the number dropped since the last call. `None` once the log is dropped.
    pub async fn next(&mut self) -> Option<(Vec<String>, u64)> {
        self.lines.next().await
    }
}

impl Drop for Follower<'_> {
    fn drop(&mut self) {
        self.lines.queue.close();
        let is_open = |sink: &&Arc<Sink>| !sink.lines.is_closed();
        self.log.sinks.rcu(|sinks| Vec::from_iter(sinks.iter().filter(is_open).cloned()));
    }
}

fn write(mut lines: Lines, mut file: impl Write) {
    let mut unreported = 0;
    let mut next_warning = Instant::now();
    while let Some((batch, mut dropped)) = thread::wait(lines.next()) {
        let error = file.write_all((batch.join("\n") + "\n").as_bytes()).err();
        dropped += if error.is_some() { batch.len() as u64 } else { 0 };
        metrics().request_log_dropped.inc_by(dropped);
        unreported += dropped;
        if unreported > 0 && Instant::now() >= next_warning {
            let reason = error.map_or("the disk is too slow".to_owned(), |error| error.to_string());
            tracing::warn!(lines = unreported, reason, "lines of the request log were dropped");
            unreported = 0;
            next_warning = Instant::now() + WARNING_INTERVAL;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_the_disk_does_not_take_are_dropped_and_counted() {
        let log = RequestLog::default();
        let lines = log.add(Filter::default());
        let before = metrics().request_log_dropped.get();
        (0..limits::REQUEST_LOG_LINES + 7).for_each(|_| log.sinks()[0].push(|| "x".to_owned()));
        drop(log);
        // It has room for one batch.
        let mut disk = vec![0; 2 * limits::REQUEST_LOG_BATCH_LINES];
        write(lines, &mut disk[..]);
        assert_eq!(disk, b"x\n".repeat(limits::REQUEST_LOG_BATCH_LINES));
        let dropped = limits::REQUEST_LOG_LINES + 7 - limits::REQUEST_LOG_BATCH_LINES;
        assert_eq!(metrics().request_log_dropped.get() - before, dropped as u64);
    }

    #[test]
    fn followers_are_limited_and_leave_nothing_behind() {
        let log = RequestLog::default();
        let followers = Vec::from_iter(std::iter::from_fn(|| log.follow(Filter::default())));
        assert_eq!([followers.len(), log.sinks().len()], [limits::REQUEST_LOG_FOLLOWERS; 2]);
        drop(followers);
        assert!(log.sinks().is_empty() && log.follow(Filter::default()).is_some());
    }
}
