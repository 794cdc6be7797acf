//! Replays the old cluster's revisions on the new one, with many in flight.
//!
//! Each revision is one transaction. If a transaction arrives before its predecessor, its conditions fail and it
//! has no effect (`revision`). It is then sent again with all later ones, and fewer are kept in flight.
//!
//! Invariant: the queue starts with the revision after the last one that the new cluster has confirmed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use tokio::sync::{Notify, watch};

use super::fence::{Fence, START_OVER, hint_for_unknown_write};
use super::leases::LeaseMirror;
use super::records::Records;
use super::retry::{self, retried, warn};
use super::revision::Revision;
use crate::client::{self, Client};
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::failure::{Cause, Failure};

pub const COMPACTED_PAST: &str =
    "the old cluster was compacted past the new cluster's revision, or has skipped revisions";

/// The memory for revisions that wait to be replayed. Later ones are read from the old cluster once
/// there is room, which works only until that cluster compacts them.
const QUEUE_BYTES: usize = 256 << 20;
const IN_FLIGHT: usize = 1_000;
const IN_FLIGHT_BYTES: usize = 1 << 20;
/// etcd reorders requests that arrive closer together.
const ETCD_SPACING: Duration = Duration::from_millis(1);

pub struct Replayer<'a> {
    new: &'a Client,
    leases: &'a LeaseMirror<'a>,
    fence: &'a Fence<'a>,
    /// The key that a promotion creates.
    blocking_key: Bytes,
    /// The revision up to which the new cluster has everything.
    revision: watch::Sender<i64>,
    queue: RefCell<VecDeque<Revision>>,
    queue_bytes: Cell<usize>,
    arrived: Notify,
    /// When the old cluster's latest revision was received.
    written: Cell<Instant>,
}

impl<'a> Replayer<'a> {
    /// `revision` is the new cluster's current revision.
    pub fn new(
        new: &'a Client,
        leases: &'a LeaseMirror<'a>,
        fence: &'a Fence<'a>,
        records: &Records,
        revision: i64,
    ) -> Self {
        let (queue, queue_bytes, arrived) = Default::default();
        let (revision, written) = (watch::Sender::new(revision), Cell::new(Instant::now()));
        let blocking_key = records.blocking_key();
        Self { new, leases, fence, blocking_key, revision, queue, queue_bytes, arrived, written }
    }

    /// The last revision replayed.
    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Waits until `goal` has been replayed.
    pub async fn wait_for(&self, goal: i64) {
        // Cannot fail: `self` holds the sender.
        drop(self.revision.subscribe().wait_for(|revision| *revision >= goal).await);
    }

    pub fn since_last_write(&self) -> Duration {
        self.written.get().elapsed()
    }

    /// For how long the oldest revision in the queue has waited. `None` if the queue is empty.
    pub fn lag(&self) -> Option<Duration> {
        self.queue.borrow().front().map(|it| it.received.elapsed())
    }

    /// Fills the queue from the old cluster.
    pub async fn receive(&self, old: &Client) -> Failure {
        let add = async |number, events| {
            let revision = Revision::new(number, events);
            self.leases.confirm_direction();
            self.written.set(revision.received);
            self.queue_bytes.update(|bytes| bytes + revision.bytes);
            self.queue.borrow_mut().push_back(revision);
            self.arrived.notify_one();
            while self.queue_bytes.get() > QUEUE_BYTES {
                self.wait_for(self.revision() + 1).await;
            }
            Ok(())
        };
        let Err(failure) =
            retried(async || revisions::follow(old, self.last_received(), &add).await).await;
        if failure.cause == Cause::Compacted {
            return Failure::error(COMPACTED_PAST).with_hint(START_OVER);
        }
        failure.map(|why| format!("the old cluster: {why}"))
    }

    /// Sends the queued revisions to the new cluster. At a limit that the operator can raise, such as the quota, a
    /// standby retries instead of exiting, because the new cluster's leases would expire after an exit.
    pub async fn send(&self, is_etcd: bool, is_standby: bool) -> Result<Infallible, Failure> {
        let mut window = 1;
        // The last revision whose response was lost.
        let unconfirmed = Cell::new(0);
        loop {
            let last = self.send_many(&mut window, is_etcd).await?;
            unconfirmed.update(|it| it.max(last));
            let mut warned = None;
            while let Err(failure) = retried(async || self.send_alone(&unconfirmed).await).await {
                let Some(remedy) = remedy(&failure) else { return Err(failure) };
                if !is_standby {
                    return Err(failure
                        .with_hint(format!("{remedy}; then run this again without --data-dir")));
                }
                warn(remedy, &failure, &mut warned);
                tokio::time::sleep(retry::INTERVAL).await;
            }
        }
    }

    /// Returns when the next revision must be sent alone, and nothing is in flight. The result is the last
    /// revision that may have been applied.
    async fn send_many(&self, window: &mut usize, is_etcd: bool) -> Result<i64, Failure> {
        let (mut in_flight, mut bytes) = (FuturesOrdered::new(), 0);
        let (mut is_due, mut last_sent) = (true, Instant::now());
        loop {
            let sent = in_flight.len();
            if sent == 0 && self.queue.borrow().front().is_some_and(|it| self.goes_alone(it)) {
                return Ok(self.revision());
            }
            if (is_due || sent == 0)
                && sent < *window
                && bytes < IN_FLIGHT_BYTES
                && let Some((request, size)) = self.next_request(sent)
            {
                self.fence.before_revision(self.revision()).await?;
                // If this fails, so does the request, and `send_alone` reports why.
                drop(self.grant_leases(sent).await);
                let mut kv = self.new.kv(self.new.service());
                in_flight.push_back(async move {
                    (kv.txn(request).await.map(|it| it.into_inner()), size)
                });
                (bytes, is_due, last_sent) = (bytes + size, false, Instant::now());
                continue;
            }
            let (response, size) = tokio::select! {
                biased;
                Some(ended) = in_flight.next() => ended,
                () = spacing(last_sent, is_etcd), if !is_due => {
                    is_due = true;
                    continue;
                }
                () = self.arrived.notified() => continue,
            };
            if let Ok(pb::TxnResponse { succeeded: true, header, .. }) = response {
                self.confirm(header.unwrap_or_default().revision, self.revision() + 1)?;
                (*window, bytes) = ((*window + 1).min(IN_FLIGHT), bytes - size);
                continue;
            }
            // If an error lasts, `send_alone` reports it.
            let mut is_lost = response.is_err();
            while let Some((later, _)) = in_flight.next().await {
                is_lost |= !later.is_ok_and(|it| !it.succeeded);
            }
            if response.as_ref().is_err_and(client::is_lost) {
                self.new.reconnect().await?;
            }
            *window = sent.div_ceil(2);
            return Ok(self.revision() + if is_lost { sent as i64 } else { 0 });
        }
    }

    fn goes_alone(&self, revision: &Revision) -> bool {
        revision.goes_alone() || !self.leases.reused(revision.leases(), revision.number).is_empty()
    }

    /// The last revision that has arrived from the old cluster.
    pub fn last_received(&self) -> i64 {
        self.revision() + self.queue.borrow().len() as i64
    }

    /// The request that may follow the `sent` ones in flight, and its size.
    fn next_request(&self, sent: usize) -> Option<(pb::TxnRequest, usize)> {
        let queue = self.queue.borrow();
        let next = queue.get(sent).filter(|it| !self.goes_alone(it))?;
        let previous_applied = match sent {
            0 => None,
            _ => Some(queue[sent - 1].applied(queue.range(..sent))?),
        };
        Some((next.transaction(previous_applied, &self.blocking_key), next.bytes))
    }

    /// If the revision at `place` in the queue uses a lease that the new cluster lacks, grants that
    /// lease, and in the same round the missing leases of the following revisions.
    async fn grant_leases(&self, place: usize) -> Result<(), Failure> {
        let missing = |count| {
            let queue = self.queue.borrow();
            let used = queue
                .range(place..)
                .take(count)
                .flat_map(|it| it.leases().map(|id| (id, it.number)));
            self.leases.note_uses(used)
        };
        while !missing(1).is_empty() {
            retried(async || self.leases.grant(missing(IN_FLIGHT), self.last_received()).await)
                .await?;
        }
        Ok(())
    }

    /// Sends the next revision with retries. Those up to `unconfirmed` may have been applied already.
    async fn send_alone(&self, unconfirmed: &Cell<i64>) -> Result<(), Failure> {
        let next = self.revision() + 1;
        let reached = revisions::current(self.new).await?;
        if reached >= next {
            return self.confirm(reached, unconfirmed.get());
        }
        self.fence.before_revision(self.revision()).await?;
        unconfirmed.update(|last| last.max(next));
        let reused = self.leases.reused(self.queue.borrow()[0].leases(), next);
        self.leases.revoke_all(reused, i64::MAX).await?;
        self.grant_leases(0).await?;
        let (mut request, range) = {
            let revision = &self.queue.borrow()[0];
            (revision.transaction(None, &self.blocking_key), revision.deleted_range())
        };
        if let Some((delete, keys)) = range {
            let pb::DeleteRangeRequest { key, range_end, .. } = delete.clone();
            let count = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
            if rpc!(self.new, Read, kv.range(count))?.count == keys as i64 {
                request.success =
                    vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
            }
        }
        let write = async {
            rpc!(self.new, Idempotent, kv.txn(request)).map_err(|it| {
                it.map(|why| format!("the new cluster rejected revision {next}: {why}"))
            })
        };
        let response = self.fence.write(write).await?;
        self.confirm(response.header.unwrap_or_default().revision, unconfirmed.get())
    }

    /// Records that the new cluster is at revision `reached`. Fails if that is after `sent`, the
    /// last revision that the replay can have written, or if the cluster has not advanced.
    fn confirm(&self, reached: i64, sent: i64) -> Result<(), Failure> {
        let next = self.revision() + 1;
        if !(next..=sent).contains(&reached) {
            let message = format!(
                "the replay had reached revision {}, and cannot continue, because the new cluster \
                 is at revision {reached}",
                next - 1
            );
            return Err(Failure::error(message).with_hint(hint_for_unknown_write()));
        }
        for revision in self.queue.borrow_mut().drain(..=(reached - next) as usize) {
            self.queue_bytes.update(|bytes| bytes - revision.bytes);
        }
        self.revision.send_replace(reached);
        Ok(())
    }
}

/// Waits until the next request is unlikely to overtake the last.
async fn spacing(last_sent: Instant, is_etcd: bool) {
    if is_etcd {
        tokio::time::sleep_until((last_sent + ETCD_SPACING).into()).await;
    } else {
        // Let the connection's tasks write the whole request. Otherwise they interleave several requests' frames.
        tokio::task::yield_now().await;
    }
}

fn remedy(failure: &Failure) -> Option<&'static str> {
    match failure.cause {
        Cause::NoSpace => Some(
            "give the new cluster more --quota-backend-bytes or disk space, and run `alarm disarm` there",
        ),
        Cause::TooManyOperations => Some("raise the new cluster's --max-txn-ops"),
        Cause::TooLarge => Some("raise the new cluster's --max-request-bytes"),
        _ => None,
    }
}
