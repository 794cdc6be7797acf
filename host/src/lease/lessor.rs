//! Keeps the timers while this member leads: follows the leadership, proposes what is due, and answers for the leader.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use instar_config::{limits, logging};
use instar_storage::{StorageError, TableSpec, View, Views};
use tokio::sync::{Notify, mpsc, watch};

use super::command;
use super::row::LeaseTables;
use super::timers::{Renewal, Timers};
use crate::apply::{Handle, Observer};
use crate::metrics::metrics;
use crate::node::{PeerTtlBatch, Ttl, TtlRequest, Ttls};
use crate::raft::error::ProposeError;
use crate::raft::{Leadership, MemberStatus};
use crate::runtime::Outcome;

/// How long to wait after a proposal that did not come through.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest pause between two expiries: as long as the last one took, so that writes have half of the time.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The timers of the member that leads; none on any other.
pub struct Lessor {
    tables: Option<LeaseTables>,
    minimum_ttl_s: i64,
    /// On top of the time that a lease has when another leader begins: at least that of an election.
    extension: Duration,
    timers: Mutex<Option<Timers>>,
    /// Has the clock of the timers; set when the keeper begins to run.
    progress: OnceLock<Arc<MemberStatus>>,
    /// The term of the timers; 0 while there are none.
    term: watch::Sender<u64>,
    /// Told when something may be due earlier than before.
    due: Notify,
}

/// What the keeper needs of raft.
#[derive(Clone)]
pub struct LessorLinks {
    pub shard: Arc<Handle>,
    pub progress: Arc<MemberStatus>,
    pub views: Views,
}

impl Observer for Lessor {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        let Some(tables) = self.tables else { return };
        let changes = outcomes.iter().flat_map(|outcome| &outcome.events);
        let mut changes = changes.filter(|event| event.table == tables.leases).peekable();
        if changes.peek().is_none() {
            return;
        }
        let mut timers = self.timers();
        let Some(timers) = timers.as_mut() else { return };
        let now = self.now();
        for change in changes {
            let id = change.key.as_ref().try_into().map(i64::from_be_bytes);
            match (tables.get(view, &change.key), id) {
                (Ok(Some(row)), _) => timers.written(&row, now),
                (Ok(None), Ok(id)) => timers.removed(id),
                (Ok(None), Err(_)) => {}
                (Err(error), _) => {
                    tracing::error!(error = %error, "cannot read a lease; its time goes on as it was");
                }
            }
        }
        self.due.notify_one();
    }
}

impl Lessor {
    pub fn new(tables: &[TableSpec], minimum_ttl_s: i64, extension: Duration) -> Self {
        Self {
            tables: LeaseTables::find(tables),
            minimum_ttl_s,
            extension,
            timers: Mutex::default(),
            progress: OnceLock::new(),
            term: watch::Sender::new(0),
            due: Notify::new(),
        }
    }

    fn timers(&self) -> MutexGuard<'_, Option<Timers>> {
        self.timers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time of the timers, which stands still while there is no quorum.
    fn now(&self) -> Instant {
        self.progress.get().map_or_else(Instant::now, |progress| progress.quorum_clock.now())
    }

    /// Runs until raft is gone.
    pub async fn run(self: Arc<Self>, links: LessorLinks, peers: mpsc::Receiver<PeerTtlBatch>) {
        self.progress.get_or_init(|| links.progress.clone());
        tokio::select! {
            () = self.follow_leadership(&links) => {}
            () = self.propose_due(&links) => {}
            () = self.clone().answer_peers(&links, peers) => {}
        }
    }

    async fn follow_leadership(&self, links: &LessorLinks) {
        let mut changes = links.progress.subscribe_leadership();
        loop {
            let Leadership { term, leads } = *changes.borrow_and_update();
            let known = *self.term.borrow();
            if known != 0 && (known, true) != (term, leads) {
                self.end();
            }
            if leads && known != term {
                tokio::select! {
                    () = self.begin(term, links) => continue,
                    changed = changes.changed() => if changed.is_err() { return },
                }
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Makes the timers of a term, once everything of earlier terms is applied here: then what an earlier leader had
    /// decided, renewed or noted is either in the state, or will never be.
    async fn begin(&self, term: u64, links: &LessorLinks) {
        let Some(tables) = self.tables else { return std::future::pending().await };
        while links.shard.read_index().await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if let Err(error) = self.make_timers(tables, term, &links.views).await {
            links.progress.storage_failed(&error);
            std::future::pending().await
        }
    }

    /// Does not end before there are timers, unless the disk fails: as long as this member leads, nobody else has any.
    pub(super) async fn make_timers(
        &self,
        tables: LeaseTables,
        term: u64,
        views: &Views,
    ) -> Result<(), StorageError> {
        while let Err(error) = self.try_make_timers(tables, term, views) {
            if !matches!(error, StorageError::NoTable(_)) {
                return Err(error);
            }
            tracing::error!(error = %error, "cannot read the leases; none of them expires");
            tokio::time::sleep(limits::LEASES_READ_RETRY).await;
        }
        self.term.send_replace(term);
        self.due.notify_one();
        Ok(())
    }

    fn try_make_timers(
        &self,
        tables: LeaseTables,
        term: u64,
        views: &Views,
    ) -> Result<(), StorageError> {
        let mut timers = self.timers();
        // While the timers are locked, no further batch is told: what is not in this view will be.
        let rows = tables.all(&views.latest())?;
        let now = self.now();
        *timers = Some(Timers::begin(term, self.minimum_ttl_s, &rows, now, self.extension));
        tracing::info!(term, leases = rows.len(), "keeping the time of leases");
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn keeps_time_of(&self) -> Option<u64> {
        self.timers().as_ref().map(|timers| timers.term)
    }

    fn end(&self) {
        *self.timers() = None;
        self.term.send_replace(0);
    }

    /// Proposes what is due, one command at a time: however many leases are over at once, writes have their share.
    async fn propose_due(&self, links: &LessorLinks) {
        let mut has_to_wait = false;
        loop {
            let began = Instant::now();
            let done = self.propose_once(links).await;
            let had_to_wait = std::mem::replace(&mut has_to_wait, done.is_err());
            match done {
                Ok(true) => tokio::time::sleep(began.elapsed().min(PAUSE_MAX)).await,
                Ok(false) => self.wait_due().await,
                Err(error) => {
                    // Once: a leader without a quorum tries for as long as it has none.
                    if !had_to_wait {
                        tracing::warn!(error = %error, "what is due for leases has to wait");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// False if nothing was due.
    async fn propose_once(&self, links: &LessorLinks) -> Result<bool, ProposeError> {
        let before = self.now();
        if !self.timers().as_mut().is_some_and(|timers| timers.has_due(before)) {
            return Ok(false);
        }
        // The time that has passed counts only if there was a quorum: its response sets the clock back by any outage.
        links.shard.read_index().await?;
        let now = before.min(self.now());
        let has_expired = self.expire(now, links).await?;
        Ok(self.checkpoint(now, links).await? || has_expired)
    }

    async fn wait_due(&self) {
        let next = self.timers().as_ref().and_then(Timers::next);
        match next {
            Some(next) => {
                tokio::select! {
                    () = tokio::time::sleep(next.saturating_duration_since(self.now())) => {}
                    () = self.due.notified() => {}
                }
            }
            None => self.due.notified().await,
        }
    }

    /// Revokes leases whose time is over; false if there are none.
    async fn expire(&self, now: Instant, links: &LessorLinks) -> Result<bool, ProposeError> {
        let (expired, term) = {
            let mut timers = self.timers();
            let Some(timers) = timers.as_mut() else { return Ok(false) };
            (timers.take_expired(now, limits::LEASES_PER_EXPIRY), timers.term)
        };
        if expired.is_empty() {
            return Ok(false);
        }
        let outcome = match links.shard.submit(command::expiry(&expired), term) {
            Ok(outcome) => outcome.await,
            Err(error) => Err(error),
        };
        let handled = match &outcome {
            Ok(outcome) => outcome.response.as_ref().ok().and_then(command::handled).unwrap_or(0),
            Err(_) => 0,
        };
        if let Some(timers) = self.timers().as_mut() {
            timers.put_back(&expired[handled.min(expired.len())..], now);
        }
        match outcome.map(|outcome| outcome.response) {
            Ok(Ok(_)) => {
                metrics().leases.expired.inc_by(handled as u64);
                logging::debug!(leases = handled, "revoked leases whose time was over");
                Ok(true)
            }
            Ok(Err(rejection)) => {
                tracing::warn!(reason = rejection.message, "the machine revokes no leases");
                tokio::time::sleep(limits::LEASES_REFUSED_RETRY).await;
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// Notes what leases have left, of which that was not noted for long; false if there are none.
    async fn checkpoint(&self, now: Instant, links: &LessorLinks) -> Result<bool, ProposeError> {
        let submitted = {
            let mut timers = self.timers();
            let Some(timers) = timers.as_mut() else { return Ok(false) };
            let due = timers.take_checkpoints(now, limits::LEASES_PER_CHECKPOINT);
            if due.is_empty() {
                return Ok(false);
            }
            // Handed over before the lock is: whoever takes it back comes into the log behind it.
            links.shard.submit(command::checkpoint(&due), timers.term)
        };
        // One that does not come through leaves a lease with more time than it has left.
        submitted?.await.map(|_| true)
    }

    /// Answers while this member leads in `term`; none once it does not. `index` is what has to be applied to know all
    /// leases.
    pub async fn times(
        &self,
        asks: &[TtlRequest],
        (term, index): (u64, u64),
        links: &LessorLinks,
    ) -> Option<Ttls> {
        self.wait_begun(term, links).await?;
        let mut times = vec![Ttl::Unknown; asks.len()];
        let mut open: Vec<usize> = (0..asks.len()).collect();
        let mut applied = false;
        loop {
            let (unknown, submitted) = self.look(asks, &open, &mut times, term, links)?;
            if let Some((checkpointed, taken_back)) = submitted {
                taken_back.await.ok()?;
                let mut timers = self.timers();
                let timers = timers.as_mut().filter(|timers| timers.term == term)?;
                for (place, checkpoint) in &checkpointed {
                    timers.checkpoint_taken_back(asks[*place].id, *checkpoint);
                }
                open = checkpointed.into_iter().map(|(place, _)| place).collect();
                open.extend(unknown);
            } else if !applied && !unknown.is_empty() {
                // A lease may have been granted, and not be applied here yet.
                links.progress.wait_applied(index).await;
                applied = true;
                open = unknown;
            } else {
                return Some(Ttls { times, applied_index: links.progress.applied_index() });
            }
        }
    }

    /// Answers what can be answered at once. Gives the places of unknown leases, and those of leases whose checkpoints
    /// are being taken back.
    fn look(
        &self,
        asks: &[TtlRequest],
        open: &[usize],
        times: &mut [Ttl],
        term: u64,
        links: &LessorLinks,
    ) -> Option<(
        Vec<usize>,
        Option<(
            Vec<(usize, u64)>,
            impl Future<Output = Result<Outcome, ProposeError>> + Send + 'static,
        )>,
    )> {
        let (mut unknown, mut checkpointed, mut renewed) = (Vec::new(), Vec::new(), 0);
        let now = self.now();
        let mut timers = self.timers();
        let timers = timers.as_mut().filter(|timers| timers.term == term)?;
        for place in open {
            let TtlRequest { id, renew } = asks[*place];
            let renewal = match renew {
                true => timers.renew(id, now),
                false => timers.remaining_s(id, now).map_or(Renewal::Unknown, Renewal::Renewed),
            };
            times[*place] = match renewal {
                Renewal::Renewed(seconds) => {
                    renewed += u64::from(renew);
                    Ttl::Seconds(seconds)
                }
                Renewal::Expired => Ttl::Pending,
                Renewal::Unknown => {
                    unknown.push(*place);
                    Ttl::Unknown
                }
                Renewal::Checkpointed(checkpoint) => {
                    checkpointed.push((*place, checkpoint));
                    Ttl::Pending
                }
            };
        }
        if renewed > 0 {
            metrics().leases.renewed.inc_by(renewed);
        }
        if checkpointed.is_empty() {
            return Some((unknown, None));
        }
        let leases: Vec<(i64, i64)> =
            checkpointed.iter().map(|(place, _)| (asks[*place].id, 0)).collect();
        let submitted = links.shard.submit(command::checkpoint(&leases), term).ok()?;
        Some((unknown, Some((checkpointed, submitted))))
    }

    /// Waits until there are timers of this term; none if the term is over.
    async fn wait_begun(&self, term: u64, links: &LessorLinks) -> Option<()> {
        let mut begun = self.term.subscribe();
        let mut leadership = links.progress.subscribe_leadership();
        loop {
            if *begun.borrow_and_update() == term {
                return Some(());
            }
            if leadership.borrow_and_update().term > term {
                return None;
            }
            tokio::select! {
                changed = begun.changed() => changed.ok()?,
                changed = leadership.changed() => changed.ok()?,
            }
        }
    }

    async fn answer_peers(
        self: Arc<Self>,
        links: &LessorLinks,
        mut rounds: mpsc::Receiver<PeerTtlBatch>,
    ) {
        while let Some(PeerTtlBatch { asks, term, index, reply }) = rounds.recv().await {
            let (keeper, links) = (self.clone(), links.clone());
            tokio::spawn(async move {
                // A peer that has given up asks again.
                drop(reply.send(keeper.times(&asks, (term, index), &links).await));
            });
        }
    }
}
