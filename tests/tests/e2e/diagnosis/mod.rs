//! What an operator is told during an outage, or after a mistake in the connection flags.

mod console;
mod faults;
mod hints;
mod top;

use tests::case::Case;

pub use faults::{finds_nothing, names};

pub const CASES: &[Case] = &tests::cases![
    faults::doctor_names_a_dead_or_frozen_member: long,
    faults::doctor_names_each_fault_once: slow,
    faults::doctor_names_slow_and_damaged_parts: slow,
    faults::doctor_names_a_lost_quorum_despite_a_password: long,
    faults::doctor_finds_a_frozen_member_of_etcd: slow,
    faults::doctor_names_members_with_other_limits,
    hints::each_connection_mistake_has_its_own_hint,
    hints::healthy_cluster_with_tls_passes_and_reports_its_certificates,
    console::console_is_served_through_mutual_tls,
    console::console_leaves_a_frozen_member: slow,
    top::top_fits_the_terminal_outlives_its_endpoint_and_quits,
    top::client_is_limited_by_the_name_that_top_prints,
];
