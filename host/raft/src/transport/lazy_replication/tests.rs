//! Tests of lazy replication on a leader's append streams, with a paused clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use openraft::entry::EntryPayload;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio::time::advance;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;
use crate::types::{Entry, LeaderId, Member, Membership, StoredMembership, Vote};

const LEARNER: u64 = 9;
const TOO_LONG: Duration = limits::LAZY_REPLICATION_TIMEOUT.saturating_mul(2);

fn id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
}

fn permits(voters: u64) -> Arc<LazyPermits> {
    let voters: BTreeSet<u64> = (1..=voters).collect();
    let member = |id: &u64| (*id, Member::initial(String::new(), Vec::new()));
    let members: BTreeMap<_, _> = voters.iter().chain([&LEARNER]).map(member).collect();
    let membership = Membership::new(vec![voters], members).expect("a membership");
    let status = Arc::new(MembershipStatus::default());
    status.set_latest(Arc::new(StoredMembership::new(None, membership)));
    Arc::new(LazyPermits::new(status))
}

/// A request as the follower receives it, with the entries after `previous` up to `last`.
#[derive(Debug, PartialEq, Eq)]
struct Sent {
    previous: u64,
    last: u64,
    committed: u64,
    is_deferrable: bool,
}

fn urgent(previous: u64, last: u64, committed: u64) -> Sent {
    Sent { previous, last, committed, is_deferrable: false }
}

fn deferrable(previous: u64, last: u64, committed: u64) -> Sent {
    Sent { previous, last, committed, is_deferrable: true }
}

/// Produces requests as openraft does.
struct Replication {
    lazy: LazyReplication,
    requests: mpsc::UnboundedSender<Request>,
    paced: BoxStream<'static, Paced>,
    last: u64,
    committed: u64,
}

impl Replication {
    fn to(member_id: u64, permits: &Arc<LazyPermits>) -> Self {
        let lazy = LazyReplication::new(member_id, permits.clone());
        let (requests, made) = mpsc::unbounded_channel();
        let paced = lazy.clone().pace(UnboundedReceiverStream::new(made)).boxed();
        Self { lazy, requests, paced, last: 0, committed: 0 }
    }

    /// Commits the first entry before the follower has responded.
    fn outrun(mut self) -> Self {
        assert_eq!(self.append(1), [urgent(0, 1, 0)]);
        assert_eq!(self.commit(1), [urgent(1, 1, 1)]);
        self
    }

    fn append(&mut self, entries: u64) -> Vec<Sent> {
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        let request = Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(self.last)),
            entries: (self.last + 1..=self.last + entries).map(entry).collect(),
            leader_commit: Some(id(self.committed)),
        };
        self.last += entries;
        self.requests.send(request).expect("the stream is open");
        self.sent()
    }

    fn commit(&mut self, index: u64) -> Vec<Sent> {
        self.committed = index;
        self.append(0)
    }

    fn is_lazy(&mut self) -> bool {
        self.append(1).is_empty()
    }

    fn sent(&mut self) -> Vec<Sent> {
        let index = |id: Option<LogId>| id.expect("all requests here have one").index;
        let sent = |Paced { request, is_deferrable }| Sent {
            previous: index(request.prev_log_id),
            last: index(end_of(&request)),
            committed: index(request.leader_commit),
            is_deferrable,
        };
        let next = || tokio::task::unconstrained(self.paced.next()).now_or_never()?;
        std::iter::from_fn(next).map(sent).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn lazy_follower_gets_entries_once_committed() {
    let mut follower = Replication::to(2, &permits(3)).outrun();
    assert_eq!(follower.append(1), []);
    assert_eq!(follower.append(2), []);
    assert_eq!(follower.commit(2), [deferrable(1, 2, 2)]);
    assert_eq!(follower.commit(4), [deferrable(2, 4, 4)]);
}

#[tokio::test(start_paused = true)]
async fn follower_turns_eager_on_a_stall_and_after_many_writes() {
    let permits = permits(3);
    let mut follower = Replication::to(2, &permits).outrun();
    assert!(follower.is_lazy());
    advance(TOO_LONG).await;
    assert_eq!(follower.sent(), [urgent(1, 2, 1)]);
    assert!(!follower.is_lazy());

    let mut other = Replication::to(3, &permits).outrun();
    for _ in 0..limits::LAZY_REPLICATION_PROBE_WRITES {
        assert!(other.is_lazy());
        other.commit(other.last);
    }
    assert!(!other.is_lazy());
}

#[tokio::test(start_paused = true)]
async fn follower_stays_eager_if_fast_catching_up_or_in_a_slow_cluster() {
    let [mut quick, mut behind, mut slow] = [2, 3, 4].map(|id| Replication::to(id, &permits(5)));
    quick.append(1);
    quick.lazy.acknowledged(Some(id(1)));
    quick.commit(1);
    assert!(!quick.is_lazy());

    behind.committed = 2;
    assert_eq!(behind.append(1), [urgent(0, 1, 2)]);
    assert_eq!(behind.append(1), [urgent(1, 2, 2)]);

    slow.append(1);
    advance(TOO_LONG).await;
    slow.commit(1);
    assert!(!slow.is_lazy());
}

#[tokio::test(start_paused = true)]
async fn quorum_and_learners_stay_eager() {
    for (voters, expected) in [(2, 0), (3, 1), (4, 1), (5, 2)] {
        let permits = permits(voters);
        assert!(!Replication::to(LEARNER, &permits).outrun().is_lazy());
        let mut followers: Vec<_> =
            (2..=voters).map(|id| Replication::to(id, &permits).outrun()).collect();
        followers.retain_mut(Replication::is_lazy);
        assert_eq!(followers.len(), expected, "of {voters} voters");
    }
}

#[tokio::test(start_paused = true)]
async fn no_entry_is_lost_and_no_commit_index_is_delayed() {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut follower = Replication::to(2, &permits(3));
    // The last index of each request that awaits a response.
    let mut unanswered = VecDeque::new();
    let (mut received, mut sent_commit, mut saved) = (0, 0, 0);
    for _ in 0..20_000 {
        let choice = random.random_range(0..20);
        let sent = match choice {
            0 => advance(TOO_LONG).map(|()| follower.sent()).await,
            1..10 => {
                follower.committed = random.random_range(follower.committed..=follower.last);
                follower.append(random.random_range(0..3))
            }
            _ => {
                let Some(end) = unanswered.pop_front() else { continue };
                follower.lazy.acknowledged(Some(id(end)));
                continue;
            }
        };
        for Sent { previous, last, committed, is_deferrable } in sent {
            assert_eq!(previous, received);
            assert!(!is_deferrable || last <= follower.committed);
            if last > previous {
                unanswered.push_back(last);
            }
            (received, sent_commit, saved) = (last, committed, saved + u32::from(is_deferrable));
        }
        assert_eq!(sent_commit, follower.committed);
        assert!(choice != 0 || received == follower.last, "entries are held for too long");
    }
    assert!(saved > 1_000, "the follower was rarely lazy: {saved}");
}
