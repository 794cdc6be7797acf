//! Markers for code paths that run only after a fault or at a limit. `cargo xtask sim` reports the markers
//! that no simulation reached.

use crate::{listed_enum, simulator};

listed_enum! {
    /// A place in the server. The call of `reached` shows what it is.
    RarePath {
        LogWrittenInline,
        LogSyncDeferred,
        LogFrameSplit,
        LogTruncated,
        LogReadFromFile,
        LogSegmentReused,
        LogBitCorrected,
        FollowerLazy,
        FollowerLeftBehind,
        EntriesRedialled,
        ProposalsRedialled,
        LeaderSteppedDown,
        LeaderDiskStalled,
        LeaderCannotCommit,
        LeaderCrashDetected,
        LeaderHandedOver,
        RemovalLearnedFromPeer,
        TunnelOpened,
        PeerWriteOffloaded,
        MemberReplaced,
        DataSetAside,
        ProposalRetried,
        ProposalOverwritten,
        ProposalOutOfTerm,
        SnapshotSpilled,
        SnapshotResumed,
        SnapshotDelegated,
        SnapshotInstalled,
        StateQueueFull,
        StateJobsFull,
        UnusedPagesReleased,
        EntriesWaitedForSpace,
        StateDefragmented,
        StateRepairedAtStart,
        StateRepairedWhileRunning,
        SkippedEntriesReplayed,
        MachineCompiledOnDemand,
        MachineRolledBackOnFault,
        MigrationStepApplied,
        StepsOverlapped,
        TimerNotDue,
        LeaseCheckpointed,
        LeaseCheckpointCleared,
        LeaseExpiryFailed,
        LeaseRenewedWhileExpiring,
        WatchFeedGap,
        WatchStreamFull,
        WatchReadFromStorage,
        WatchCompacted,
        ArchiveGap,
        ArchivedByFollower,
        ArchiveExpired,
    }
}

impl RarePath {
    /// Does nothing outside a simulation.
    #[inline]
    pub fn reached(self) {
        if let Some(simulator) = simulator::current() {
            simulator.reached(self);
        }
    }
}
