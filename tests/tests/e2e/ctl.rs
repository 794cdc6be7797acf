//! Compares `instarctl` with the real etcdctl and etcdutl. The same command lines run against a
//! real etcd, and stdout, stderr and the exit code must be equal.

mod checks;
mod doctor;
mod incomplete;
mod installed;
mod reconnecting;
pub mod runner;
pub mod scenarios;
mod script;
mod tls;

pub use checks::check_commands_work_in_a_terminal;
pub use doctor::doctor_diagnoses_common_problems;
pub use incomplete::{
    cluster_flag_names_a_member_without_a_url, doctor_fails_without_the_root_role,
};
pub use installed::{
    completions_and_man_pages_are_generated, only_instarctl_adds_to_etcds_version_lines,
};
pub use reconnecting::{
    frozen_endpoint_is_skipped, learner_endpoint_is_skipped, lock_exits_when_its_lease_expires,
    mirror_survives_restarts_and_token_loss, old_auth_revision_is_retried,
    unreachable_server_is_reported, watch_resumes_without_missing_events,
};
pub use scenarios::{
    arguments_may_be_non_utf8, endpoint_parsing_matches_etcdctl, locks_and_elections_interoperate,
    mirror_copies_keys_and_changes, passwords_are_read_from_a_pipe,
    snapshot_commands_match_etcdutl, watch_output_matches_etcdctl,
};
pub use script::{auth_output_matches_etcdctl, output_matches_etcdctl};
pub use tls::{Files, tls_flags_and_variables_match_etcdctl};
