//! Deterministic simulation of Instar clusters. See docs/contributing/testing.md.
//!
//! ```text
//! runner > scenario > operator > faults, recovery > work > world > plan
//! ```
//!
//! The runner starts this program again for each seed, so that no global state of the server or of
//! a dependency passes from one run to the next.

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
