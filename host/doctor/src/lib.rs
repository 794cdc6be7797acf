//! The checks of a cluster that `instarctl doctor` and the web console share. They turn responses
//! into findings with advice, and do no I/O.

mod archive;
mod components;
mod load;
mod members;
mod zones;

use std::fmt::Display;

pub use archive::archive;
pub use components::{components, has_versions};
pub use load::{LOAD_REQUESTS, NO_LOAD_SERVICE, load, member_name, space};
pub use members::{
    disagreements, even_voters, lacks_space, never_started, serves_linearizable_reads, status,
};
pub use zones::{has_zones, zones};

#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    Ok(String),
    /// The problem, and how to fix it.
    Problem(String, &'static str),
}

/// Reports a check that could not run. That is not a problem: a user without the root role has
/// nothing to fix, and an outage is reported by the other checks.
pub fn not_checked(subject: &str, why: impl Display) -> Finding {
    Finding::Ok(format!("{subject}: not checked ({why})"))
}
