//! Randomised runs with several faults at once. docs/contributing/testing.md has the commands.
//!
//! For six seconds, clients read, write, watch and renew leases while about 14 faults occur, two or three at a time:
//! kills, pauses, partitions, slow links, slow or hung fsync, bit flips in any file, and outages of the quorum.
//! schedule.rs has their ranges. The run checks:
//!
//! - Within 60 s, every member serves, has no alarm, and has the same HashKV.
//! - No member has exited unless its files were damaged. A member that refuses to start names a remedy that works.
//! - The recorded reads, writes and transactions are linearizable.
//! - Watches received every event once and in order, also across members, and no early progress notification.
//! - No lease expired early or reappeared, and each was deleted with its keys in one revision.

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
    faults::on_three_members: long,
    faults::on_five_members: slow,
];
