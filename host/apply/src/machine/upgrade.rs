//! The record of an upgrade's progress, from which `instar_node::upgrade` derives the next step.
//!
//! Invariant: the record of one release only moves forward. A late command of a former leader
//! therefore repeats no step.

use bytes::Bytes;
use instar_storage::{Overlay, StorageError};
use proto::instar::log as pb;

use crate::host_table::{slots, write_slots};

/// Begins the upgrade to a release, raises its pace, or completes it.
pub(crate) fn record(new: &pb::UpgradeProgress, overlay: &mut Overlay) -> Result<(), StorageError> {
    let mut slots = slots(overlay)?;
    slots.upgrade = Some(merged(slots.upgrade, new.clone()));
    write_slots(overlay, &slots)
}

fn merged(stored: Option<pb::UpgradeProgress>, new: pb::UpgradeProgress) -> pb::UpgradeProgress {
    match stored.filter(|stored| stored.release == new.release) {
        None => new,
        Some(stored) if stored.is_complete => stored,
        Some(pb::UpgradeProgress { pace, activated, .. }) => {
            pb::UpgradeProgress { pace: pace.max(new.pace), activated, ..new }
        }
    }
}

/// Records that the upgrade has activated a component.
pub(crate) fn note_activated(digest: &Bytes, overlay: &mut Overlay) -> Result<(), StorageError> {
    let mut slots = slots(overlay)?;
    slots.upgrade.get_or_insert_default().activated.push(digest.clone());
    write_slots(overlay, &slots)
}

/// Whether the latest upgrade has activated a component.
pub fn has_activated(slots: &pb::Slots, digest: &[u8]) -> bool {
    slots.upgrade.iter().flat_map(|it| &it.activated).any(|it| it == digest)
}

/// Whether an upgrade in progress, and no operator, has begun the current probation.
pub fn is_upgrade_on_probation(slots: &pb::Slots) -> bool {
    slots.on_probation
        && slots.upgrade.as_ref().is_some_and(|it| !it.is_complete)
        && has_activated(slots, &slots.active)
}

#[cfg(test)]
mod tests {
    use pb::upgrade_progress::Pace;

    use super::*;

    fn progress(release: &str, pace: Pace, is_complete: bool) -> pb::UpgradeProgress {
        let (release, pace) = (release.to_owned(), pace.into());
        pb::UpgradeProgress { release, pace, is_complete, ..Default::default() }
    }

    #[test]
    fn late_command_takes_no_step_back() {
        let activated = vec![Bytes::from_static(b"machine")];
        let begun = pb::UpgradeProgress { activated, ..progress("1.0.0", Pace::Requested, false) };
        let late = progress("1.0.0", Pace::Delayed, false);
        assert_eq!(merged(Some(begun.clone()), late.clone()), begun);
        let complete = merged(Some(begun.clone()), progress("1.0.0", Pace::Delayed, true));
        assert_eq!(complete, pb::UpgradeProgress { is_complete: true, ..begun });
        assert_eq!(merged(Some(complete.clone()), late), complete);
        let next = progress("1.1.0", Pace::Delayed, false);
        assert_eq!(merged(Some(complete), next.clone()), next);
    }
}
