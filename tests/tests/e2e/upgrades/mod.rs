//! Compatibility with the released binary.

use tests::case::Case;

pub const CASES: &[Case] = &[];
