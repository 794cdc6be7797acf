//! Access ends when it is withdrawn, and nothing is open by accident.

mod defaults;
mod streams;
mod text;
mod withdrawals;

use tests::case::Case;

use self::defaults::{
    files_and_endpoints_keep_secrets, foreign_pages_are_refused,
    ignored_protection_stops_only_a_new_member, joining_needs_credentials,
    promote_uses_the_tls_flags,
};
use self::text::{stored_text_does_not_control_a_terminal, suggested_commands_run_nothing};
use self::withdrawals::{
    ended_tokens_stay_ended, no_stream_outlives_a_revoked_certificate,
    no_stream_outlives_its_permission, only_the_denied_watcher_is_cancelled,
    streams_outlive_jwts_and_other_changes, streams_outlive_tokens_and_other_changes,
};
use crate::access;

pub const CASES: &[Case] = &tests::cases![
    access::no_stream_outlives_its_permission: long,
    access::no_stream_outlives_a_revoked_certificate: long,
    access::streams_outlive_tokens_and_other_changes: long,
    access::streams_outlive_jwts_and_other_changes: long,
    access::only_the_denied_watcher_is_cancelled,
    access::ended_tokens_stay_ended,
    access::joining_needs_credentials: long,
    access::foreign_pages_are_refused,
    access::ignored_protection_stops_only_a_new_member,
    access::promote_uses_the_tls_flags,
    access::files_and_endpoints_keep_secrets,
    access::stored_text_does_not_control_a_terminal,
    access::suggested_commands_run_nothing,
];
