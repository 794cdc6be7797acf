//! Compares `instarctl` with the real etcdctl and etcdutl. The same command lines run against a
//! real etcd, and stdout, stderr and the exit code must be equal.

mod checks;
mod doctor;
mod installed;
mod reconnecting;
pub mod runner;
pub mod scenes;
mod script;
mod secure;

pub use checks::checks_in_a_terminal;
pub use doctor::the_doctor_looks;
pub use installed::completions_and_pages;
pub use reconnecting::{
    a_change_of_users_is_survived, a_learner_is_passed_by, a_lock_ends_with_its_lease,
    a_mirror_goes_on, a_server_that_is_missing_is_told_of, a_watch_misses_nothing,
};
pub use scenes::{
    a_mirror_follows, endpoints_are_read_the_same, files_are_read_the_same, locks_and_elections,
    passwords_come_through_a_pipe, watches_print_the_same, words_of_any_bytes,
};
pub use script::{command_lines_print_the_same, users_print_the_same};
pub use secure::{Files, tls_and_the_environment};
