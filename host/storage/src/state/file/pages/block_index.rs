//! The cache of a `DirectReader`.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::format::PageRef;

/// A branch page that has been verified.
pub(super) type Branch = Arc<[u8]>;

/// What readers have learned of the file's tables. It may be outdated.
#[derive(Default)]
pub(super) struct BlockIndex {
    /// The branches that were read recently, by checksum.
    pub(super) branches: Mutex<HashMap<u64, Branch>>,
    /// The number and page of the block that was last found for each `slot`. This complements `branches`: in
    /// a large file, each value of a range is under a different branch, and those branches would not fit in a
    /// cache.
    pub(super) locations: Mutex<Vec<Option<(u64, PageRef)>>>,
}
