//! Streams of a leader, with a clock that stands still.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::BoxStream;
use openraft::entry::EntryPayload;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc;
use tokio::time::advance;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;
use crate::raft::transport::append_acks::Acknowledgements;
use crate::raft::types::{Entry, LeaderId, Member, Membership, StoredMembership, Vote};

const LEARNER: u64 = 9;
const TOO_LONG: Duration = limits::THRIFT_PATIENCE.saturating_mul(2);

fn id(index: u64) -> LogId {
    LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
}

fn seats(voters: u64) -> Arc<SpareSeats> {
    let voters: BTreeSet<u64> = (1..=voters).collect();
    let member = |id: &u64| (*id, Member::initial(String::new(), Vec::new()));
    let members: BTreeMap<_, _> = voters.iter().chain([&LEARNER]).map(member).collect();
    let membership = Membership::new(vec![voters], members).expect("a membership");
    let progress = Arc::new(MemberStatus::new(0));
    progress.set_membership(Arc::new(StoredMembership::new(None, membership)));
    Arc::new(SpareSeats::new(progress))
}

/// A request as the follower gets it: its entries are those behind `previous`, up to `last`.
#[derive(Debug, PartialEq, Eq)]
struct Sent {
    previous: u64,
    last: u64,
    committed: u64,
    is_unhurried: bool,
}

fn hurried(previous: u64, last: u64, committed: u64) -> Sent {
    Sent { previous, last, committed, is_unhurried: false }
}

fn unhurried(previous: u64, last: u64, committed: u64) -> Sent {
    Sent { previous, last, committed, is_unhurried: true }
}

/// Makes requests as openraft does.
struct Replication {
    thrift: Thrift,
    requests: mpsc::UnboundedSender<Request>,
    paced: BoxStream<'static, Paced>,
    last: u64,
    committed: u64,
}

impl Replication {
    fn to(member_id: u64, seats: &Arc<SpareSeats>) -> Self {
        let thrift = Thrift::new(member_id, seats.clone());
        let (requests, made) = mpsc::unbounded_channel();
        let paced = thrift.clone().pace(UnboundedReceiverStream::new(made)).boxed();
        Self { thrift, requests, paced, last: 0, committed: 0 }
    }

    /// The first entry is committed before the follower has answered.
    fn outrun(mut self) -> Self {
        assert_eq!(self.append(1), [hurried(0, 1, 0)]);
        assert_eq!(self.commit(1), [hurried(1, 1, 1)]);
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
        self.requests.send(request).expect("the stream is there");
        self.sent()
    }

    fn commit(&mut self, index: u64) -> Vec<Sent> {
        self.committed = index;
        self.append(0)
    }

    fn is_spare(&mut self) -> bool {
        self.append(1).is_empty()
    }

    fn sent(&mut self) -> Vec<Sent> {
        let index = |id: Option<LogId>| id.expect("all requests here have one").index;
        let sent = |Paced { request, is_unhurried }| Sent {
            previous: index(request.prev_log_id),
            last: index(end_of(&request)),
            committed: index(request.leader_commit),
            is_unhurried,
        };
        let next = || tokio::task::unconstrained(self.paced.next()).now_or_never()?;
        std::iter::from_fn(next).map(sent).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_gets_entries_when_they_are_committed() {
    let mut follower = Replication::to(2, &seats(3)).outrun();
    assert_eq!(follower.append(1), []);
    assert_eq!(follower.append(2), []);
    assert_eq!(follower.commit(2), [unhurried(1, 2, 2)]);
    assert_eq!(follower.commit(4), [unhurried(2, 4, 4)]);
}

#[tokio::test(start_paused = true)]
async fn it_is_needed_again_where_the_others_stall_and_after_many_writes() {
    let seats = seats(3);
    let mut follower = Replication::to(2, &seats).outrun();
    assert!(follower.is_spare());
    advance(TOO_LONG).await;
    assert_eq!(follower.sent(), [hurried(1, 2, 1)]);
    assert!(!follower.is_spare());

    let mut other = Replication::to(3, &seats).outrun();
    for _ in 0..limits::THRIFT_WRITES {
        assert!(other.is_spare());
        other.commit(other.last);
    }
    assert!(!other.is_spare());
}

#[tokio::test(start_paused = true)]
async fn who_answers_first_or_catches_up_is_not_spare_and_nobody_in_a_slow_cluster() {
    let [mut quick, mut behind, mut slow] = [2, 3, 4].map(|id| Replication::to(id, &seats(5)));
    quick.append(1);
    quick.thrift.acknowledged(Some(id(1)));
    quick.commit(1);
    assert!(!quick.is_spare());

    behind.committed = 2;
    assert_eq!(behind.append(1), [hurried(0, 1, 2)]);
    assert_eq!(behind.append(1), [hurried(1, 2, 2)]);

    slow.append(1);
    advance(TOO_LONG).await;
    slow.commit(1);
    assert!(!slow.is_spare());
}

#[tokio::test(start_paused = true)]
async fn a_quorum_is_left_and_no_learner_is_spare() {
    for (voters, expected) in [(2, 0), (3, 1), (4, 1), (5, 2)] {
        let seats = seats(voters);
        assert!(!Replication::to(LEARNER, &seats).outrun().is_spare());
        let mut followers: Vec<_> =
            (2..=voters).map(|id| Replication::to(id, &seats).outrun()).collect();
        followers.retain_mut(Replication::is_spare);
        assert_eq!(followers.len(), expected, "of {voters} voters");
    }
}

/// The module's invariants, together with those of `acknowledgements`, on which linearizable reads stand.
#[tokio::test(start_paused = true)]
async fn nothing_is_lost_and_no_answer_vouches_for_a_younger_request() {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut follower = Replication::to(2, &seats(3));
    let acknowledgements = Acknowledgements::default();
    // Where requests end, and at which step they were made, or sent.
    let (mut made, mut unanswered) = (BTreeMap::new(), VecDeque::new());
    let (mut received, mut told, mut saved) = (0, 0, 0);
    for step in 0..20_000 {
        let choice = random.random_range(0..20);
        let sent = match choice {
            0 => advance(TOO_LONG).map(|()| follower.sent()).await,
            1..10 => {
                follower.committed = random.random_range(follower.committed..=follower.last);
                let sent = follower.append(random.random_range(0..3));
                made.insert(follower.last, step);
                sent
            }
            _ => {
                let Some((end, sent_at)) = unanswered.pop_front() else { continue };
                follower.thrift.acknowledged(Some(id(end)));
                let is_told = acknowledgements.settle(Some(id(end)));
                assert!(!is_told || made[&end] <= sent_at, "the answer for {end} is too old");
                continue;
            }
        };
        for Sent { previous, last, committed, is_unhurried } in sent {
            assert_eq!(previous, received);
            assert!(!is_unhurried || last <= follower.committed);
            if acknowledgements.expect(Some(id(last)), last > previous) {
                unanswered.push_back((last, step));
            }
            (received, told, saved) = (last, committed, saved + u32::from(is_unhurried));
        }
        assert_eq!(told, follower.committed);
        assert!(choice != 0 || received == follower.last, "entries are held for too long");
    }
    assert!(saved > 1_000, "the follower was hardly ever spare: {saved}");
}
