//! Randomised runs with several faults at once; docs/contributing/testing.md describes them.

mod fault_log;
mod harness;
mod injector;
mod leases;
mod operator;
mod run;
mod schedule;

use tests::case::Case;

pub use self::leases::Holders;
// The prefix of the test names.
use self::run as faults;
pub use self::run::check_recording;

pub const CASES: &[Case] = &tests::cases![
    harness::disk_and_link_faults_take_effect,
    faults::on_three_members,
    faults::on_five_members: slow,
];
