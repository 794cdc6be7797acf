//! End-to-end tests. Each case starts real server processes and checks them from the outside.

mod authentication;
mod backups;
mod bench;
mod browsers;
mod certificates;
mod clients;
mod containers;
mod ctl;
mod damage;
mod differential;
mod discovering;
mod endpoints;
mod etcdctl;
mod far_clients;
mod faults;
mod gateway;
mod hostile;
mod invalid_requests;
mod kubernetes;
mod late_writes;
mod leases;
mod linearizability;
mod locks;
mod machine_faults;
mod machine_kills;
mod machine_latecomers;
mod machines;
mod maintenance;
mod membership;
mod membership_differential;
mod metrics;
mod migrating;
mod modules;
mod otel_tracing;
mod raw;
mod restoring;
mod safeguards;
mod shadow_runs;
mod shapes;
mod slow;
mod startup;
mod surviving;
mod terminal;
mod tls;
mod track_record;
mod tutorial;
mod upgrades;
mod watch;

use std::process::ExitCode;

use tests::case::Case;

const CASES: &[Case] = &tests::cases![
    differential::same_answers,
    differential::same_leases,
    differential::same_permissions,
    differential::a_planted_difference_is_found,
    ctl::command_lines_print_the_same,
    ctl::users_print_the_same,
    ctl::files_are_read_the_same,
    ctl::watches_print_the_same,
    ctl::words_of_any_bytes,
    ctl::passwords_come_through_a_pipe,
    ctl::endpoints_are_read_the_same,
    ctl::locks_and_elections,
    ctl::a_mirror_follows,
    ctl::a_watch_misses_nothing,
    ctl::a_lock_ends_with_its_lease,
    ctl::a_change_of_users_is_survived,
    ctl::a_learner_is_passed_by,
    ctl::a_mirror_goes_on,
    ctl::a_server_that_is_missing_is_told_of,
    ctl::tls_and_the_environment,
    ctl::the_doctor_looks,
    ctl::checks_in_a_terminal,
    ctl::completions_and_pages,
    authentication::what_users_do_prints_the_same,
    authentication::tokens_are_the_clusters,
    authentication::members_know_users,
    authentication::secrets_are_in_no_file,
    authentication::web_tokens_are_taken_by_both,
    authentication::backups_keep_users,
    authentication::a_migration_keeps_users,
    shapes::limits_match_etcd,
    shapes::status_and_members_match_etcd,
    invalid_requests::malformed_messages_match_etcd,
    invalid_requests::invalid_arguments_match_etcd,
    invalid_requests::invalid_headers_match_etcd,
    shapes::http_endpoints_match_etcd,
    shapes::health_checks_match_etcd,
    gateway::answers_as_etcds,
    gateway::every_path_is_etcds,
    gateway::users_are_etcds,
    gateway::streams_are_etcds,
    gateway::a_websocket_watches,
    gateway::curl_is_served,
    gateway::hosts_and_origins_are_checked,
    browsers::unlisted_origins_and_hosts_are_rejected,
    far_clients::a_deadline_within_a_message_resets_the_stream,
    endpoints::a_file_and_its_listeners,
    endpoints::etcds_sample_file,
    endpoints::a_unix_socket,
    endpoints::too_many_pings,
    tls::mutual_tls_with_certificate_rotation,
    tls::invalid_client_certificates_are_rejected,
    tls::auto_tls_cluster_works,
    tls::http_endpoints_work_over_https,
    metrics::names_match_etcd,
    metrics::values_reflect_requests,
    otel_tracing::requests_are_exported_as_spans: alone,
    etcdctl::prints_the_same,
    clients::of_rust: early,
    etcdctl::leases_and_locks,
    restoring::etcd_backup_restores_into_cluster,
    restoring::older_etcd_backups_restore,
    restoring::bump_revision_matches_etcd,
    restoring::damaged_backup_is_rejected,
    restoring::migration_replays_later_writes,
    migrating::round_trip_preserves_content,
    migrating::live_cluster_is_migrated,
    migrating::unresponsive_source_is_reported,
    migrating::drop_auth_omits_users,
    startup::version_matches_etcd,
    startup::invalid_flags_give_one_line_error,
    startup::port_in_use_is_reported,
    startup::stored_membership_overrides_flags,
    startup::data_from_misconfigured_start_is_reported,
    startup::name_change_is_validated,
    startup::damaged_files_never_lose_data_silently,
    startup::foreign_data_directory_is_rejected,
    startup::ready_log_line_matches_etcd,
    startup::slow_requests_are_logged,
    startup::systemd_is_notified,
    startup::wal_dir_holds_the_log,
    startup::mlock_locks_memory,
    startup::unused_signals_are_ignored,
    startup::sigterm_transfers_leadership: alone,
    startup::warm_start_is_fast: alone,
    discovering::through_a_registry,
    discovering::over_tls_and_as_a_user,
    tutorial::every_command_prints_what_it_says,
    tutorial::users_are_as_the_page_says,
    surviving::kills_under_load_lose_no_writes,
    surviving::single_member_survives_kills,
    surviving::five_members_tolerate_two_failures,
    surviving::minority_rejects_writes,
    surviving::paused_members_serve_no_stale_reads,
    surviving::lagging_member_receives_snapshot,
    surviving::member_recovers_from_full_disk,
    surviving::txn_that_crashes_etcd_is_handled,
    late_writes::none_while_the_leader_was_away,
    track_record::watch_continues_across_snapshot_15271,
    track_record::revision_survives_crash_after_compaction_17780,
    track_record::txn_with_compacted_read_writes_nothing_18667,
    linearizability::under_kills_and_pauses,
    linearizability::under_leaders_that_wake_up,
    linearizability::under_partitions,
    linearizability::of_one_member,
    locks::answers_are_etcds,
    locks::one_owner_at_a_time,
    locks::an_owner_among_many_who_wait,
    locks::who_goes_away_is_forgotten,
    leases::over_in_time,
    leases::ends_are_told_as_by_etcd,
    leases::under_faults,
    leases::survive_restarts_and_snapshots,
    leases::a_hundred_thousand_at_once: alone,
    machines::switched_under_load,
    machines::by_command_line,
    machines::a_schema_is_raised,
    machines::another_built_in,
    machines::a_lost_machine,
    machines::of_the_contract_before,
    machine_faults::refused,
    machine_faults::rolled_back: alone,
    machine_faults::rolled_back_for_a_query,
    machine_kills::at_every_step,
    machine_latecomers::cut_off,
    machine_latecomers::with_a_full_disk,
    shadow_runs::equivalent_machine_shows_no_differences,
    shadow_runs::different_machine_is_reported,
    shadow_runs::run_is_exclusive_and_ends_with_caller,
    modules::calls_are_replicated_and_durable,
    modules::activation_waits_for_all_voters,
    modules::failing_calls_are_isolated,
    modules::admit_hook_enforces_quota,
    modules::react_hook_maintains_index,
    modules::writes_reach_watchers,
    modules::invalid_components_are_rejected,
    modules::removal_deletes_all_state,
    modules::failing_hooks_reject_requests,
    modules::calls_work_via_cli_and_http,
    modules::guide_works_in_rust: early,
    modules::guide_works_in_c,
    modules::logs_and_statistics_are_available,
    maintenance::alarms_match_etcd,
    maintenance::quota_matches_etcd,
    maintenance::new_database_is_small,
    maintenance::kills_during_defragment_lose_no_writes,
    maintenance::backup_restores_into_etcd,
    maintenance::etcdctl_commands_work,
    maintenance::diverged_member_is_detected_and_repaired,
    maintenance::damaged_pages_cause_no_panic,
    maintenance::periodic_auto_compaction_works,
    membership::grows_and_shrinks_under_load,
    membership::member_with_lost_data_is_replaced,
    membership::new_member_receives_snapshot,
    membership::member_catches_up_before_serving,
    membership::removed_members_stop,
    membership::force_new_cluster_recovers_from_quorum_loss,
    membership::learner_is_restricted_until_promoted,
    membership::promotion_survives_restarts,
    membership::move_leader_transfers_leadership,
    membership::peer_url_can_be_updated,
    membership::changes_survive_faults: early,
    membership_differential::rejections_match_etcd,
    membership_differential::etcdctl_output_matches,
    hostile::bytes_that_are_no_message,
    hostile::oversized_requests,
    hostile::idle_connections,
    hostile::a_client_that_never_reads,
    watch::random_streams_match_etcd,
    watch::backlogs_arrive_on_an_idle_store,
    watch::etcd_tools_work,
    watch::fragments_and_half_close_match_etcd,
    watch::known_etcd_bugs_are_absent,
    watch::leader_loss_ends_require_leader_stream,
    watch::periodic_progress_matches_etcd,
    watch::guarantees_hold_under_faults: early,
    watch::stalled_readers_use_bounded_memory: alone,
    watch::ten_thousand_streams_use_bounded_memory: alone,
    watch::watchers_per_stream_are_limited: alone,
    watch::key_bytes_per_stream_are_limited: alone,
    bench::streams_and_phases: alone,
];

/// Cases that need a container image, which `cargo xtask container` builds.
const CONTAINER_CASES: &[Case] =
    &tests::cases![containers::an_image_is_a_cluster, containers::etcds_commands_start_it];

/// Cases that need the Kubernetes binaries. `cargo xtask kubernetes` runs them.
const KUBERNETES_CASES: &[Case] = &tests::cases![kubernetes::its_control_plane_works];

fn main() -> ExitCode {
    let is_set = |variable| std::env::var_os(variable).is_some();
    let all = [CASES, backups::CASES, damage::CASES, faults::CASES, safeguards::CASES, slow::CASES]
        .concat();
    tests::case::run(match () {
        () if is_set(containers::IMAGE) => CONTAINER_CASES,
        () if is_set(kubernetes::PROGRAMS) => KUBERNETES_CASES,
        // These need the released binaries, which `cargo xtask compat` builds.
        () if is_set("INSTAR_RELEASED") => upgrades::CASES,
        () => &all,
    })
}
