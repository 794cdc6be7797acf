//! The kinds of work that the scheduler tells apart.

/// What a request is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Reads a few rows on its API thread. Only a rate limit delays it.
    PointRead,
    /// Reads a range, whose size is not known yet: see [`Read`](super::Read).
    RangeRead,
    /// Reads more than `limits::SMALL_READ_WORK`, such as one page of a list.
    LargeRead,
    /// Reads more than `limits::LARGE_READ_WORK`.
    HugeRead,
    /// Reads a page of history for lagging watchers, which counts as one slice of a large read.
    WatchPage,
    /// Proposes a request of this size.
    Write {
        bytes: usize,
        cost: WriteCost,
    },
    ModuleQuery,
    /// One step of a search by the Browse service.
    ScanStep,
    Backup,
    /// Asks every member for its status.
    PeerQuery,
}

/// What applying a write takes besides its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCost {
    /// The state machine's work on existing rows, expressed as the size of a put that would take as long.
    Rows(usize),
    /// It runs a module's procedure.
    Call,
}

impl WriteCost {
    pub const NONE: Self = Self::Rows(0);
}
