//! Randomised runs with several faults at once.

use tests::case::Case;

pub const CASES: &[Case] = &[];
