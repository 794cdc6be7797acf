//! Finding the cause of load: `instarctl top`, the slow-request line, the request log and `doctor`.

mod culprits;
mod doctor;
mod logs;
mod sizes;
mod support;

use tests::case::Case;

pub const CASES: &[Case] = &tests::cases![
    culprits::each_culprit_is_the_first_row_of_its_view: long,
    sizes::sizes_are_exact_and_follow_compaction: slow,
    logs::slow_request_line_names_caller_keys_and_stages,
    logs::request_log_is_filtered_and_holds_no_secrets,
    logs::request_log_says_who_changed_a_key,
    logs::logs_hold_no_argument_of_a_mounted_query,
    doctor::doctor_names_the_client_and_the_prefix: slow,
];
