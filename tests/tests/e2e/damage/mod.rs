//! Damage on disk: it is detected, never served, and repaired where peers can help.

use tests::case::Case;

pub const CASES: &[Case] = &[];
