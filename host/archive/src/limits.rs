//! Limits of the continuous archive, and of finding a moment in the past.

pub use instar_config::limits::*;

/// The bases that the retention keeps, with the log after them, however old they seem.
pub const ARCHIVE_BASES_MIN: usize = 3;
/// A jump of the clock counts as this fraction of the retention period at most.
pub const ARCHIVE_RETENTION_STEPS: u32 = 8;
/// The parts of one object that are downloaded at once.
pub const ARCHIVE_PARALLEL_PARTS: usize = 4;
