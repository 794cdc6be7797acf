//! How `migrate` and `promote` connect to the new cluster.

use crate::settings::Settings;

/// Its TLS and its credentials are those of the old cluster: it has the old cluster's users, or none.
pub fn settings(old: &Settings, destination: &str) -> Settings {
    // Lift the client's size limit: a revision may be as large as the server accepts.
    Settings { request_bytes_max: i32::MAX as usize, ..old.for_list(destination) }
}
