//! Lazy replication: entries go immediately to the followers that a quorum needs, and to the others
//! once committed.
//!
//! A write normally costs a follower two messages (the entry, then the commit index), an fsync and
//! a response. A *lazy* follower gets one message with both. It applies the entry just as early,
//! and persists it together with later ones (`log::sync_scheduler`).
//!
//! ```text
//!               a write commits quickly, before the follower has responded
//!      eager ──────────────────────────────────────────────────────────────────> lazy
//!            <──────────────────────────────────────────────────────────────────
//!               a write does not commit quickly without it, or after many writes
//! ```
//!
//! "Quickly" means within `limits::LAZY_REPLICATION_TIMEOUT`, which is also the extra latency of
//! the writes in flight when an eager follower stalls or dies. If disks, network or CPUs are slower
//! than that, no follower is lazy.
//!
//! Invariants:
//! - Entries are only delayed, never reordered or dropped. To Raft this looks like a slow network.
//!   No quorum is counted here.
//! - A commit index is never delayed.
//! - An empty request is omitted only if a request that ends at the same entry is still unsent.
//!
//! Without lazy replication, the benchmark `put-1` on three members uses about 30 % more CPU per put.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use instar_env::RarePath;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::limits;
use crate::status::MembershipStatus;
use crate::types::{LogId, TypeConfig, end_of};

#[cfg(test)]
mod tests;

type Request = AppendEntriesRequest<TypeConfig>;

/// A request that is due to be sent.
pub struct Paced {
    pub request: Request,
    /// Whether a quorum has already persisted its entries, so that the follower may defer its
    /// fsync.
    pub is_deferrable: bool,
}

/// The lazy replication state of one append stream.
#[derive(Clone)]
pub struct LazyReplication(Arc<Mutex<Follower>>);

impl LazyReplication {
    pub fn new(member_id: u64, permits: Arc<LazyPermits>) -> Self {
        let mode = Mode::Eager;
        let held = VecDeque::new();
        let follower =
            Follower { member_id, permits, mode, held, committed: None, sent_commit: None };
        Self(Arc::new(Mutex::new(follower)))
    }

    /// Yields each of openraft's requests when it is due.
    pub fn pace(self, requests: impl Stream<Item = Request> + Unpin) -> impl Stream<Item = Paced> {
        stream::unfold((self, requests.fuse()), |(pacer, mut requests)| async move {
            let paced = pacer.next(&mut requests).await?;
            debug_assert!(
                !paced.is_deferrable || end_of(&paced.request) <= paced.request.leader_commit,
                "a follower may defer only entries that a quorum has persisted"
            );
            pacer.0.lock().sent_commit = paced.request.leader_commit;
            Some((paced, (pacer, requests)))
        })
    }

    /// Records that the follower has persisted the log up to `matching`.
    pub fn acknowledged(&self, matching: Option<LogId>) {
        let mut follower = self.0.lock();
        if matches!(follower.mode, Mode::Probing { end, .. } if end <= matching) {
            follower.mode = Mode::Eager;
        }
    }

    async fn next(&self, requests: &mut (impl Stream<Item = Request> + Unpin)) -> Option<Paced> {
        loop {
            if let Some(paced) = self.0.lock().release() {
                return Some(paced);
            }
            let deadline = self.0.lock().held.front().map(|(_, deadline)| *deadline);
            let request = match deadline {
                None => Some(requests.next().await?),
                Some(deadline) => timeout_at(deadline, requests.next()).await.ok().flatten(),
            };
            let Some(request) = request else {
                self.0.lock().mode = Mode::Eager;
                continue;
            };
            if let Some(request) = self.0.lock().take(request) {
                return Some(Paced { request, is_deferrable: false });
            }
        }
    }
}

struct Follower {
    member_id: u64,
    permits: Arc<LazyPermits>,
    mode: Mode,
    /// Delayed requests with entries, and the deadline for sending each.
    held: VecDeque<(Request, Instant)>,
    /// The latest commit index, and the latest one that was sent.
    committed: Option<LogId>,
    sent_commit: Option<LogId>,
}

enum Mode {
    Eager,
    /// Eager, with entries in flight that will show whether the quorum needs this follower.
    Probing {
        end: Option<LogId>,
        deadline: Instant,
    },
    Lazy {
        writes_left: u32,
        _permit: Permit,
    },
}

impl Follower {
    /// Takes openraft's next request, and returns it if it is to be sent now, unchanged.
    fn take(&mut self, request: Request) -> Option<Request> {
        self.committed = request.leader_commit;
        self.end_probe();
        if request.entries.is_empty() {
            return self.held.is_empty().then_some(request);
        }
        let end = end_of(&request);
        let deadline = Instant::now() + limits::LAZY_REPLICATION_TIMEOUT;
        match &mut self.mode {
            Mode::Lazy { writes_left, .. } => {
                RarePath::FollowerLazy.reached();
                debug_assert!(
                    self.held.back().is_none_or(|(last, _)| end_of(last) == request.prev_log_id),
                    "held entries stay in order"
                );
                self.held.push_back((request, deadline));
                match writes_left {
                    0 => self.mode = Mode::Eager,
                    _ => *writes_left -= 1,
                }
                return None;
            }
            // Entries that are already committed are catch-up traffic, and useless as a probe.
            Mode::Eager if end > self.committed => {
                self.mode = Mode::Probing { end, deadline };
            }
            Mode::Eager | Mode::Probing { .. } => {}
        }
        Some(request)
    }

    /// Ends the probe if its entries were committed before the follower responded.
    fn end_probe(&mut self) {
        if let Mode::Probing { end, deadline } = self.mode
            && end <= self.committed
        {
            self.mode = Mode::Eager;
            if Instant::now() < deadline
                && let Some(_permit) = self.permits.take(self.member_id)
            {
                self.mode =
                    Mode::Lazy { writes_left: limits::LAZY_REPLICATION_PROBE_WRITES, _permit };
            }
        }
    }

    /// The next due request: the first held one, or an empty one with a new commit index.
    fn release(&mut self) -> Option<Paced> {
        let (first, _) = self.held.front()?;
        let leader_commit = self.committed;
        let is_deferrable = end_of(first) <= leader_commit;
        if is_deferrable || !matches!(self.mode, Mode::Lazy { .. }) {
            let (first, _) = self.held.pop_front()?;
            return Some(Paced { request: Request { leader_commit, ..first }, is_deferrable });
        }
        let request = Request { entries: Vec::new(), leader_commit, ..*first };
        (self.sent_commit < leader_commit).then_some(Paced { request, is_deferrable: false })
    }
}

/// Limits the lazy followers to as many as a quorum can spare. Otherwise two followers could both
/// become lazy and wait for each other.
pub struct LazyPermits {
    members: Arc<MembershipStatus>,
    /// Each lazy follower holds a clone.
    permit: Permit,
}

type Permit = Arc<()>;

impl LazyPermits {
    pub fn new(members: Arc<MembershipStatus>) -> Self {
        Self { members, permit: Permit::default() }
    }

    /// A replica always gets a permit. There is none for a voter during a joint configuration, or
    /// for another learner, whose promotion depends on how much of the log it has acknowledged.
    fn take(&self, member_id: u64) -> Option<Permit> {
        let membership = self.members.latest();
        if membership.get_node(&member_id).is_some_and(|member| member.attributes().is_replica) {
            return Some(Permit::default());
        }
        let [voters] = &membership.membership().get_joint_config()[..] else { return None };
        let taken = Arc::strong_count(&self.permit) - 1;
        (voters.contains(&member_id) && taken < (voters.len() - 1) / 2).then(|| self.permit.clone())
    }
}
