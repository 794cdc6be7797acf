//! The text of a module's missed reactions, which `module list` and `doctor` share.

use std::fmt;

use crate::instar::v1::MissedReactions;

impl fmt::Display for MissedReactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MissedReactions { count, first_revision, last_revision, reason } = self;
        if *count == 1 {
            return write!(f, "missed its reaction to revision {last_revision}: {reason}");
        }
        write!(
            f,
            "missed its reactions to {count} revisions, from {first_revision} to {last_revision}: {reason}"
        )
    }
}
