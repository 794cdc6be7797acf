//! Recovering from a mistake with `history` and `undo`, and from a loss with the archive.

mod archive;
mod bucket;
mod damage;
mod disasters;
mod healing;
pub mod moments;
mod s3;
pub mod support;
mod undo;

use tests::case::Case;

pub use self::s3::SERVER as S3_SERVER;

pub const CASES: &[Case] = &tests::cases![
    undo::revision_is_found_and_reverted: main,
    undo::prefix_returns_to_a_revision_or_a_backup,
    undo::undo_is_limited_and_says_when_it_did_nothing,
    undo::million_keys_return_from_a_revision: alone slow,
    undo::million_keys_return_to_a_revision: alone slow,
    undo::million_keys_return_from_a_backup: alone slow,
    archive::export_replays_machines_modules_and_users: long,
    archive::leader_changes_leave_no_hole: slow,
    archive::outage_blocks_nothing_and_a_gap_is_reported: long,
    archive::forced_new_cluster_starts_another_history,
    disasters::empty_successor_and_second_restore_lose_nothing: long,
    disasters::copy_of_a_member_does_not_spoil_the_archive: long,
    healing::hole_is_reported_and_healed: long,
    healing::new_key_restores_at_once_and_encrypts_backups,
    moments::times_are_found_in_the_cluster_and_in_the_archive,
    bucket::outage_latency_and_foreign_keys_do_not_stop_an_export: long,
    damage::damaged_objects_are_named: long,
    damage::retention_keeps_the_latest_points,
    s3::metadata_service_needs_a_flag,
];

/// `cargo xtask test s3` runs them.
pub const S3_CASES: &[Case] = &tests::cases![s3::archive_works_on_a_real_server];
