//! The per-runtime handles through which clients propose commands and request reads.
//!
//! A handle sends its runtime's requests to Raft in batches and receives the results in batches, so
//! there is one cross-thread wake-up per batch, not per request. A handle's tasks run on its own
//! runtime, where waking a request is cheap.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::instar::log::host_command::Kind;
use tokio::sync::{Notify, mpsc, oneshot};

use super::error::ProposeError;
use super::status::MemberStatus;
use super::types::{Command, Proposal, ProposalId};
use super::waiters::{Completion, Waiters};
use crate::limits;

/// The pause after a failed read index. Without it, retries would spin while the disk is stalled, because
/// each fails at once.
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);

/// One client runtime's access to Raft. `R` is the reply to a proposal.
pub struct RaftHandle<R> {
    number: u64,
    channels: RaftChannels,
    waiters: Waiters<R>,
    outbox: Mutex<Vec<Proposal>>,
    outbox_filled: Notify,
    readers: Mutex<Vec<oneshot::Sender<Result<(), ProposeError>>>>,
    readers_waiting: Notify,
    completions: mpsc::UnboundedSender<Vec<(u64, Completion<R>)>>,
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Vec<(u64, Completion<R>)>>>>,
}

/// The reads of one handle that wait for the next ReadIndex round.
pub struct ReadIndexBatch {
    pub reply: oneshot::Sender<Result<(), ProposeError>>,
}

/// What a handle needs to reach Raft.
#[derive(Clone)]
pub struct RaftChannels {
    pub member_id: u64,
    pub incarnation: u64,
    pub request_timeout: Duration,
    pub status: Arc<MemberStatus>,
    pub proposals: mpsc::Sender<Vec<Proposal>>,
    pub read_batches: mpsc::Sender<ReadIndexBatch>,
}

/// A request ID has the handle's number in its top byte and the waiter's number in the rest.
const HANDLE_SHIFT: u32 = 56;
/// An entry that takes longer than this to apply delays the timeouts of proposals.
const LONG_ENTRY: Duration = Duration::from_millis(500);

impl<R: Send + 'static> RaftHandle<R> {
    fn new(number: u64, channels: RaftChannels) -> Self {
        // Bounded in effect: at most one completion per waiter, and `Waiters::is_full` limits
        // those.
        let (completions, inbox) = mpsc::unbounded_channel();
        Self {
            number,
            channels,
            waiters: Waiters::default(),
            outbox: Mutex::default(),
            outbox_filled: Notify::new(),
            readers: Mutex::default(),
            readers_waiting: Notify::new(),
            completions,
            inbox: Mutex::new(Some(inbox)),
        }
    }

    /// Proposes a command and waits until it is applied on this member.
    ///
    /// After any error other than `TooManyRequests`, `NotProposed` and `Stopped`, the command may
    /// or may not be applied. Dropping the future cancels the wait, and withdraws a command that is
    /// still waiting for a leader.
    pub async fn propose(&self, request: Bytes) -> Result<R, ProposeError> {
        self.submit(request, 0)?.await
    }

    /// Like [`Self::propose`], for a request that has already spent `waited` of its timeout.
    pub async fn propose_after(&self, request: Bytes, waited: Duration) -> Result<R, ProposeError> {
        let left = self.channels.request_timeout.saturating_sub(waited);
        let outcome = self.enqueue(Command { request, ..Command::default() }, left)?;
        // Its waiter expires later, because waiters are kept in order of their deadlines.
        tokio::time::timeout(left, outcome).await.unwrap_or(Err(ProposeError::TimedOut))
    }

    /// Like [`Self::propose`], for a command that the host executes itself.
    pub async fn propose_for_host(&self, kind: Kind) -> Result<R, ProposeError> {
        self.enqueue(Command::of_host(kind), self.channels.request_timeout)?.await
    }

    /// Enqueues a command of background work (`background`). The future returns its outcome and how
    /// long applying it took.
    ///
    /// It is not refused under overload, because the work must finish. The caller must limit how
    /// many are in flight.
    pub fn submit_background(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<(R, Duration), ProposeError>> + Send + use<R> {
        let background = &self.channels.status.background;
        let (receiver, apply_time) =
            self.push(command, self.channels.request_timeout, |origin| background.add(origin));
        async move {
            let outcome = receiver.await.map_err(|_| ProposeError::Stopped)??;
            Ok((outcome, apply_time.await.map_err(|_| ProposeError::Stopped)?))
        }
    }

    /// Enqueues a command immediately and returns a future for its outcome.
    ///
    /// Unless `only_in_term` is 0, the command takes effect only if it is logged in that term, and
    /// fails with `TermOver` otherwise. Such commands from one handle enter the log in submission
    /// order.
    pub fn submit(
        &self,
        request: Bytes,
        only_in_term: u64,
    ) -> Result<impl Future<Output = Result<R, ProposeError>> + Send + 'static, ProposeError> {
        self.enqueue(
            Command { request, only_in_term, ..Command::default() },
            self.channels.request_timeout,
        )
    }

    fn enqueue(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<impl Future<Output = Result<R, ProposeError>> + Send + 'static, ProposeError> {
        self.check_following()?;
        if self.waiters.is_full() {
            return Err(ProposeError::TooManyRequests);
        }
        let (receiver, ()) = self.push(command, timeout, drop);
        Ok(async move { receiver.await.map_err(|_| ProposeError::Stopped)? })
    }

    /// Registers a waiter and adds the command to the outbox. Calls `identified` with the command's
    /// ID before it can be sent. The command is not proposed after `timeout`.
    fn push<T>(
        &self,
        command: Command,
        timeout: Duration,
        identified: impl FnOnce(ProposalId) -> T,
    ) -> (oneshot::Receiver<Completion<R>>, T) {
        let mut outbox = self.outbox.lock();
        let now = Instant::now();
        let deadline = now + timeout;
        let expires = now + self.channels.request_timeout;
        let (number, receiver) = self.waiters.register(expires, command.request.len());
        let origin = ProposalId {
            member_id: self.channels.member_id,
            incarnation: self.channels.incarnation,
            request_id: (self.number << HANDLE_SHIFT) | number,
        };
        let output = identified(origin);
        outbox.push(Proposal { command: Command { origin, ..command }, deadline });
        drop(outbox);
        self.outbox_filled.notify_one();
        (receiver, output)
    }

    /// Fails fast on a follower that gets no entries, whose clients would otherwise time out.
    fn check_following(&self) -> Result<(), ProposeError> {
        match self.channels.status.service.serving().cannot_follow() {
            Some(reason) => Err(ProposeError::NotFollowing(reason.clone())),
            None => Ok(()),
        }
    }

    /// The number of commands that wait for their outcome.
    pub fn pending(&self) -> usize {
        self.waiters.len()
    }

    /// Waits until this member has applied every write that any member acknowledged before the
    /// call.
    pub async fn read_index(&self) -> Result<(), ProposeError> {
        self.check_following()?;
        let (done, confirmed) = oneshot::channel();
        self.readers.lock().push(done);
        self.readers_waiting.notify_one();
        match tokio::time::timeout(self.channels.request_timeout, confirmed).await {
            Ok(result) => result.map_err(|_| ProposeError::Stopped)?,
            Err(_) => Err(ProposeError::TimedOut),
        }
    }

    /// Like `read_index`, but retries until it succeeds.
    pub async fn retry_read_index(&self) {
        while self.read_index().await.is_err() {
            tokio::time::sleep(READ_RETRY_DELAY).await;
        }
    }

    /// Runs the handle's tasks until the member stops. Call it on the handle's runtime. Later calls
    /// do nothing.
    pub async fn run(&self) {
        let Some(inbox) = self.inbox.lock().take() else { return };
        tokio::join!(
            self.send_proposals(),
            self.send_read_batches(),
            self.deliver(inbox),
            self.expire()
        );
    }

    async fn send_proposals(&self) {
        loop {
            self.outbox_filled.notified().await;
            instar_env::preemption_point().await;
            let batch = std::mem::take(&mut *self.outbox.lock());
            if !batch.is_empty() && self.channels.proposals.send(batch).await.is_err() {
                return;
            }
        }
    }

    /// Runs one round at a time. Reads that arrive during a round share the next one.
    async fn send_read_batches(&self) {
        loop {
            self.readers_waiting.notified().await;
            self.wait_for_more_readers().await;
            let readers = std::mem::take(&mut *self.readers.lock());
            if readers.is_empty() {
                continue;
            }
            let (reply, response) = oneshot::channel();
            if self.channels.read_batches.send(ReadIndexBatch { reply }).await.is_err() {
                return;
            }
            let result = response.await.unwrap_or(Err(ProposeError::Stopped));
            instar_env::preemption_point().await;
            for reader in readers {
                // The client may have disconnected.
                drop(reader.send(result.clone()));
            }
        }
    }

    /// Yields for as long as more readers keep arriving. On an idle runtime this costs a
    /// microsecond or two; on a saturated CPU it lets many reads share one batch.
    async fn wait_for_more_readers(&self) {
        let since = Instant::now();
        let mut seen = 0;
        while since.elapsed() < limits::BATCH_DELAY {
            let waiting = self.readers.lock().len();
            if waiting == seen {
                return;
            }
            seen = waiting;
            // The first yield polls the sockets, and the second runs the requests that they
            // delivered.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }
    }

    async fn deliver(&self, mut inbox: mpsc::UnboundedReceiver<Vec<(u64, Completion<R>)>>) {
        while let Some(completions) = inbox.recv().await {
            instar_env::preemption_point().await;
            self.waiters.complete(completions);
        }
    }

    async fn expire(&self) {
        loop {
            let now = Instant::now();
            let next = self.waiters.expire(now);
            // Expired proposals would never be proposed, and no longer count towards the limits.
            self.outbox.lock().retain(|proposal| proposal.deadline > now);
            // A waiter that is registered during the sleep has a later deadline than this.
            tokio::time::sleep_until(next.unwrap_or(now + self.channels.request_timeout).into())
                .await;
            self.wait_for_long_entry().await;
        }
    }

    /// One entry, such as a delete of millions of keys, can take longer than the request timeout. Its
    /// client must not be told of a timeout while this member is applying that entry.
    async fn wait_for_long_entry(&self) {
        let MemberStatus { indices, service, .. } = &*self.channels.status;
        let (next, mut is_long) = (indices.applied() + 1, false);
        while indices.committed() >= next
            && service.serving().wants_clients()
            && tokio::time::timeout(LONG_ENTRY, indices.wait_applied(next)).await.is_err()
        {
            is_long = true;
        }
        if is_long {
            // Its result, and those of the entries behind it, are on their way.
            tokio::time::sleep(LONG_ENTRY).await;
        }
    }
}

/// All handles of this member. Routes each result to the waiter of its proposal.
pub struct RaftHandles<R> {
    member_id: u64,
    incarnation: u64,
    handles: Vec<Arc<RaftHandle<R>>>,
}

impl<R: Send + 'static> RaftHandles<R> {
    /// Creates one handle for each of `count` client runtimes, and one for internal use.
    pub fn new(count: usize, channels: &RaftChannels) -> Self {
        let handles =
            (0..=count as u64).map(|number| Arc::new(RaftHandle::new(number, channels.clone())));
        Self {
            member_id: channels.member_id,
            incarnation: channels.incarnation,
            handles: handles.collect(),
        }
    }

    pub fn client_count(&self) -> usize {
        self.handles.len() - 1
    }

    /// The handle of a client runtime.
    pub fn get(&self, number: usize) -> Option<Arc<RaftHandle<R>>> {
        let client_count = self.handles.split_last().map_or(&[][..], |(_, rest)| rest);
        client_count.get(number).cloned()
    }

    /// The handle for this member's internal requests.
    pub fn own(&self) -> Arc<RaftHandle<R>> {
        self.handles[self.handles.len() - 1].clone()
    }

    /// Delivers results to their waiters, with one message per handle. Skips proposals from other
    /// members and from before this member's last restart.
    pub fn complete(&self, results: impl IntoIterator<Item = (ProposalId, Completion<R>)>) {
        let mut batches: Vec<Vec<(u64, Completion<R>)>> = Vec::new();
        batches.resize_with(self.handles.len(), Vec::new);
        for (origin, completion) in results {
            let Some((handle, number)) = self.locate(origin) else { continue };
            if let Some(batch) = batches.get_mut(handle) {
                batch.push((number, completion));
            }
        }
        for (handle, batch) in self.handles.iter().zip(batches) {
            if !batch.is_empty() {
                // A handle whose runtime has stopped has no clients left.
                drop(handle.completions.send(batch));
            }
        }
    }

    /// The handle number and waiter number of a proposal, if this process made it.
    fn locate(&self, origin: ProposalId) -> Option<(usize, u64)> {
        let is_own = origin.member_id == self.member_id && origin.incarnation == self.incarnation;
        let handle = (origin.request_id >> HANDLE_SHIFT) as usize;
        is_own.then_some((handle, origin.request_id & ((1 << HANDLE_SHIFT) - 1)))
    }

    /// Removes a waiter whose caller is gone. Returns false if it still waits or is not local.
    pub fn forget_if_abandoned(&self, origin: ProposalId) -> bool {
        let Some((handle, number)) = self.locate(origin) else { return false };
        self.handles.get(handle).is_some_and(|handle| handle.waiters.forget_if_abandoned(number))
    }

    /// Times out all pending proposals immediately.
    pub fn time_out_all(&self) {
        for handle in &self.handles {
            handle.waiters.expire(Instant::now() + handle.channels.request_timeout);
        }
    }

    pub fn fail(&self, origins: impl IntoIterator<Item = ProposalId>, error: ProposeError) {
        self.complete(origins.into_iter().map(|origin| (origin, Err(error.clone()))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_background_work_is_accepted_while_too_much_is_pending() {
        let (proposals, _proposed) = mpsc::channel(1);
        let (read_batches, _batches) = mpsc::channel(1);
        let channels = RaftChannels {
            member_id: 1,
            incarnation: 2,
            request_timeout: Duration::from_secs(1),
            status: Arc::new(MemberStatus::new(0)),
            proposals,
            read_batches,
        };
        let handle = RaftHandle::<()>::new(0, channels);
        let largest = Bytes::from(vec![0; crate::limits::PROPOSALS_PER_WORKER_BYTES]);
        assert_eq!(handle.submit(largest, 0).err(), None);
        assert_eq!(handle.submit(Bytes::new(), 0).err(), Some(ProposeError::TooManyRequests));
        assert_eq!(handle.pending(), 1, "a rejected command has no waiter");
        drop(handle.submit_background(Command::default()));
        assert_eq!(handle.pending(), 2, "background work is not refused");
    }

    /// A member whose disk stalled before it was ready used a whole CPU, and ignored stop signals.
    #[tokio::test(start_paused = true)]
    async fn read_index_is_retried_with_pauses_until_a_stall_ends() {
        let status = Arc::new(MemberStatus::new(0));
        let (proposals, _proposed) = mpsc::channel(1);
        let (read_batches, mut batches) = mpsc::channel(1);
        let channels = RaftChannels {
            member_id: 1,
            incarnation: 2,
            request_timeout: Duration::from_secs(1),
            status: status.clone(),
            proposals,
            read_batches,
        };
        let handle = RaftHandle::<()>::new(0, channels);
        status.service.set_disk_stall(Some("a write hangs".into()));
        let mut retrying = std::pin::pin!(handle.retry_read_index());
        assert!(futures_util::FutureExt::now_or_never(&mut retrying).is_none());

        status.service.set_disk_stall(None);
        let reply = async {
            batches.recv().await.expect("a batch").reply.send(Ok(())).expect("the reader waits");
        };
        let confirm = async { tokio::join!(retrying, reply).0 };
        tokio::select! {
            () = confirm => {}
            () = handle.send_read_batches() => panic!("the handle has stopped"),
        }
    }
}
