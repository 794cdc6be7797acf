//! Writers, and watchers that resume on another member after every break. At the end, what the watchers received is checked
//! against what the writers did.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tests::check::{Session, Sight, Truth, check_watch};
use tests::client::{Client, prefix, within};
use tests::cluster::POLL_EVERY;
use tests::watching::{Watching, channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::writer::Writer;

/// How long writers and watchers may take to make progress on a healthy cluster.
const PROGRESS_WITHIN: Duration = Duration::from_secs(60);
pub const REQUEST_WITHIN: Duration = Duration::from_secs(2);

/// What writers and watchers share.
#[derive(Default)]
struct Shared {
    has_ended: AtomicBool,
    written: AtomicU64,
    /// The last revision there is, once it is known.
    last_revision: AtomicI64,
    /// What watchers were told, once each: long histories are kept of all of them.
    told: Mutex<HashSet<Arc<Event>>>,
}

impl Shared {
    /// The event as others were told of it, if they were.
    fn keep(&self, event: Event) -> Arc<Event> {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = told.get(&event) {
            return known.clone();
        }
        let event = Arc::new(event);
        told.insert(event.clone());
        event
    }
}

#[derive(Clone, Copy)]
pub struct Intensity {
    pub writers: usize,
    pub watchers: usize,
    /// Between two transactions of a writer.
    pub write_pause: Duration,
    /// How often a watcher looks at its stream, and requests progress if it does so.
    pub poll_every: Duration,
    /// The most bytes of an occasional large value.
    pub large_value_bytes: usize,
}

/// What a watcher was told, and whether it had asked for what was before each event.
type Watched = (bool, Vec<Session>);

/// Running clients. They use the keys below `w/`.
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
    /// Progress responses.
    pub promises: usize,
}

impl WatchLoad {
    pub fn start(addresses: &[String], intensity: Intensity, seed: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
        let seed = |number: usize| seed.wrapping_add(number as u64);
        for number in 0..intensity.writers {
            let writer = Writer::new(number, seed(number), intensity.large_value_bytes);
            writers.spawn(write(shared.clone(), addresses.to_vec(), writer, intensity.write_pause));
        }
        for number in 0..intensity.watchers {
            let pace = (seed(number), intensity.poll_every);
            watchers.spawn(watch(shared.clone(), addresses.to_vec(), number, pace));
        }
        Self { shared, writers, watchers }
    }

    /// Waits until so many more transactions have been acknowledged.
    pub async fn wait_written(&self, more: u64) -> Result<()> {
        let goal = self.shared.written.load(Ordering::SeqCst) + more;
        let waited = async {
            while self.shared.written.load(Ordering::SeqCst) < goal {
                tokio::time::sleep(POLL_EVERY).await;
            }
        };
        timeout(PROGRESS_WITHIN, waited).await.context("the writers are stuck")
    }

    /// Stops the writers, waits until every watcher has the last event, and checks all. `compacted` is the last compaction.
    pub async fn finish(self, compacted: i64) -> Result<Checked> {
        self.wait_written(1).await?;
        self.shared.has_ended.store(true, Ordering::SeqCst);
        let events = timeout(PROGRESS_WITHIN, self.writers.join_all()).await;
        let events = events.context("the writers are stuck")?.concat();
        let revisions = events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision);
        let last_revision = revisions.max().context("nothing was written")?;
        self.shared.last_revision.store(last_revision, Ordering::SeqCst);
        let all = timeout(PROGRESS_WITHIN, self.watchers.join_all()).await;
        let all = all.context("a watcher does not get the last event")?;
        judge(Truth { events, compacted }, &all, last_revision)
    }
}

fn judge(truth: Truth, all: &[Watched], last_revision: i64) -> Result<Checked> {
    let without_previous = |event: &Event| Event { prev_kv: None, ..event.clone() };
    let events = truth.events.iter().map(without_previous).collect();
    let truths = [Truth { events, ..truth }, truth];
    for (wants_previous, sessions) in all {
        let truth = &truths[usize::from(*wants_previous)];
        let checked = check_watch(truth, sessions, Some(last_revision));
        checked.map_err(|broken| anyhow!("a promise is broken: {:.500}", format!("{broken:?}")))?;
    }
    let sessions = all.iter().flat_map(|(_, sessions)| sessions);
    let sights = sessions.clone().flat_map(|session| &session.sights);
    let promises = sights.filter(|sight| matches!(sight, Sight::Progress(_))).count();
    Ok(Checked { changes: truths[0].events.len(), sessions: sessions.count(), promises })
}

async fn write(
    shared: Arc<Shared>,
    addresses: Vec<String>,
    mut writer: Writer,
    pause: Duration,
) -> Vec<Event> {
    let clients: Vec<Client> = addresses.iter().map(|address| Client::new(address)).collect();
    while !shared.has_ended.load(Ordering::SeqCst) {
        writer.write(&clients).await;
        shared.written.fetch_add(1, Ordering::SeqCst);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    writer.events
}

/// Watches until all is told; on another member after every break, and after some time without one.
async fn watch(
    shared: Arc<Shared>,
    addresses: Vec<String>,
    watcher: usize,
    (seed, poll_every): (u64, Duration),
) -> Watched {
    // A progress request wakes the server, so only a watcher without any shows that events arrive by themselves.
    let asks_progress = watcher.is_multiple_of(2);
    let wants_previous = watcher.is_multiple_of(3);
    let channels: Vec<_> = addresses.iter().map(|address| channel(address)).collect();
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
        let channel = channels[attempt % channels.len()].clone();
        let opened = within(REQUEST_WITHIN, Watching::open_with(channel, request, true, true));
        let Ok(stream) = opened.await else {
            tokio::time::sleep(poll_every).await;
            continue;
        };
        let mut session = Session { start: next, sights: Vec::new() };
        for _ in 0..random.random_range(20..200) {
            if asks_progress {
                // If it fails the stream is over, which the log says as well.
                let _ = stream.request_progress().await;
            }
            tokio::time::sleep(poll_every).await;
            let (responses, end) =
                stream.log(|log| (std::mem::take(&mut log.responses), log.end.clone()));
            next = take(&shared, &mut session, responses, next);
            let last_revision = shared.last_revision.load(Ordering::SeqCst);
            if last_revision != 0 && next > last_revision {
                sessions.push(session);
                return (wants_previous, sessions);
            }
            if end.is_some() || matches!(session.sights.last(), Some(Sight::Compacted(_))) {
                break;
            }
        }
        sessions.push(session);
    }
    unreachable!("it goes on until all is told")
}

/// Adds responses to a session. Gives the revision to resume at.
fn take(
    shared: &Shared,
    session: &mut Session,
    responses: Vec<pb::WatchResponse>,
    mut next: i64,
) -> i64 {
    for response in responses.into_iter().filter(|response| !response.created) {
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let (resume_at, sight) = match last.map(|kv| kv.mod_revision) {
            Some(revision) => {
                let events = response.events.into_iter().map(|event| shared.keep(event));
                (revision + 1, Sight::Changes(events.collect()))
            }
            None if response.canceled => {
                (response.compact_revision, Sight::Compacted(response.compact_revision))
            }
            None => {
                let revision = response.header.unwrap_or_default().revision;
                (revision + 1, Sight::Progress(revision))
            }
        };
        next = next.max(resume_at);
        session.sights.push(sight);
    }
    next
}
