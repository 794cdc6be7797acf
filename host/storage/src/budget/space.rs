//! The arithmetic of the disk budget: how much of a volume each kind of work may use.
//!
//! Every decision about disk space follows from `Space::usable`. Each kind of work must leave a different
//! amount of the reserve untouched. Writes that add data must leave all of it. Work that frees space may use
//! nearly all of it, so that a full member can recover.
//!
//! - The reserve is 16 MiB plus the size of the key index. On a volume under 64 MiB, its fixed part is a quarter of the
//!   volume's size at the member's start, and all thresholds shrink in proportion.
//! - The room is the space that the member may allocate, plus the unused parts of its own files, minus the reserve.
//!   With `--wal-dir`, the member reports the room of the fuller volume.
//! - The leader does not count the room of a member that is waiting for a snapshot. From the room of a lagging
//!   follower, it subtracts the space that the follower needs in order to catch up.
//! - If the quorum needs a follower that has stopped following, that follower accepts the entries after 3 s, because no
//!   delete can commit before them. It must still leave 1 MiB of its reserve.
//! - With under 64 MiB of room, a put with `ignore_value` counts as `--max-request-bytes`, because its size is not
//!   known in advance.
//! - A module's writes are counted only after the call, so a module that writes megabytes per call can use up the
//!   reserve.
//! - If a follower receives a snapshot at less than 32 MiB per second, the sender writes the snapshot to a temporary
//!   file. That file never takes the sender's reserve.
//!
//! A follower that has stopped following recovers without more space only if the cluster's remaining data is so small
//! that a snapshot fits in its reserve.
//!
//! Without room, lease grants and uploads fail like puts after 3 s, and a schema migration pauses. Module calls of up
//! to 4 KiB that add no data still work. Requests over 1 KiB may have to wait for space in the log, and those over
//! 8 MiB time out.

use crate::limits;

/// The room of a volume that reports no size. It is small enough to be added up without overflow.
pub const UNLIMITED_BYTES: u64 = 1 << 60;

pub(super) fn signed(bytes: u64) -> i64 {
    bytes.min(UNLIMITED_BYTES).cast_signed()
}

/// What a member knows of one volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Space {
    /// The sum of the free space, the reserve's files, and the unused parts of the log and the state. It is
    /// negative if the writes since the last measurement may need more than that sum.
    pub available: i64,
    /// An estimate of the space that deleting every key would take, because each delete adds a tombstone.
    pub tombstones: i64,
    /// See `limits::DISK_MARGIN_BYTES`.
    pub margin: i64,
}

/// A kind of work that takes disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A write that grows the store, or a copy that can be made later. The space that such work may use is
    /// the member's *room*.
    AddData,
    /// Appending entries to the log, whether or not they add data. This may use half of the fixed reserve.
    Append,
    /// Receiving a snapshot, or appending entries that a cluster without room needs in order to free space.
    Recover,
}

/// How full a volume is. `docs/operations.md` has the same table for operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Normal,
    /// The room is less than a margin. The member frees what it can.
    Low,
    /// There is no room, so writes that add data are refused.
    Full,
    /// Half of the fixed reserve is used too, so a follower stops accepting entries, except to recover.
    Exhausted,
}

impl Space {
    pub fn reserve(&self) -> i64 {
        self.fixed_reserve() + self.tombstones
    }

    fn fixed_reserve(&self) -> i64 {
        limits::DISK_RESERVE_MARGINS.cast_signed() * self.margin
    }

    /// The bytes that `work` may still take. Negative if that much must be freed first.
    pub fn usable(&self, work: Work) -> i64 {
        let kept = match work {
            Work::AddData => self.reserve(),
            Work::Append => self.reserve() - self.fixed_reserve() / 2,
            Work::Recover => self.margin / 4,
        };
        self.available - kept
    }

    pub fn level(&self) -> Level {
        match self.usable(Work::AddData) {
            room if room >= self.margin => Level::Normal,
            1.. => Level::Low,
            _ if self.usable(Work::Append) > 0 => Level::Full,
            _ => Level::Exhausted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARGIN: i64 = 16;

    /// The function is linear between multiples of a quarter of the margin, so these cover all its cases.
    fn all_spaces() -> impl Iterator<Item = Space> {
        (-MARGIN..=10 * MARGIN).flat_map(|available| {
            (0..=4 * MARGIN).map(move |tombstones| Space { available, tombstones, margin: MARGIN })
        })
    }

    #[test]
    fn work_that_frees_space_is_refused_last_and_no_work_takes_the_last_byte() {
        for space in all_spaces() {
            let order = [Work::AddData, Work::Append, Work::Recover];
            assert!(order.map(|work| space.usable(work)).is_sorted(), "{space:?}");
            assert!(space.usable(Work::Recover) < space.available, "{space:?}");
        }
    }

    #[test]
    fn new_data_is_refused_only_within_the_reserve() {
        for space in all_spaces() {
            assert_eq!(
                space.level() >= Level::Full,
                space.available <= space.reserve(),
                "{space:?}"
            );
        }
    }

    #[test]
    fn more_space_never_raises_the_level() {
        for space in all_spaces() {
            for more in [
                Space { available: space.available + 1, ..space },
                Space { tombstones: (space.tombstones - 1).max(0), ..space },
            ] {
                assert!(more.level() <= space.level(), "{space:?}");
            }
        }
    }

    #[test]
    fn deleting_every_key_changes_no_level_and_compacting_makes_room() {
        let full = Space { available: 5 * MARGIN, tombstones: MARGIN, margin: MARGIN };
        let deleted = Space { available: full.available - full.tombstones, tombstones: 0, ..full };
        let compacted = Space { available: deleted.available + MARGIN, ..deleted };
        assert_eq!(
            [full, deleted, compacted].map(|it| it.level()),
            [Level::Full, Level::Full, Level::Normal]
        );
    }
}
