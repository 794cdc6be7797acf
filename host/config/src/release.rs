//! Which releases can share a cluster: this one, and the previous one.

use std::time::Duration;

use crate::machine_library::is_older;

/// The oldest release that this one serves beside.
pub const PREVIOUS: &str = "0.7.0";

/// The default of --auto-finalise-delay.
pub const DEFAULT_DELAY: Duration = Duration::from_secs(600);

/// Whether a peer that reports this version is older than [`PREVIOUS`]. The first two releases report none.
pub fn is_too_old(version: &str) -> bool {
    version.is_empty() || is_older(version, PREVIOUS)
}

/// A member that runs a release before [`PREVIOUS`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "member {member} runs a release before Instar {PREVIOUS}, which cannot share a cluster with this \
     one. Upgrade all members to {PREVIOUS} first, or stop all members and start them all with this \
     release"
)]
pub struct TooOld {
    /// The name or ID of the member whose release is too old.
    pub member: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_previous_one_are_too_old() {
        let versions = ["", "0.3.0", "0.6.0", "0.7.0", "0.7.1", crate::PRODUCT_VERSION, "0.10.0"];
        assert_eq!(versions.map(is_too_old), [true, true, true, false, false, false, false]);
    }
}
