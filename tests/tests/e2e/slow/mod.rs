//! Slow links, slow disks and lost quorums.

use tests::case::Case;

pub const CASES: &[Case] = &[];
