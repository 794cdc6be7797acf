//! Bugs that a simulation can plant, to show that its checks find them (`cargo xtask sim --bugs`).

use crate::{listed_enum, simulator};

listed_enum! {
    /// A deliberate mistake in the server.
    Bug {
        /// A log frame is acknowledged before its fsync.
        AckBeforeFsync,
        /// The log's Hamming codes are not used, so a damaged last frame can pass for a torn one.
        HammingCodeIgnored,
        /// A truncation of the log is not written to the file.
        TruncationNotWritten,
        /// The log is purged while the checkpoint that covers it is still being written.
        PurgeBeforeCheckpoint,
        /// Only the leader purges its log.
        OnlyLeaderPurges,
        /// Checkpoints of the state are not synced.
        CheckpointWithoutFsync,
        /// A defragmentation misses the writes that arrive while it copies.
        DefragmentationLosesWrites,
        /// A member that has lost its data responds to peers that know its old data directory.
        LostMemberVotes,
        /// Members of different histories accept each other.
        HistoryIgnored,
        /// With `--auto-join`, members that do not answer are taken to have no data.
        FoundedWithoutAllMembers,
        /// With `--auto-join`, the leader replaces a member that still answers.
        LiveMemberReplaced,
        /// With `--auto-join`, a replica that has lost its data returns as a voter.
        ReplicaReturnsAsVoter,
        /// With `--auto-join`, a removed member takes the place of its successor on another host.
        RemovedMemberReturns,
        /// `--force-new-cluster` takes effect although the cluster has a quorum.
        ForcedNextToQuorum,
        /// A replica serves a linearizable read without asking the leader.
        ReplicaReadsLocally,
        /// A forwarded proposal is sent again although the leader may have accepted it.
        UnknownProposalRetried,
        /// A leader serves a linearizable read without a quorum round.
        ReadWithoutQuorum,
        /// A read does not wait until its member has applied the read index.
        ReadBeforeApply,
        /// A read uses the result of a quorum round that began before it.
        ReadJoinsEarlierRound,
        /// The derived tables are not rebuilt after a snapshot is installed.
        SnapshotWithoutIndex,
        /// The modules are not reloaded after a snapshot is installed.
        SnapshotKeepsModules,
        /// The previous state machine applies one more batch after a switch.
        LateMachineSwitch,
        /// No leader after the first takes the steps of a compaction or another task.
        LeaderTasksNotResumed,
        /// A proposal fires a module's timer even if it is not due.
        TimerFiresEarly,
        /// A call through a mount is applied again although its request ID is known.
        RequestIdIgnored,
        /// A call that waits is not woken when its key changes.
        WaitingCallNotWoken,
        /// A request that has waited in the scheduler never frees its slot.
        WaitedSlotKept,
        /// A response that has been sent still counts against the scheduler's memory budget.
        ResponseMemoryKept,
        /// A segment counts as archived although its upload has failed.
        FailedUploadCounted,
        /// Leases keep expiring while there is no quorum.
        LeasesExpireInOutage,
        /// A new leader starts no timers for the existing leases.
        LeasesForgotten,
        /// A watcher resumes one revision late after a gap in the event feed.
        WatchGapSkipsRevision,
        /// A watcher resumes one revision late after its stream was full.
        FullStreamSkipsRevision,
        /// A progress notification overtakes the events of a lagging watcher.
        ProgressBeforeEvents,
        /// A watcher is not told that its next revision is compacted.
        CompactionNotReported,
    }
}

impl Bug {
    /// Always false without the feature `simulation`.
    #[inline]
    pub fn is_planted(self) -> bool {
        simulator::current().is_some_and(|simulator| simulator.planted_bug() == Some(self))
    }
}
