//! One watcher of a live query.
//!
//! Each watcher runs the query once for its first result, as a get would. After that, one of the
//! query's watchers is its evaluator: that watcher runs the query after each change, and pays for it.
//!
//! Invariant: the evaluator misses no change. It either subscribes to the read set before the query
//! reads the state, or checks after subscribing that no entry was applied in between.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_apply::{Evaluation, Mount, ReadSet, Subscription};
use instar_config::logging;
use instar_metrics::metrics;
use instar_node::load::{Account, Stage};
use instar_node::scheduler::{Allowance, Permit, Work};
use instar_node::watch::{WatchStream, WatcherKey};
use tokio::sync::{Notify, OnceCell, Semaphore};
use tokio::time::{sleep, timeout};

use crate::admission::{self, Rate};
use crate::backend::{ProcedureBackend, RequestError};
use crate::context::Service;
use crate::grpc::status::{Code, Status};
use crate::identity::{Caller, Principal};
use crate::services::mount;
use crate::shared_queries::{Delivery, SharedQuery};
use crate::{accounting, limits};

/// What the live queries of one stream have in common.
pub(super) struct StreamContext<'a, C> {
    service: &'a Service<C>,
    caller: Caller<'a>,
    stream: &'a WatchStream<'a>,
    /// This stream's part of the member's live queries.
    allowance: Arc<Allowance>,
    evaluations: Semaphore,
    /// Watchers wait here for room in the outbox, so that only the first of them waits on `room`.
    sending: tokio::sync::Mutex<()>,
    room: Notify,
}

impl<'a, C> StreamContext<'a, C> {
    pub(super) fn new(
        service: &'a Service<C>,
        caller: Caller<'a>,
        stream: &'a WatchStream<'a>,
    ) -> Self {
        StreamContext {
            service,
            // A client that does not read must not stop the evaluations that other clients share.
            caller: caller.without_backlog(),
            stream,
            allowance: Allowance::new(limits::LIVE_QUERIES),
            evaluations: Semaphore::new(limits::LIVE_QUERY_EVALUATIONS),
            sending: tokio::sync::Mutex::default(),
            room: Notify::new(),
        }
    }

    pub(super) fn announce_room(&self) {
        if self.stream.has_room() {
            self.room.notify_one();
        }
    }

    /// Counts this many live queries for the stream and the member.
    fn admit(&self, count: usize) -> Result<[Permit; 2], Status> {
        let permits = self.allowance.take_from(&self.service.live_queries.allowance, count);
        permits.ok_or_else(|| too_many("this member"))
    }
}

fn too_many(holder: &str) -> Status {
    let message = format!(
        "instar: {holder} has too many live queries, or their results are too large: cancel some, \
         or watch on another member"
    );
    Status::new(Code::ResourceExhausted, message)
}

/// The next pause of a backoff.
pub(super) fn longer(pause: Duration) -> Duration {
    (2 * pause).clamp(limits::LIVE_QUERY_FIRST_PAUSE, limits::LIVE_QUERY_CLOCK_INTERVAL)
}

/// One step by which a query has grown, in units of `LIVE_QUERY_BYTES`.
struct Growth {
    from: usize,
    to: usize,
    _permits: Vec<Permit>,
}

pub(super) struct LiveWatcher<'a, C> {
    context: Arc<StreamContext<'a, C>>,
    pub(super) delivery: Arc<Delivery>,
    principal: Principal,
    /// Set once this member has applied every write that was acknowledged before the watcher existed.
    is_caught_up: OnceCell<()>,
    _permits: [Permit; 2],
}

impl<C> Drop for LiveWatcher<'_, C> {
    fn drop(&mut self) {
        metrics().watches.live_queries.dec();
    }
}

impl<'a, C: ProcedureBackend> LiveWatcher<'a, C> {
    pub(super) fn new(
        context: Arc<StreamContext<'a, C>>,
        key: &[u8],
        mount: Mount,
        principal: Principal,
    ) -> Result<Self, Status> {
        let query = mount::live_query(key, mount, principal.name())?;
        let _permits = context.admit(1 + key.len() / limits::LIVE_QUERY_BYTES)?;
        let shared = context.service.live_queries.join(query);
        metrics().watches.live_queries.inc();
        let delivery = Arc::new(Delivery { shared, sent: None.into() });
        Ok(LiveWatcher { context, delivery, principal, is_caught_up: OnceCell::new(), _permits })
    }

    fn shared(&self) -> &SharedQuery {
        &self.delivery.shared
    }

    /// The watched key without its argument.
    pub(super) fn name(&self) -> Bytes {
        self.shared().query.name()
    }

    /// Delivers results until the watch must end. `first` is this watcher's own evaluation, if it has
    /// made one.
    pub(super) async fn run(
        &self,
        number: WatcherKey,
        first: Option<Evaluation>,
    ) -> Result<Infallible, Status> {
        let first = match first {
            Some(first) => first,
            None => self.evaluate().await?,
        };
        let evaluate = async {
            let (_evaluator, last) = match self.shared().evaluator.try_lock() {
                Ok(evaluator) => (evaluator, first),
                Err(_) => {
                    drop(first);
                    (self.shared().evaluator.lock().await, self.evaluate().await?)
                }
            };
            Box::pin(self.evaluate_changes(last)).await
        };
        let deliver = async {
            let mut latest = self.shared().latest.subscribe();
            loop {
                self.deliver(number).await?;
                // Cannot fail, because the shared query has the sender.
                let _ = latest.changed().await;
            }
        };
        tokio::select! {
            biased;
            ended = evaluate => ended,
            ended = deliver => ended,
        }
    }

    /// Queues the query's latest result, unless the client already has the same one.
    async fn deliver(&self, number: WatcherKey) -> Result<(), Status> {
        let StreamContext { stream, sending, room, .. } = &*self.context;
        loop {
            let turn = sending.lock().await;
            while !stream.has_room() {
                room.notified().await;
            }
            drop(turn);
            let latest = self.shared().latest.borrow().clone();
            let Some(new) = latest.filter(|it| Some(it.fingerprint) != *self.delivery.sent.lock())
            else {
                return Ok(());
            };
            if stream.send_result(number, new.event).is_ok() {
                *self.delivery.sent.lock() = Some(new.fingerprint);
                return Ok(());
            }
            self.evaluate().await?;
        }
    }

    /// The evaluator's work: runs the query whenever something that it has read changes.
    async fn evaluate_changes(&self, mut last: Evaluation) -> Result<Infallible, Status> {
        let backend = &*self.context.service.backend;
        let (mut covering, mut size) = (None, Vec::new());
        let mut pause = Duration::ZERO;
        loop {
            self.admit_size(&last, &mut size)?;
            let (subscription, is_current) = match covering {
                Some(subscription) => (subscription, true),
                None => {
                    let subscription = backend.waiters().subscribe_to(last.reads.clone());
                    (subscription, backend.latest_index() == last.result.index)
                }
            };
            if is_current {
                *self.shared().subscription.lock() = subscription.state();
                self.outdated(&last, &subscription).await;
            }
            // A query whose read set moves with the time is never current while entries are applied,
            // and must not run without a pause.
            let has_waited_in_vain = !is_current
                && (pause.is_zero() || timeout(pause, subscription.changed()).await.is_err());
            pause = if has_waited_in_vain { longer(pause) } else { Duration::ZERO };
            // While the query waits for its turn, the apply thread need not notify it again.
            drop(subscription);
            let (next, subscription) = Box::pin(self.evaluate_after(Some(&last.reads))).await?;
            covering = subscription.filter(|_| next.reads == last.reads);
            last = next;
        }
    }

    /// Returns when something that the query has read changes, or when the time may have changed its
    /// result.
    async fn outdated(&self, last: &Evaluation, subscription: &Subscription<'_>) {
        if last.may_depend_on_time {
            // Both outcomes lead to another evaluation.
            let _ = timeout(limits::LIVE_QUERY_CLOCK_INTERVAL, subscription.changed()).await;
        } else {
            subscription.changed().await;
        }
    }

    /// Fails if this watcher would be the query's evaluator, and has no room for the query's size.
    pub(super) fn check_size(&self, first: &Evaluation) -> Result<(), Status> {
        if self.shared().evaluator.try_lock().is_ok() {
            self.admit_size(first, &mut Vec::new())
        } else {
            Ok(())
        }
    }

    /// Counts a large result or read set as further live queries, and as watchers of the tenant. Only
    /// growth can fail, so the load of other streams ends no query.
    fn admit_size(&self, last: &Evaluation, held: &mut Vec<Growth>) -> Result<(), Status> {
        let wanted = (last.result.event.bytes() + last.reads.bytes()) / limits::LIVE_QUERY_BYTES;
        while held.last().is_some_and(|growth| growth.from >= wanted) {
            held.pop();
        }
        let from = held.last().map_or(0, |growth| growth.to);
        if wanted > from {
            let mut permits = Vec::from(self.context.admit(wanted - from)?);
            if let Some(tenant) = self.principal.kind.tenant() {
                let permit = tenant.watch_more(wanted - from);
                permits.push(permit.ok_or_else(|| too_many("this tenant"))?);
            }
            held.push(Growth { from, to: wanted, _permits: permits });
        }
        Ok(())
    }

    /// Runs the query, and offers the result to all of its watchers.
    pub(super) async fn evaluate(&self) -> Result<Evaluation, Status> {
        // Boxed, to keep the futures of waiting watchers small.
        Ok(Box::pin(self.evaluate_after(None)).await?.0)
    }

    /// Like [`Self::evaluate`], but subscribes to `reads` just before the query runs. Retries for as
    /// long as the failure is this member's, such as a lost leader or a full queue.
    async fn evaluate_after(
        &self,
        reads: Option<&Arc<ReadSet>>,
    ) -> Result<(Evaluation, Option<Subscription<'a>>), Status> {
        let backend = &*self.context.service.backend;
        loop {
            match self.is_caught_up.get_or_try_init(|| backend.read_index()).await {
                Ok(()) => {
                    let _turn = self.context.evaluations.acquire().await;
                    let subscription = reads.map(|it| backend.waiters().subscribe_to(it.clone()));
                    if let Some(evaluation) = self.attempt().await? {
                        self.shared().offer(&evaluation.result);
                        return Ok((evaluation, subscription));
                    }
                }
                Err(error) => logging::debug!(%error, "a live query waits for a leader"),
            }
            sleep(limits::LIVE_QUERY_RETRY).await;
        }
    }

    /// Returns `None` if a later attempt may succeed.
    async fn attempt(&self) -> Result<Option<Evaluation>, Status> {
        let (service, query) = (self.context.service, &self.shared().query);
        let account = Account::default();
        account.notes().user = self.principal.name();
        let caller = self.context.caller.with_account(&account);
        let (work, rate) = (Work::ModuleQuery, Rate::Uncounted);
        let slot =
            match admission::wait_for_turn(service, caller, &self.principal, work, rate).await {
                Ok(slot) => slot,
                Err(status) => {
                    logging::debug!(error = status.message, "a live query waits for its turn");
                    return Ok(None);
                }
            };
        let evaluation = pin!(service.backend.evaluate(query.clone(), slot));
        let evaluation = account.time(Stage::Read, evaluation).await;
        metrics().watches.live_query_evaluations.inc();
        accounting::record_evaluation(service, caller, &query.name());
        match evaluation {
            Ok(evaluation) => Ok(Some(evaluation)),
            Err(error @ (RequestError::Rejected(_) | RequestError::Internal(_))) => {
                Err(error.into())
            }
            Err(error) => {
                logging::debug!(%error, "this member cannot run a live query now");
                Ok(None)
            }
        }
    }
}
