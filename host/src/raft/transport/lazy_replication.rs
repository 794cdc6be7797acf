//! Entries go at once to the followers that a quorum needs, and to the others when they are committed.
//!
//! A write costs a follower two messages (the entry, and that it is committed), an fsync and an answer. One that is *spare*
//! gets one message that says both. It applies the entry as early as it would have, and brings it to disk together with the
//! next ones (`log_pace`).
//!
//! ```text
//!               a write is committed soon, and before the follower has answered
//!     needed ──────────────────────────────────────────────────────────────────> spare
//!            <──────────────────────────────────────────────────────────────────
//!               a write is not committed soon without it; or after many writes
//! ```
//!
//! "Soon" is `limits::THRIFT_PATIENCE`: so much later are the writes under way when a needed member stalls or dies. Where
//! disks, networks or processors are slower than that, nobody is spare.
//!
//! Invariants:
//! - Entries are delayed, never reordered or dropped; to raft that is a slow network. No quorum is counted here.
//! - No commit index is held back.
//! - A request without entries is left out only where one that ends at the same entry has yet to be sent: the answer to
//!   that one is younger than both, and may vouch for them (`acknowledgements`).

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{Stream, StreamExt, stream};
use instar_config::limits;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::raft::status::MemberStatus;
use crate::raft::types::{LogId, TypeConfig, end_of};

#[cfg(test)]
mod tests;

type Request = AppendEntriesRequest<TypeConfig>;

/// A request that is to be sent now.
pub struct Paced {
    pub request: Request,
    /// Whether a quorum has its entries on disk, and nobody waits for the answer.
    pub is_unhurried: bool,
}

/// Of one append stream.
#[derive(Clone)]
pub struct Thrift(Arc<Mutex<Follower>>);

impl Thrift {
    pub fn new(member_id: u64, seats: Arc<SpareSeats>) -> Self {
        let (standing, held) = (Standing::Needed, VecDeque::new());
        let follower = Follower { member_id, seats, standing, held, committed: None, told: None };
        Self(Arc::new(Mutex::new(follower)))
    }

    /// openraft's requests, each when it is to be sent.
    pub fn pace(self, requests: impl Stream<Item = Request> + Unpin) -> impl Stream<Item = Paced> {
        stream::unfold((self, requests.fuse()), |(thrift, mut requests)| async move {
            let paced = thrift.next(&mut requests).await?;
            thrift.follower().told = paced.request.leader_commit;
            Some((paced, (thrift, requests)))
        })
    }

    /// The follower has on disk what ends at `matching`.
    pub fn acknowledged(&self, matching: Option<LogId>) {
        let mut follower = self.follower();
        if matches!(follower.standing, Standing::Racing { end, .. } if end <= matching) {
            follower.standing = Standing::Needed;
        }
    }

    async fn next(&self, requests: &mut (impl Stream<Item = Request> + Unpin)) -> Option<Paced> {
        loop {
            if let Some(paced) = self.follower().release() {
                return Some(paced);
            }
            let deadline = self.follower().held.front().map(|(_, deadline)| *deadline);
            let request = match deadline {
                None => Some(requests.next().await?),
                Some(deadline) => timeout_at(deadline, requests.next()).await.ok().flatten(),
            };
            let Some(request) = request else {
                self.follower().standing = Standing::Needed;
                continue;
            };
            if let Some(request) = self.follower().take(request) {
                return Some(Paced { request, is_unhurried: false });
            }
        }
    }

    fn follower(&self) -> MutexGuard<'_, Follower> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Follower {
    member_id: u64,
    seats: Arc<SpareSeats>,
    standing: Standing,
    /// Requests with entries, and when each is sent at the latest.
    held: VecDeque<(Request, Instant)>,
    /// The latest commit index, and the latest one that was sent.
    committed: Option<LogId>,
    told: Option<LogId>,
}

enum Standing {
    Needed,
    /// The same, with entries under way that will show whether it is.
    Racing {
        end: Option<LogId>,
        deadline: Instant,
    },
    Spare {
        writes_left: u32,
        _seat: Seat,
    },
}

impl Follower {
    /// Takes openraft's next request, and gives it back if it is to be sent as it is.
    fn take(&mut self, request: Request) -> Option<Request> {
        self.committed = request.leader_commit;
        self.end_race();
        if request.entries.is_empty() {
            return self.held.is_empty().then_some(request);
        }
        let (end, deadline) = (end_of(&request), Instant::now() + limits::THRIFT_PATIENCE);
        match &mut self.standing {
            Standing::Spare { writes_left, .. } => {
                self.held.push_back((request, deadline));
                match writes_left {
                    0 => self.standing = Standing::Needed,
                    _ => *writes_left -= 1,
                }
                return None;
            }
            // What a follower is sent to catch up shows nothing.
            Standing::Needed if end > self.committed => {
                self.standing = Standing::Racing { end, deadline };
            }
            Standing::Needed | Standing::Racing { .. } => {}
        }
        Some(request)
    }

    /// If what the follower has not answered is committed.
    fn end_race(&mut self) {
        if let Standing::Racing { end, deadline } = self.standing
            && end <= self.committed
        {
            let seat = self.seats.take(self.member_id).filter(|_| Instant::now() < deadline);
            let spare = |_seat| Standing::Spare { writes_left: limits::THRIFT_WRITES, _seat };
            self.standing = seat.map_or(Standing::Needed, spare);
        }
    }

    /// What is to be sent now of what is held, or before it.
    fn release(&mut self) -> Option<Paced> {
        let (first, _) = self.held.front()?;
        let leader_commit = self.committed;
        let is_unhurried = end_of(first) <= leader_commit;
        if is_unhurried || !matches!(self.standing, Standing::Spare { .. }) {
            let (first, _) = self.held.pop_front()?;
            return Some(Paced { request: Request { leader_commit, ..first }, is_unhurried });
        }
        let request = Request { entries: Vec::new(), leader_commit, ..*first };
        (self.told < leader_commit).then_some(Paced { request, is_unhurried: false })
    }
}

/// As many as a quorum can do without. Two followers that have each lost a race would else wait for each other.
pub struct SpareSeats {
    progress: Arc<MemberStatus>,
    /// Whoever is spare has a clone.
    seat: Seat,
}

type Seat = Arc<()>;

impl SpareSeats {
    pub fn new(progress: Arc<MemberStatus>) -> Self {
        Self { progress, seat: Seat::default() }
    }

    /// None while the voters change, and for a learner, which is promoted by how much of the log it has acknowledged.
    fn take(&self, member_id: u64) -> Option<Seat> {
        let membership = self.progress.membership();
        let [voters] = &membership.membership().get_joint_config()[..] else { return None };
        let taken = Arc::strong_count(&self.seat) - 1;
        (voters.contains(&member_id) && taken < (voters.len() - 1) / 2).then(|| self.seat.clone())
    }
}
