//! Helpers that interpret a member's [`ServingState`], shared by its peers and by the tools.
//!
//! `Unknown` counts as healthy: a member that has reported no state is judged only by whether it responds.

use crate::instar::v1::ServingState;

impl ServingState {
    /// Every state that a member can report.
    pub const ALL: [Self; 11] = [
        Self::Serving,
        Self::NoLeader,
        Self::DiskStalled,
        Self::DiskFull,
        Self::NoEntries,
        Self::CannotCommit,
        Self::Corrupt,
        Self::Damaged,
        Self::Stalled,
        Self::CatchingUp,
        Self::Compiling,
    ];

    /// Whether the member has no fault of its own, so that it could serve and lead.
    pub fn is_healthy(self) -> bool {
        matches!(self, Self::Unknown | Self::Serving | Self::NoLeader)
    }

    /// Whether the member adds new entries to its log, and so helps to commit them.
    pub fn stores_entries(self) -> bool {
        match self {
            Self::DiskStalled | Self::DiskFull | Self::NoEntries => false,
            Self::Unknown | Self::Serving | Self::NoLeader | Self::CannotCommit => true,
            Self::Corrupt | Self::Damaged | Self::Stalled | Self::CatchingUp | Self::Compiling => {
                true
            }
        }
    }

    /// The name in metrics and messages.
    pub fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Serving => "serving",
            Self::NoLeader => "no_leader",
            Self::DiskStalled => "disk_stalled",
            Self::DiskFull => "disk_full",
            Self::NoEntries => "no_entries",
            Self::CannotCommit => "cannot_commit",
            Self::Corrupt => "corrupt",
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::CatchingUp => "catching_up",
            Self::Compiling => "compiling",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_states_is_complete() {
        let defined = (1..).map_while(|number| ServingState::try_from(number).ok());
        assert_eq!(Vec::from_iter(defined), ServingState::ALL);
    }
}
