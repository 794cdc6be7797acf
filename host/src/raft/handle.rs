//! What raft keeps on each client runtime.
//!
//! Requests of one runtime go to raft together, and their answers come back together: one hand-off between threads a
//! batch, never one wake-up a request. The tasks of a shard run on its own runtime, where waking a request is cheap.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::limits;
use prost::Message;
use proto::instar::log::HostCommand;
use proto::instar::log::host_command::Kind;
use tokio::sync::{Notify, mpsc, oneshot};

use super::error::ProposeError;
use super::status::MemberStatus;
use super::types::{Command, Proposal, ProposalId};
use super::waiters::{Completion, Waiters};

/// One client runtime's share.
pub struct RaftHandle<R> {
    number: u64,
    links: RaftChannels,
    waiters: Waiters<R>,
    outbox: Mutex<Vec<Proposal>>,
    outbox_filled: Notify,
    readers: Mutex<Vec<oneshot::Sender<Result<(), ProposeError>>>>,
    readers_waiting: Notify,
    completions: mpsc::UnboundedSender<Vec<(u64, Completion<R>)>>,
    inbox: Mutex<Option<mpsc::UnboundedReceiver<Vec<(u64, Completion<R>)>>>>,
}

/// The reads of one shard that wait for the next round.
pub struct ReadIndexBatch {
    pub reply: oneshot::Sender<Result<(), ProposeError>>,
}

/// How a shard reaches raft.
#[derive(Clone)]
pub struct RaftChannels {
    pub member_id: u64,
    pub incarnation: u64,
    pub request_timeout: Duration,
    pub progress: Arc<MemberStatus>,
    pub proposals: mpsc::Sender<Vec<Proposal>>,
    pub read_rounds: mpsc::Sender<ReadIndexBatch>,
}

/// The number of a shard takes the upper byte of a request id, the waiter's number the rest.
const SHARD_SHIFT: u32 = 56;

impl<R: Send + 'static> RaftHandle<R> {
    fn new(number: u64, links: RaftChannels) -> Self {
        // There is one for each request that waits: `limits::PROPOSALS_PER_SHARD`.
        let (completions, inbox) = mpsc::unbounded_channel();
        Self {
            number,
            links,
            waiters: Waiters::default(),
            outbox: Mutex::default(),
            outbox_filled: Notify::new(),
            readers: Mutex::default(),
            readers_waiting: Notify::new(),
            completions,
            inbox: Mutex::new(Some(inbox)),
        }
    }

    /// Brings a command through the log, and waits until it is applied here.
    ///
    /// An error other than `TooManyRequests`, `NotProposed` and `Stopped` leaves open whether the command was or will be
    /// applied. Dropping the future gives up waiting, and withdraws a command that still waits for a leader.
    pub async fn propose(&self, request: Bytes) -> Result<R, ProposeError> {
        self.submit(request, 0)?.await
    }

    /// The same with a command of the host's own.
    pub async fn propose_for_host(&self, kind: Kind) -> Result<R, ProposeError> {
        let request = HostCommand { kind: Some(kind) }.encode_to_vec().into();
        let command = Command { request, for_host: true, ..Command::default() };
        self.hand_over(command)?.await
    }

    /// Hands a command over at once, and gives the wait for its outcome. Commands of one shard that mean something in
    /// one term only come into the log in the order in which they were handed over.
    ///
    /// It means something in the term `only_in_term` only, or in all if that is 0: should the log have it in another
    /// one, it does nothing (`TermOver`).
    pub fn submit(
        &self,
        request: Bytes,
        only_in_term: u64,
    ) -> Result<impl Future<Output = Result<R, ProposeError>> + Send + 'static, ProposeError> {
        self.hand_over(Command { request, only_in_term, ..Command::default() })
    }

    fn hand_over(
        &self,
        command: Command,
    ) -> Result<impl Future<Output = Result<R, ProposeError>> + Send + 'static, ProposeError> {
        self.check_disk()?;
        let progress = &self.links.progress;
        let behind = progress.committed_index().saturating_sub(progress.applied_index());
        // One that applies nothing has only its own alarm to propose.
        let is_late = behind > limits::APPLY_LAG_ENTRIES && progress.out_of_service().is_none();
        if is_late || self.waiters.are_full() {
            return Err(ProposeError::TooManyRequests);
        }
        let receiver = {
            let mut outbox = lock(&self.outbox);
            let deadline = Instant::now() + self.links.request_timeout;
            let (number, receiver) = self.waiters.register(deadline, command.request.len());
            let origin = ProposalId {
                member_id: self.links.member_id,
                incarnation: self.links.incarnation,
                request_id: (self.number << SHARD_SHIFT) | number,
            };
            let command = Command { origin, ..command };
            outbox.push(Proposal { command, deadline });
            receiver
        };
        self.outbox_filled.notify_one();
        Ok(async move { receiver.await.map_err(|_| ProposeError::Stopped)? })
    }

    /// A follower with a stalled disk takes no entries, so its clients would only wait for their timeout.
    fn check_disk(&self) -> Result<(), ProposeError> {
        let progress = &self.links.progress;
        match progress.disk.stall().filter(|_| !progress.is_leader()) {
            Some(reason) => Err(ProposeError::DiskStalled(reason)),
            None => Ok(()),
        }
    }

    /// How many commands wait for their outcome.
    pub fn pending(&self) -> usize {
        self.waiters.len()
    }

    /// Waits until this member has applied everything that was acknowledged anywhere before the call.
    pub async fn read_index(&self) -> Result<(), ProposeError> {
        self.check_disk()?;
        let (done, confirmed) = oneshot::channel();
        lock(&self.readers).push(done);
        self.readers_waiting.notify_one();
        match tokio::time::timeout(self.links.request_timeout, confirmed).await {
            Ok(result) => result.map_err(|_| ProposeError::Stopped)?,
            Err(_) => Err(ProposeError::TimedOut),
        }
    }

    /// The shard's own tasks; to be run on its runtime until the member stops. Later calls do nothing.
    pub async fn run(&self) {
        let Some(inbox) = lock(&self.inbox).take() else { return };
        tokio::join!(
            self.send_proposals(),
            self.send_read_rounds(),
            self.deliver(inbox),
            self.expire()
        );
    }

    async fn send_proposals(&self) {
        loop {
            self.outbox_filled.notified().await;
            let batch = std::mem::take(&mut *lock(&self.outbox));
            if !batch.is_empty() && self.links.proposals.send(batch).await.is_err() {
                return;
            }
        }
    }

    /// One round at a time: reads that arrive while one is under way share the next.
    async fn send_read_rounds(&self) {
        loop {
            self.readers_waiting.notified().await;
            self.gather_readers().await;
            let readers = std::mem::take(&mut *lock(&self.readers));
            if readers.is_empty() {
                continue;
            }
            let (reply, answer) = oneshot::channel();
            if self.links.read_rounds.send(ReadIndexBatch { reply }).await.is_err() {
                return;
            }
            let result = answer.await.unwrap_or(Err(ProposeError::Stopped));
            for reader in readers {
                // A client that has gone away no longer listens.
                drop(reader.send(result.clone()));
            }
        }
    }

    /// Waits as long as each turn of the runtime brings more readers: where nothing else is to be done that takes a
    /// microsecond or two, and on a processor that cannot keep up a round is shared by many.
    async fn gather_readers(&self) {
        let since = Instant::now();
        let mut seen = 0;
        while since.elapsed() < limits::GATHER_TIME {
            let waiting = lock(&self.readers).len();
            if waiting == seen {
                return;
            }
            seen = waiting;
            // The first brings in what the sockets have, the second what becomes of it.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        }
    }

    async fn deliver(&self, mut inbox: mpsc::UnboundedReceiver<Vec<(u64, Completion<R>)>>) {
        while let Some(completions) = inbox.recv().await {
            self.waiters.complete(completions);
        }
    }

    async fn expire(&self) {
        loop {
            let now = Instant::now();
            let next = self.waiters.expire(now);
            // They would not be proposed any more, and count for nothing.
            lock(&self.outbox).retain(|proposal| proposal.deadline > now);
            // Who comes meanwhile has all its time before it.
            tokio::time::sleep_until(next.unwrap_or(now + self.links.request_timeout).into()).await;
        }
    }
}

/// All shards of this member, and the way from an origin to its waiter.
pub struct RaftHandles<R> {
    member_id: u64,
    incarnation: u64,
    shards: Vec<Arc<RaftHandle<R>>>,
}

impl<R: Send + 'static> RaftHandles<R> {
    /// One for each of `count` client runtimes, and one for the member itself.
    pub fn new(count: usize, links: &RaftChannels) -> Self {
        let shards =
            (0..=count as u64).map(|number| Arc::new(RaftHandle::new(number, links.clone())));
        Self {
            member_id: links.member_id,
            incarnation: links.incarnation,
            shards: shards.collect(),
        }
    }

    pub fn of_clients(&self) -> usize {
        self.shards.len() - 1
    }

    /// The shard of a client runtime.
    pub fn get(&self, number: usize) -> Option<Arc<RaftHandle<R>>> {
        let of_clients = self.shards.split_last().map_or(&[][..], |(_, rest)| rest);
        of_clients.get(number).cloned()
    }

    /// The shard of the member itself.
    pub fn own(&self) -> Arc<RaftHandle<R>> {
        self.shards[self.shards.len() - 1].clone()
    }

    /// Hands results to their waiters, one hand-off a shard. Those of other members, and of this member before its
    /// last restart, have nobody waiting here.
    pub fn complete(&self, results: impl IntoIterator<Item = (ProposalId, Completion<R>)>) {
        let mut batches: Vec<Vec<(u64, Completion<R>)>> = Vec::new();
        batches.resize_with(self.shards.len(), Vec::new);
        for (origin, completion) in results {
            let Some((shard, number)) = self.locate(origin) else { continue };
            if let Some(batch) = batches.get_mut(shard) {
                batch.push((number, completion));
            }
        }
        for (shard, batch) in self.shards.iter().zip(batches) {
            if !batch.is_empty() {
                // A shard whose runtime has ended has no clients left.
                drop(shard.completions.send(batch));
            }
        }
    }

    /// The shard and the number of a waiter of this process.
    fn locate(&self, origin: ProposalId) -> Option<(usize, u64)> {
        let is_own = origin.member_id == self.member_id && origin.incarnation == self.incarnation;
        let shard = (origin.request_id >> SHARD_SHIFT) as usize;
        is_own.then_some((shard, origin.request_id & ((1 << SHARD_SHIFT) - 1)))
    }

    /// Removes a waiter whose caller has gone; false if it still waits, or is another member's.
    pub fn forget_if_abandoned(&self, origin: ProposalId) -> bool {
        let Some((shard, number)) = self.locate(origin) else { return false };
        self.shards.get(shard).is_some_and(|shard| shard.waiters.forget_if_abandoned(number))
    }

    /// Ends every wait for an outcome now, as its deadline would.
    pub fn time_out_all(&self) {
        for shard in &self.shards {
            shard.waiters.expire(Instant::now() + shard.links.request_timeout);
        }
    }

    pub fn fail(&self, origins: impl IntoIterator<Item = ProposalId>, error: ProposeError) {
        self.complete(origins.into_iter().map(|origin| (origin, Err(error.clone()))));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's `maxGapBetweenApplyAndCommitIndex`: who cannot keep up takes nothing more until he has.
    #[test]
    fn commands_are_refused_while_too_many_entries_wait_to_be_applied() {
        const APPLIED: u64 = 7;
        let progress = Arc::new(MemberStatus::new(APPLIED));
        let (proposals, _proposed) = mpsc::channel(1);
        let (read_rounds, _asked) = mpsc::channel(1);
        let links = RaftChannels {
            member_id: 1,
            incarnation: 2,
            request_timeout: Duration::from_secs(1),
            progress: progress.clone(),
            proposals,
            read_rounds,
        };
        let shard = RaftHandle::<()>::new(0, links);
        let refusal = || shard.submit(Bytes::new(), 0).err();

        progress.set_committed(APPLIED + 5_000);
        assert_eq!(refusal(), None);
        progress.set_committed(APPLIED + 5_001);
        assert_eq!(refusal(), Some(ProposeError::TooManyRequests));
        assert_eq!(shard.pending(), 1, "nobody waits for what was refused");
        // One that is out of service applies nothing, and has its own alarm to propose.
        progress.set_corrupt(true);
        assert_eq!(refusal(), None);
        progress.set_corrupt(false);
        progress.set_applied(APPLIED + 1, None);
        assert_eq!(refusal(), None);
    }
}
