//! The lessor: keeps the lease timers while this member leads, proposes expiries and checkpoints,
//! and serves renewals and TTL queries.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use instar_apply::{Handle, Observer};
use instar_config::logging;
use instar_env::{Bug, RarePath, tunable};
use instar_metrics::metrics;
use instar_raft::error::ProposeError;
use instar_raft::types::Command;
use instar_raft::{Leadership, LogIndices, MemberStatus};
use instar_runtime::Outcome;
use instar_storage::{StorageError, TableSpec, View, Views};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use super::command;
use super::retries::Grant;
use super::row::LeaseTables;
use super::timers::{Renewal, Timers};
use crate::limits;
use crate::{PeerTtlBatch, Ttl, TtlRequest, Ttls};

/// The delay before retrying a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Caps the pause after an expiry batch. The pause is as long as the batch took, so client writes
/// keep half of the time.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Why an expiry command has not revoked its leases.
enum Failure {
    /// Through no fault of theirs.
    NotApplied(ProposeError),
    /// With the reason.
    Rejected(String),
}

/// Owns the lease timers. Only the leader has any.
pub struct Lessor {
    tables: Option<LeaseTables>,
    minimum_ttl_s: i64,
    /// Added to every lease's TTL when a new leader starts. At least one election timeout.
    extension: Duration,
    timers: Mutex<Option<Timers>>,
    /// Provides the clock of the timers. Set when the lessor starts running.
    status: OnceLock<Arc<MemberStatus>>,
    /// The term of the timers, or 0 if there are none.
    term: watch::Sender<u64>,
    /// Notified when the next deadline may have moved earlier.
    due: Notify,
}

/// The lessor's access to Raft and the state.
#[derive(Clone)]
pub struct LessorLinks {
    pub handle: Arc<Handle>,
    pub status: Arc<MemberStatus>,
    pub views: Views,
}

impl Observer for Lessor {
    fn applied(&self, view: &Arc<View>, outcomes: &[Outcome]) {
        let Some(tables) = self.tables else { return };
        let changes = outcomes.iter().flat_map(|outcome| outcome.events.keys_in(tables.leases));
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return;
        }
        let mut timers = self.timers.lock();
        let Some(timers) = timers.as_mut() else { return };
        let now = self.now();
        for change in changes {
            let id = change.as_ref().try_into().map(i64::from_be_bytes);
            match (tables.get(view, &change), id) {
                (Ok(Some(row)), _) => timers.written(&row, now),
                (Ok(None), Ok(id)) => timers.removed(id),
                (Ok(None), Err(_)) => {}
                (Err(error), _) => {
                    tracing::error!(error = %error, "cannot read a lease; its timer is unchanged");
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
            status: OnceLock::new(),
            term: watch::Sender::new(0),
            due: Notify::new(),
        }
    }

    /// The current time on a clock that stops while there is no quorum.
    fn now(&self) -> Instant {
        match self.status.get() {
            Some(status) if !Bug::LeasesExpireInOutage.is_planted() => status.quorum_clock.now(),
            _ => Instant::now(),
        }
    }

    /// Runs until Raft shuts down.
    pub async fn run(self: Arc<Self>, links: LessorLinks, peers: mpsc::Receiver<PeerTtlBatch>) {
        self.status.get_or_init(|| links.status.clone());
        tokio::select! {
            () = self.follow_leadership(&links) => {}
            () = self.propose_due(&links) => {}
            () = self.clone().serve_peers(&links, peers) => {}
        }
    }

    async fn follow_leadership(&self, links: &LessorLinks) {
        let mut changes = links.status.leader.subscribe_leadership();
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

    /// Creates the timers for `term` once all entries of earlier terms are applied. By then, every
    /// proposal of an earlier leader is either in the state or will never be.
    async fn begin(&self, term: u64, links: &LessorLinks) {
        let Some(tables) = self.tables else { return std::future::pending().await };
        links.handle.retry_read_index().await;
        if let Err(error) = self.make_timers(tables, term, &links.views).await {
            links.status.exit.storage_failed(&error);
            std::future::pending().await
        }
    }

    /// Retries until the timers exist or storage fails, because no other member expires leases
    /// while this one leads.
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
            tracing::error!(error = %error, "cannot read the leases; none will expire until they can be read");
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
        let mut timers = self.timers.lock();
        if Bug::LeasesExpireInOutage.is_planted()
            && let Some(timers) = timers.as_mut()
        {
            timers.term = term;
            return Ok(());
        }
        // The lock blocks `applied`, so any batch missing from this view is observed afterwards.
        let mut rows = tables.all(&views.latest())?;
        if Bug::LeasesForgotten.is_planted() {
            rows.clear();
        }
        let now = self.now();
        *timers = Some(Timers::begin(term, self.minimum_ttl_s, &rows, now, self.extension));
        tracing::info!(term, leases = rows.len(), "started lease timers");
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn timers_term(&self) -> Option<u64> {
        self.timers.lock().as_ref().map(|timers| timers.term)
    }

    fn end(&self) {
        if !Bug::LeasesExpireInOutage.is_planted() {
            *self.timers.lock() = None;
        }
        self.term.send_replace(0);
    }

    /// Proposes expiries and checkpoints one round at a time, so that a mass expiry does not
    /// starve client writes.
    async fn propose_due(&self, links: &LessorLinks) {
        let mut is_failing = false;
        loop {
            let began = Instant::now();
            let done = self.propose_once(links).await;
            let was_failing = std::mem::replace(&mut is_failing, done.is_err());
            match done {
                Ok(true) => tokio::time::sleep(began.elapsed().min(PAUSE_MAX)).await,
                Ok(false) => self.wait_due().await,
                Err(error) => {
                    // Log once: a leader without a quorum retries until it has one.
                    if !was_failing {
                        tracing::warn!(error = %error, "cannot propose lease expiries or checkpoints; retrying");
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns false if nothing was due.
    async fn propose_once(&self, links: &LessorLinks) -> Result<bool, ProposeError> {
        let before = self.now();
        if !self.timers.lock().as_mut().is_some_and(|timers| timers.has_due(before)) {
            return Ok(false);
        }
        // Elapsed time counts only with a quorum. The quorum's response sets the clock back by any
        // outage.
        links.handle.read_index().await?;
        let now = before.min(self.now());
        let has_expired = self.expire(now, links).await?;
        Ok(self.checkpoint(now, links).await? || has_expired)
    }

    async fn wait_due(&self) {
        let next = self.timers.lock().as_ref().and_then(Timers::next);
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

    /// Revokes expired leases. Returns false if there are none.
    async fn expire(&self, now: Instant, links: &LessorLinks) -> Result<bool, ProposeError> {
        let (commands, term) = {
            let mut timers = self.timers.lock();
            let Some(timers) = timers.as_mut() else { return Ok(false) };
            (timers.take_commands(now, tunable!(limits::LEASES_PER_EXPIRY)), timers.term)
        };
        let began = Instant::now();
        let results = join_all(commands.iter().map(|leases| revoke(leases, term, links))).await;
        let ended = self.now();
        let took = began.elapsed();
        let mut timers = self.timers.lock();
        let Some(timers) = timers.as_mut().filter(|timers| timers.term == term) else {
            return Ok(false);
        };
        let mut done = Ok(!commands.is_empty());
        let mut first_failed = None;
        for (leases, result) in commands.iter().zip(results) {
            match result {
                Ok(handled) => timers.put_back(&leases[handled..], now),
                Err(Failure::Rejected(reason)) => {
                    first_failed =
                        first_failed.or(timers.failed(leases, ended, took).zip(Some(reason)));
                }
                Err(Failure::NotApplied(error)) => {
                    timers.put_back(leases, now);
                    done = Err(error);
                }
            }
        }
        if let Some((id, reason)) = first_failed {
            let lease = format!("{id:016x}");
            tracing::warn!(
                lease,
                reason,
                "cannot revoke an expired lease; retrying with a backoff"
            );
        }
        done
    }

    /// Checkpoints the leases that are due for it. Returns false if there are none.
    async fn checkpoint(&self, now: Instant, links: &LessorLinks) -> Result<bool, ProposeError> {
        let submitted = {
            let mut timers = self.timers.lock();
            let Some(timers) = timers.as_mut() else { return Ok(false) };
            let due = timers.take_checkpoints(now, limits::LEASES_PER_CHECKPOINT);
            if due.is_empty() {
                return Ok(false);
            }
            // Submitted under the lock, so that a command that clears this checkpoint comes after
            // it in the log.
            links.handle.submit(command::checkpoint(&due), timers.term)
        };
        RarePath::LeaseCheckpointed.reached();
        // A lost checkpoint only leaves a lease with more time.
        submitted?.await.map(|_| true)
    }

    /// Serves renewals and TTL queries. Returns `None` if this member no longer leads in `term`.
    /// `index` must be applied before a lease is reported as unknown.
    ///
    /// Later batches wait for this one. So while one entry keeps the apply thread busy, the leases
    /// that depend on the log are reported as pending, and the others keep being renewed.
    pub async fn times(
        self: &Arc<Self>,
        requests: &[TtlRequest],
        term: u64,
        index: u64,
        links: &LessorLinks,
    ) -> Option<Ttls> {
        self.wait_for_timers(term, links).await?;
        let mut times = vec![Ttl::Unknown; requests.len()];
        let mut open: Vec<usize> = (0..requests.len()).collect();
        while !open.is_empty() {
            let is_applied = links.status.indices.applied() >= index;
            let (unknown, submitted) = self.resolve(requests, &open, &mut times, term, links)?;
            // Such a lease may be granted but not yet applied here.
            open = if is_applied { Vec::new() } else { unknown };
            let mut clearing = None;
            if let Some((checkpointed, cleared)) = submitted {
                open.extend(checkpointed.iter().map(|(position, _)| position));
                let leases = checkpointed.iter().map(|(at, number)| (requests[*at].id, *number));
                // In a task of its own, because this batch may not wait for it.
                clearing = Some(tokio::spawn(self.clone().record_cleared(
                    leases.collect(),
                    term,
                    cleared,
                )));
            }
            let ready = async {
                if !open.is_empty() {
                    links.status.indices.wait_applied(index).await;
                }
                match clearing {
                    Some(clearing) => clearing.await.ok().flatten(),
                    None => Some(()),
                }
            };
            match while_applying(&links.status.indices, ready).await {
                Some(is_ready) => is_ready?,
                None => open.drain(..).for_each(|position| times[position] = Ttl::Pending),
            }
        }
        Some(Ttls { times, applied_index: links.status.indices.applied() })
    }

    /// Waits for a command that clears these checkpoints. `None` if it fails or the term ends.
    async fn record_cleared(
        self: Arc<Self>,
        checkpoints: Vec<(i64, u64)>,
        term: u64,
        cleared: impl Future<Output = Result<Outcome, ProposeError>>,
    ) -> Option<()> {
        cleared.await.ok()?;
        RarePath::LeaseCheckpointCleared.reached();
        let mut timers = self.timers.lock();
        let timers = timers.as_mut().filter(|timers| timers.term == term)?;
        checkpoints.into_iter().for_each(|(id, number)| timers.checkpoint_cleared(id, number));
        Some(())
    }

    /// Fills in the results that are available now. Returns the positions of unknown leases, and of
    /// leases whose checkpoints are being cleared.
    fn resolve(
        &self,
        requests: &[TtlRequest],
        open: &[usize],
        times: &mut [Ttl],
        term: u64,
        links: &LessorLinks,
    ) -> Option<(
        Vec<usize>,
        Option<(
            Vec<(usize, u64)>,
            impl Future<Output = Result<Outcome, ProposeError>> + Send + use<>,
        )>,
    )> {
        let mut unknown = Vec::new();
        let mut checkpointed = Vec::new();
        let mut renewed = 0;
        let now = self.now();
        let mut timers = self.timers.lock();
        let timers = timers.as_mut().filter(|timers| timers.term == term)?;
        for position in open {
            let TtlRequest { id, renew } = requests[*position];
            let renewal = if renew {
                timers.renew(id, now)
            } else {
                timers.remaining_s(id, now).map_or(Renewal::Unknown, Renewal::Renewed)
            };
            times[*position] = match renewal {
                Renewal::Renewed(seconds) => {
                    renewed += u64::from(renew);
                    Ttl::Seconds(seconds)
                }
                Renewal::Expired => {
                    RarePath::LeaseRenewedWhileExpiring.reached();
                    Ttl::Pending
                }
                Renewal::Unknown => {
                    unknown.push(*position);
                    Ttl::Unknown
                }
                Renewal::Checkpointed(checkpoint) => {
                    checkpointed.push((*position, checkpoint));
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
            checkpointed.iter().map(|(position, _)| (requests[*position].id, 0)).collect();
        let request = command::checkpoint(&leases);
        // Not refused under overload, or these leases would expire although they are renewed.
        let submitted = links.handle.submit_background(Command {
            request,
            only_in_term: term,
            ..Command::default()
        });
        Some((unknown, Some((checkpointed, async { submitted.await.map(|(outcome, _)| outcome) }))))
    }

    /// Waits for the timers of `term`. `None` if that term has ended.
    async fn wait_for_timers(&self, term: u64, links: &LessorLinks) -> Option<()> {
        let mut begun = self.term.subscribe();
        let mut leadership = links.status.leader.subscribe_leadership();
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

    async fn serve_peers(
        self: Arc<Self>,
        links: &LessorLinks,
        mut batches: mpsc::Receiver<PeerTtlBatch>,
    ) {
        while let Some(PeerTtlBatch { requests, term, index, reply }) = batches.recv().await {
            let lessor = self.clone();
            let links = links.clone();
            tokio::spawn(async move {
                // A peer that has timed out retries.
                drop(reply.send(lessor.times(&requests, term, index, &links).await));
            });
        }
    }
}

/// Proposes one expiry command. Returns how many of the leases it has handled, at least one.
async fn revoke(leases: &[Grant], term: u64, links: &LessorLinks) -> Result<usize, Failure> {
    let command =
        Command { request: command::expiry(leases), only_in_term: term, ..Command::default() };
    let outcome = links.handle.submit_background(command).await;
    if outcome.is_err() {
        RarePath::LeaseExpiryFailed.reached();
    }
    let response = match outcome {
        Ok((outcome, _)) => outcome.response,
        // It may still be applied, and fail unseen. Afterwards, revoked leases have no timers.
        Err(ProposeError::TimedOut) => {
            links.handle.retry_read_index().await;
            return Err(Failure::Rejected(ProposeError::TimedOut.to_string()));
        }
        Err(error) => return Err(Failure::NotApplied(error)),
    };
    let body = response.map_err(|rejection| Failure::Rejected(rejection.message))?;
    let handled = command::handled(&body).filter(|handled| *handled > 0);
    let no_progress = || Failure::Rejected("the state machine handled no lease".to_owned());
    let handled = handled.ok_or_else(no_progress)?.min(leases.len());
    metrics().leases.expired.inc_by(handled as u64);
    logging::debug!(leases = handled, "revoked expired leases");
    Ok(handled)
}

/// Waits for `work`. Returns `None` once no entry has been applied for `limits::TTL_BATCH_WAIT`.
async fn while_applying<T>(indices: &LogIndices, work: impl Future<Output = T>) -> Option<T> {
    let mut work = std::pin::pin!(work);
    loop {
        let before = indices.applied();
        match tokio::time::timeout(limits::TTL_BATCH_WAIT, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if indices.applied() == before => return None,
            Err(_) => {}
        }
    }
}
