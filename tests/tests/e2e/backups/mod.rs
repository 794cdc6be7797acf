//! Backups hold all replicated state.

use tests::case::Case;

pub const CASES: &[Case] = &[];
