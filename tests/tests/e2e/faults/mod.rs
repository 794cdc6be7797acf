//! Randomised runs with several faults at once.

mod harness;

use tests::case::Case;

pub const CASES: &[Case] = &tests::cases![harness::disk_and_link_faults_take_effect];
