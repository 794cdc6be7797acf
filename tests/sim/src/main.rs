//! Deterministic simulation of Instar clusters. See docs/contributing/testing.md.
//!
//! ```text
//! runner > scenario > operator > faults, recovery > work > world > plan
//! ```
//!
//! The runner starts this program again for each seed, so that no global state of the server or of
//! a dependency passes from one run to the next.
//!
//! # What is not simulated
//!
//! - TLS, HTTP, the console, discovery, the take-over of etcd, and clusters of mixed releases. The end-to-end tests
//!   cover those, and fuzzing covers malformed input.
//! - Data races. A thread is never interrupted between two waits, and guests run in no time. A large read therefore
//!   waits only before its first slice.
//! - A blocked Raft thread. An inline log write takes at most 5 ms, even on a hung disk, and a full queue is drained at
//!   once.
//! - Joint configurations, which only earlier releases begin. A leader also seldom changes in the middle of a
//!   compaction or a migration.
//! - Slow reads, and faults in files other than the log and the state.
//! - More than a few thousand entries or megabytes. No run reaches automatic defragmentation, or a limit that decides
//!   an entry's result.
//! - Several flipped bits in the log between two starts, several damaged states at once, and a damaged state together
//!   with membership changes or an operator.
//! - The known limits of lost data (docs/failures.md), such as an old copy that starts before the other voters have
//!   every write that it has forgotten. Without `--auto-join`, a disk is wiped only once all members know it, and a
//!   majority only together with the other voters.
//! - A disaster before the upgrade is finalised, and a restore of such a cluster's backup that overlooks a voter: see
//!   the limits.
//! - Authentication with `--auto-join` or during a disaster, and the contents of the archive after one.
//!
//! `host/env/src/rare_paths.rs` lists the rare paths that seeds should reach.

mod faults;
mod operator;
mod plan;
mod progress;
mod recovery;
mod runner;
mod scenario;
mod work;
mod world;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    world::libc_calls::exit_on_closed_pipe();
    match runner::run(&runner::Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}
