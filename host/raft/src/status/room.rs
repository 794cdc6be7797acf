//! The disk space that the cluster has for new writes (its *room*), as this member knows it.
//!
//! A write needs room on the leader and on enough followers to form a quorum. Each follower reports its room
//! in its heartbeat responses. The leader computes the cluster's room from those reports, and sends it in its
//! heartbeats. A minority of followers with full disks therefore blocks no write, and falls behind instead
//! (`peer_service::disk_space`). No alarm is raised, so writes resume as soon as there is room.
//!
//! Invariant: the writes that this member has applied since a report are subtracted from the reported room,
//! so that an old report does not admit writes into space that those writes have taken.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use instar_storage::DiskBudget;
use instar_storage::budget::{COPIES_PER_WRITE, DataFile, UNLIMITED_BYTES, Work};
use parking_lot::Mutex;

use super::leader::LeaderStatus;
use super::members::MembershipStatus;
use crate::limits;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// One member's writes in flight may take the room divided by this, because other members admit writes too.
/// Small writes may take twice as much, so that a queue of large writes does not hold them up.
const IN_FLIGHT_DIVISOR: u64 = 4;

/// The room that a peer has reported. It is stored as the value that `DiskBudget::charged_bytes` will have
/// when that room is used up, so it shrinks as this member applies writes.
#[derive(Debug)]
pub struct ReportedRoom(AtomicI64);

impl Default for ReportedRoom {
    fn default() -> Self {
        Self(Self::UNKNOWN.into())
    }
}

impl ReportedRoom {
    const UNKNOWN: i64 = -1;

    /// `bytes` is `None` if the room is unknown.
    pub fn set(&self, bytes: Option<u64>, budget: &DiskBudget) {
        let limit = bytes.map(|it| it.min(UNLIMITED_BYTES).cast_signed() + budget.charged_bytes());
        self.0.store(limit.unwrap_or(Self::UNKNOWN), Relaxed);
    }

    pub fn get(&self, budget: &DiskBudget) -> Option<u64> {
        match self.0.load(Relaxed) {
            Self::UNKNOWN => None,
            limit => Some((limit - budget.charged_bytes()).max(0).cast_unsigned()),
        }
    }
}

/// What the leader knows of a follower that responds. The derived order puts the best followers last: those
/// that take entries, and among them those with the most room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FollowerRoom {
    /// False while the follower may need a snapshot. The snapshot may not fit on its disk, so the leader prefers
    /// to count on other followers.
    pub takes_entries: bool,
    pub bytes: u64,
    pub id: u64,
}

impl FollowerRoom {
    /// The least room among the best `quorum - 1` followers, which form a quorum with the leader. `None` if
    /// the leader needs no follower, or too few respond.
    pub fn of_quorum(mut followers: Vec<Self>, quorum: usize) -> Option<u64> {
        followers.sort_unstable();
        let first = followers.len().checked_sub(quorum - 1)?;
        followers[first..].iter().map(|it| it.bytes).min()
    }
}

/// Why a write was not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoRoom {
    Full,
    /// Other writes in flight hold the room.
    Busy,
}

#[derive(Debug)]
pub struct WriteRoom {
    budget: DiskBudget,
    leader: Arc<LeaderStatus>,
    members: Arc<MembershipStatus>,
    /// On the leader: `FollowerRoom::of_quorum`. On other members: the cluster's room, from the leader's
    /// heartbeats.
    reported: ReportedRoom,
    in_flight_bytes: AtomicU64,
    shortage: Mutex<Shortage>,
}

/// How long each lack has lasted, as of the last `WriteRoom::tick`.
#[derive(Debug, Clone, Copy, Default)]
struct Shortage {
    without_room: Duration,
    without_own_room: Duration,
    /// The time for which `DiskBudget::freed_bytes` has had the value `freed_bytes`.
    without_freeing: Duration,
    freed_bytes: u64,
}

fn has_lasted(time: Duration) -> bool {
    time >= limits::DISK_ROOM_WAIT
}

/// Room for a write, until it is applied or has failed.
#[must_use]
pub struct Claim<'a> {
    room: &'a WriteRoom,
    bytes: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.room.in_flight_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl WriteRoom {
    pub(super) fn new(
        budget: DiskBudget,
        leader: Arc<LeaderStatus>,
        members: Arc<MembershipStatus>,
    ) -> Self {
        let (reported, shortage) = (ReportedRoom::default(), Mutex::default());
        Self { budget, leader, members, reported, in_flight_bytes: 0.into(), shortage }
    }

    pub fn set_reported(&self, bytes: Option<u64>) {
        self.reported.set(bytes, &self.budget);
    }

    pub fn bytes(&self) -> u64 {
        match self.reported.get(&self.budget) {
            Some(bytes) if !self.leader.is_leader() => bytes,
            Some(bytes) if self.members.has_several_voters() => bytes.min(self.budget.room_bytes()),
            _ => self.budget.room_bytes(),
        }
    }

    pub fn is_tight(&self) -> bool {
        self.bytes() < self.budget.tight_bytes()
    }

    /// Whether writes that grow the store are refused.
    pub fn is_full(&self) -> bool {
        self.bytes() == 0 && has_lasted(self.shortage.lock().without_room)
    }

    /// Whether no room has come and no space was freed for so long that waiting is pointless.
    fn is_settled(&self) -> bool {
        let shortage = *self.shortage.lock();
        has_lasted(shortage.without_room.min(shortage.without_freeing))
            && shortage.freed_bytes == self.budget.freed_bytes()
    }

    /// Claims room for a write of this size, if there is some now.
    pub fn try_claim(&self, bytes: u64) -> Result<Claim<'_>, NoRoom> {
        let room = self.bytes();
        // A write may exceed the room by one margin of the reserve. Large and small writes are therefore
        // refused from the same point on.
        if room == 0 || COPIES_PER_WRITE * bytes > room + self.budget.margin_bytes() {
            return Err(NoRoom::Full);
        }
        let shares = if bytes <= limits::DISK_SMALL_WRITE_BYTES { 2 } else { 1 };
        let others = COPIES_PER_WRITE * self.in_flight_bytes.fetch_add(bytes, Relaxed);
        let claim = Claim { room: self, bytes };
        if others <= room / IN_FLIGHT_DIVISOR * shares { Ok(claim) } else { Err(NoRoom::Busy) }
    }

    /// Like `try_claim`, but waits while room may still come.
    pub async fn claim(&self, bytes: u64) -> Result<Claim<'_>, NoRoom> {
        let deadline = Instant::now() + limits::DISK_ROOM_WAIT;
        loop {
            match self.try_claim(bytes) {
                Err(NoRoom::Full) if self.is_settled() => return Err(NoRoom::Full),
                Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                claimed => return claimed,
            }
        }
    }

    /// A message for the operator, if this member or the cluster has had no room for some time.
    pub fn shortage(&self) -> Option<String> {
        const REFUSED: &str = "writes that add data are refused until space is freed, or keys are \
                               deleted and compacted";
        let own = if has_lasted(self.shortage.lock().without_own_room) {
            self.budget.check(Work::AddData, self.budget.margin_bytes()).err()
        } else {
            None
        };
        match (own, self.is_full()) {
            (Some(own), true) if self.budget.room_for(DataFile::State) > 0 => Some(format!(
                "{own}; writes that add data are refused until space is freed on the disk of the log"
            )),
            (Some(own), true) => Some(format!("{own}; {REFUSED}")),
            (Some(own), false) => {
                Some(format!("{own}; this member falls behind once its reserve is used"))
            }
            (None, true) => Some(format!(
                "the disks of other members are full; {REFUSED}, or a stopped member that has room is started"
            )),
            (None, false) => None,
        }
    }

    /// Call it after each measurement, with the time since the last call. Returns whether a shortage has
    /// begun or ended.
    pub fn tick(&self, elapsed: Duration) -> bool {
        let extended = |time, goes_on| if goes_on { time + elapsed } else { Duration::ZERO };
        let (old, freed_bytes) = (*self.shortage.lock(), self.budget.freed_bytes());
        let new = Shortage {
            without_room: extended(old.without_room, self.bytes() == 0),
            without_own_room: extended(old.without_own_room, self.budget.room_bytes() == 0),
            without_freeing: extended(old.without_freeing, freed_bytes == old.freed_bytes),
            freed_bytes,
        };
        *self.shortage.lock() = new;
        has_lasted(old.without_room) != has_lasted(new.without_room)
            || has_lasted(old.without_own_room) != has_lasted(new.without_own_room)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn follower(room_bytes: u64) -> WriteRoom {
        let room =
            WriteRoom::new(DiskBudget::default(), Arc::new(LeaderStatus::new()), Arc::default());
        room.set_reported(Some(room_bytes));
        room
    }

    #[test]
    fn follower_that_needs_a_snapshot_counts_only_if_no_other_completes_the_quorum() {
        let current = |bytes| FollowerRoom { takes_entries: true, bytes, id: 0 };
        let behind = |bytes| FollowerRoom { takes_entries: false, bytes, id: 0 };
        for (followers, quorum, expected) in [
            (vec![current(0), current(9)], 2, Some(9)),
            (vec![current(0), behind(9)], 2, Some(0)),
            (vec![behind(9)], 2, Some(9)),
            (vec![behind(9), current(5), behind(0)], 3, Some(5)),
            (vec![current(9)], 3, None),
            (vec![], 1, None),
        ] {
            assert_eq!(
                FollowerRoom::of_quorum(followers.clone(), quorum),
                expected,
                "{followers:?}"
            );
        }
    }

    #[test]
    fn writes_in_flight_share_the_room() {
        let room = follower(10 * MIB);
        assert_eq!(room.try_claim(8 * MIB).err(), Some(NoRoom::Full));
        let first = room.try_claim(2 * MIB).unwrap();
        assert_eq!(room.try_claim(MIB).err(), Some(NoRoom::Busy));
        assert_eq!(room.try_claim(100).err(), None);
        drop(first);
        assert_eq!(room.try_claim(MIB).err(), None);
    }

    #[tokio::test]
    async fn writes_wait_until_the_shortage_has_lasted() {
        let room = follower(0);
        let attempt = || room.claim(1).now_or_never().map(Result::err);
        assert!(!room.tick(limits::DISK_ROOM_WAIT / 2));
        assert_eq!((attempt(), room.shortage()), (None, None));
        assert!(room.tick(limits::DISK_ROOM_WAIT / 2));
        assert_eq!(attempt(), Some(Some(NoRoom::Full)));
        assert!(room.shortage().unwrap().starts_with("the disks of other members"));
        room.set_reported(Some(1));
        assert_eq!((attempt(), room.shortage()), (Some(None), None));
    }
}
