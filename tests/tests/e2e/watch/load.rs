//! A load of writers, and of watchers that resume on another member whenever their stream ends. At
//! the end, the received events are checked against the writes.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::check::{GroundTruth, Observation, Session, check_watch};
use tests::client::{Client, Target, connect_all, prefix, within};
use tests::wait::Wait;
use tests::watching::WatchStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::writer::Writer;

/// How long writers and watchers may take to make progress on a healthy cluster.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// State shared by writers and watchers.
#[derive(Default)]
struct Shared {
    has_ended: AtomicBool,
    written: AtomicU64,
    /// The final revision, or 0 until the writers have stopped.
    last_revision: AtomicI64,
    /// The received events, interned because every watcher keeps a long history.
    interned: Mutex<HashSet<Arc<Event>>>,
}

impl Shared {
    /// Returns the shared copy of an event.
    fn intern(&self, event: Event) -> Arc<Event> {
        let mut interned = self.interned.lock();
        if let Some(known) = interned.get(&event) {
            return known.clone();
        }
        let event = Arc::new(event);
        interned.insert(event.clone());
        event
    }
}

#[derive(Clone, Copy)]
pub struct Intensity {
    pub writers: usize,
    pub watchers: usize,
    /// The pause between a writer's transactions.
    pub write_pause: Duration,
    /// How often a watcher polls its stream and, if it is one that does, requests progress.
    pub poll_every: Duration,
    /// The maximum size of an occasional large value.
    pub large_value_bytes: usize,
}

/// Whether a watcher requested `prev_kv`, and the sessions that it recorded.
type Watched = (bool, Vec<Session>);

/// The running clients. They use the keys under `w/`.
pub struct WatchLoad {
    shared: Arc<Shared>,
    writers: JoinSet<Vec<Event>>,
    watchers: JoinSet<Watched>,
}

/// How much was checked.
#[derive(Debug)]
pub struct Checked {
    pub changes: usize,
    pub sessions: usize,
    /// The number of progress responses.
    pub progress_responses: usize,
}

impl WatchLoad {
    pub fn start(members: &[impl Into<Target> + Clone], intensity: Intensity, seed: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
        let seed = |number: usize| seed.wrapping_add(number as u64);
        for number in 0..intensity.writers {
            let writer = Writer::new(number, seed(number), intensity.large_value_bytes);
            writers.spawn(write(
                shared.clone(),
                connect_all(members),
                writer,
                intensity.write_pause,
            ));
        }
        for number in 0..intensity.watchers {
            let pace = (seed(number), intensity.poll_every);
            watchers.spawn(watch(shared.clone(), connect_all(members), number, pace));
        }
        Self { shared, writers, watchers }
    }

    /// Waits until `more` further transactions have been acknowledged.
    pub async fn wait_written(&self, more: u64) -> Result<()> {
        let goal = self.shared.written.load(Ordering::SeqCst) + more;
        let wait = Wait::new("the writers make progress").at_most(PROGRESS_TIMEOUT);
        wait.until(async || Ok(self.shared.written.load(Ordering::SeqCst) >= goal)).await
    }

    /// Stops the writers, waits until every watcher has the last event, and checks the histories.
    /// `compacted` is the last compacted revision.
    pub async fn finish(self, compacted: i64) -> Result<Checked> {
        self.wait_written(1).await?;
        self.shared.has_ended.store(true, Ordering::SeqCst);
        let events = timeout(PROGRESS_TIMEOUT, self.writers.join_all()).await;
        let events = events.context("the writers are stuck")?.concat();
        let revisions = events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision);
        let last_revision = revisions.max().context("nothing was written")?;
        self.shared.last_revision.store(last_revision, Ordering::SeqCst);
        let all = timeout(PROGRESS_TIMEOUT, self.watchers.join_all()).await;
        let all = all.context("a watcher did not receive the last event")?;
        check_histories(GroundTruth { events, compacted }, &all, last_revision)
    }
}

fn check_histories(truth: GroundTruth, all: &[Watched], last_revision: i64) -> Result<Checked> {
    let without_previous = |event: &Event| Event { prev_kv: None, ..event.clone() };
    let events = truth.events.iter().map(without_previous).collect();
    let truths = [GroundTruth { events, ..truth }, truth];
    for (wants_previous, sessions) in all {
        let truth = &truths[usize::from(*wants_previous)];
        let checked = check_watch(truth, sessions, Some(last_revision));
        checked.map_err(|violation| {
            anyhow!("a watch guarantee was violated: {:.500}", format!("{violation:?}"))
        })?;
    }
    let sessions = all.iter().flat_map(|(_, sessions)| sessions);
    let observations = sessions.clone().flat_map(|session| &session.observations);
    let progress_responses =
        observations.filter(|observation| matches!(observation, Observation::Progress(_))).count();
    Ok(Checked { changes: truths[0].events.len(), sessions: sessions.count(), progress_responses })
}

async fn write(
    shared: Arc<Shared>,
    clients: Vec<Client>,
    mut writer: Writer,
    pause: Duration,
) -> Vec<Event> {
    while !shared.has_ended.load(Ordering::SeqCst) {
        writer.write(&clients).await;
        shared.written.fetch_add(1, Ordering::SeqCst);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    writer.events
}

/// Watches until the final revision arrives. Moves to another member when the stream ends, and
/// after a random time.
async fn watch(
    shared: Arc<Shared>,
    clients: Vec<Client>,
    watcher: usize,
    (seed, poll_every): (u64, Duration),
) -> Watched {
    // A progress request wakes the server, so only watchers that send none show that events arrive
    // unprompted.
    let requests_progress = watcher.is_multiple_of(2);
    let wants_previous = watcher.is_multiple_of(3);
    let mut random = StdRng::seed_from_u64(seed);
    let (mut sessions, mut next): (Vec<Session>, i64) = (Vec::new(), 1);
    for attempt in watcher.. {
        let range = prefix("w/");
        let request = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision: next,
            prev_kv: wants_previous,
            ..Default::default()
        };
        let client = &clients[attempt % clients.len()];
        let opened = within(REQUEST_TIMEOUT, WatchStream::open_with(client, request, true, true));
        let Ok(stream) = opened.await else {
            tokio::time::sleep(poll_every).await;
            continue;
        };
        let mut session = Session { start: next, observations: Vec::new() };
        for _ in 0..random.random_range(20..200) {
            if requests_progress {
                // A failure means that the stream has ended, which its log records too.
                let _ = stream.request_progress().await;
            }
            tokio::time::sleep(poll_every).await;
            let (responses, end) =
                stream.log(|log| (std::mem::take(&mut log.responses), log.end.clone()));
            // A member rejects a watcher whose token it does not know.
            let is_rejected = responses.iter().any(|it| it.created && it.canceled);
            next = record(&shared, &mut session, responses, next);
            let last_revision = shared.last_revision.load(Ordering::SeqCst);
            if last_revision != 0 && next > last_revision {
                sessions.push(session);
                return (wants_previous, sessions);
            }
            if end.is_some()
                || is_rejected
                || matches!(session.observations.last(), Some(Observation::Compacted(_)))
            {
                break;
            }
        }
        sessions.push(session);
    }
    unreachable!("the loop ends only by returning")
}

/// Appends responses to a session, and returns the revision to resume at.
fn record(
    shared: &Shared,
    session: &mut Session,
    responses: Vec<pb::WatchResponse>,
    mut next: i64,
) -> i64 {
    for response in responses.into_iter().filter(|response| !response.created) {
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let (resume_at, observation) = match last.map(|kv| kv.mod_revision) {
            Some(revision) => {
                let events = response.events.into_iter().map(|event| shared.intern(event));
                (revision + 1, Observation::Changes(events.collect()))
            }
            None if response.canceled => {
                (response.compact_revision, Observation::Compacted(response.compact_revision))
            }
            None => {
                let revision = response.header.unwrap_or_default().revision;
                (revision + 1, Observation::Progress(revision))
            }
        };
        next = next.max(resume_at);
        session.observations.push(observation);
    }
    next
}
