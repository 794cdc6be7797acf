//! End-to-end tests. Each case starts real server processes and checks them from the outside.

mod access;
mod api_compat;
mod architectures;
mod authentication;
mod backups;
mod bad_clients;
mod bench;
mod browse;
mod browsers;
mod clients;
mod console;
mod containers;
mod ctl;
mod damage;
mod deployment_tools;
mod diagnosis;
mod differential;
mod discovery;
mod endpoints;
mod ephemeral;
mod etcdctl;
mod exchanges;
mod fault_tolerance;
mod faults;
mod full_disks;
mod gateway;
mod hosts;
mod invalid_requests;
mod key_files;
mod kubernetes;
mod large_writes;
mod late_writes;
mod leases;
mod library;
mod linearizability;
mod live_limits;
mod live_queries;
mod load;
mod locks;
mod lost_disks;
mod lost_locks;
mod machine_catch_up;
mod machine_faults;
mod machine_kills;
mod machines;
mod maintenance;
mod membership;
mod membership_differential;
mod memory;
mod metrics;
mod migration;
mod mixed_loads;
mod module_calls;
mod module_faults;
mod module_settings;
mod modules;
mod modules_go;
mod modules_ts;
mod networks;
mod old_clients;
mod otel_tracing;
mod overload;
mod own_machine;
mod pairs;
mod peer_urls;
mod plans;
mod progress;
mod raw;
mod recovery;
mod releases;
mod restore;
mod safe_commands;
mod safeguards;
mod shadow_runs;
mod sites;
mod slow;
mod slow_clients;
mod starts;
mod startup;
mod state_file;
mod takeover;
mod tenants;
mod terminal;
mod tls;
mod track_record;
mod tutorial;
mod upgrades;
mod watch;

use std::process::ExitCode;

use tests::case::Case;

const CASES: &[Case] = &tests::cases![
    differential::responses_match_etcd: main,
    differential::leases_match_etcd: long,
    differential::permissions_match_etcd: long,
    differential::hash_at_a_compaction_matches_etcd,
    differential::empty_range_end_selects_one_key,
    differential::injected_difference_is_found: slow,
    ctl::output_matches_etcdctl: main,
    ctl::auth_output_matches_etcdctl: long,
    ctl::snapshot_commands_match_etcdutl: long,
    ctl::watch_output_matches_etcdctl,
    ctl::arguments_may_be_non_utf8,
    ctl::passwords_are_read_from_a_pipe,
    ctl::endpoint_parsing_matches_etcdctl,
    ctl::locks_and_elections_interoperate,
    ctl::mirror_copies_keys_and_changes,
    ctl::watch_resumes_without_missing_events: main,
    ctl::lock_exits_when_its_lease_expires,
    ctl::old_auth_revision_is_retried,
    ctl::learner_endpoint_is_skipped,
    ctl::frozen_endpoint_is_skipped,
    ctl::mirror_survives_restarts_and_token_loss,
    ctl::unreachable_server_is_reported,
    ctl::tls_flags_and_variables_match_etcdctl: long,
    ctl::doctor_diagnoses_common_problems: long,
    ctl::doctor_fails_without_the_root_role,
    ctl::cluster_flag_names_a_member_without_a_url,
    ctl::check_commands_work_in_a_terminal: long,
    ctl::completions_and_man_pages_are_generated,
    ctl::only_instarctl_adds_to_etcds_version_lines,
    authentication::cli_output_with_auth_matches_etcd: long,
    authentication::tokens_are_valid_cluster_wide: main,
    authentication::tokens_keep_their_age_through_a_restart,
    authentication::users_survive_restarts_and_snapshots: long,
    authentication::secrets_are_never_written_to_disk,
    authentication::jwts_interoperate_with_etcd: long,
    authentication::backups_keep_users: long,
    authentication::migration_keeps_users: long,
    api_compat::limits_match_etcd,
    api_compat::status_and_members_match_etcd,
    invalid_requests::malformed_messages_match_etcd,
    invalid_requests::invalid_arguments_match_etcd,
    invalid_requests::invalid_headers_match_etcd,
    api_compat::http_endpoints_match_etcd: long,
    api_compat::health_checks_match_etcd: long,
    exchanges::outcomes_match_etcd: long,
    exchanges::outcomes_match_etcd_with_tls: slow,
    exchanges::malformed_requests_leave_a_trace,
    gateway::responses_match_etcd,
    gateway::every_path_matches_etcd,
    gateway::auth_matches_etcd,
    gateway::streams_match_etcd,
    gateway::websocket_watch_matches_etcd,
    gateway::curl_is_served: main,
    gateway::hosts_and_origins_are_checked,
    browsers::unlisted_origins_and_hosts_are_rejected,
    overload::burst_of_small_reads_is_served: main,
    overload::light_requests_overtake_queued_lists: long,
    overload::unread_lists_delay_only_their_clients_lists,
    overload::slow_connection_holds_up_only_itself: long,
    mixed_loads::whatever_succeeds_on_etcd_succeeds: alone slow,
    overload::large_reads_return_what_small_ones_do,
    overload::rate_limit_delays_only_its_users,
    overload::concurrent_backups_wait_for_their_turn,
    slow_clients::go_client_sees_deadline_exceeded,
    slow_clients::deadline_mid_message_resets_the_stream,
    endpoints::config_file_sets_listeners: main,
    endpoints::etcd_sample_config_is_accepted,
    endpoints::unix_socket_serves_grpc_and_http,
    endpoints::too_many_pings_cause_goaway,
    peer_urls::unix_sockets_connect_peers,
    peer_urls::wildcard_listeners_accept_ipv6,
    tls::mutual_tls_with_certificate_rotation,
    tls::invalid_client_certificates_are_rejected,
    tls::auto_tls_cluster_works: main,
    tls::http_endpoints_work_over_https,
    metrics::names_match_etcd,
    metrics::values_reflect_requests: main,
    otel_tracing::requests_are_exported_as_spans: alone,
    etcdctl::output_matches_etcd,
    clients::rust_etcd_client_works: compiling slow,
    etcdctl::leases_locks_and_elections_work,
    restore::etcd_backup_restores_into_cluster: main,
    restore::older_etcd_backups_restore,
    restore::bump_revision_matches_etcd,
    restore::damaged_backup_is_rejected,
    restore::migration_replays_later_writes: long,
    migration::round_trip_preserves_content: slow,
    migration::live_cluster_is_migrated: main,
    migration::unresponsive_source_is_reported,
    migration::etcd_is_a_standby_of_instar: long,
    migration::instar_is_a_standby_of_etcd: slow,
    migration::drop_auth_omits_users,
    migration::promotion_is_final_and_not_inherited,
    migration::only_an_incomplete_standby_skips_revisions: long,
    migration::used_copy_is_never_overwritten,
    migration::used_copy_loses_its_dead_locks: slow,
    migration::last_step_ends_while_leases_expire,
    migration::modules_stay_behind_only_with_consent: slow,
    migration::late_transaction_has_no_effect_after_a_promotion,
    migration::early_interrupt_is_a_failure,
    migration::standby_is_monitored_and_outlives_its_command: slow,
    migration::etcd_3_4_is_migrated: slow,
    migration::etcd_3_4_is_migrated_with_its_users: slow,
    migration::instar_is_a_standby_of_etcd_3_4: slow,
    migration::etcd_3_4_is_a_standby_of_instar: slow,
    deployment_tools::installers_form_clusters,
    deployment_tools::kubeadm_upgrades_a_founder_that_rejoined,
    deployment_tools::bitnami_learns_whether_a_member_belongs,
    deployment_tools::changes_are_logged,
    startup::version_matches_etcd,
    startup::invalid_flags_give_one_line_error,
    startup::port_in_use_is_reported,
    startup::stored_membership_overrides_flags: main,
    startup::data_from_misconfigured_start_is_reported,
    startup::name_change_is_validated,
    startup::damaged_files_never_lose_data_silently: long,
    startup::foreign_data_directory_is_rejected,
    startup::ready_log_line_matches_etcd,
    startup::slow_requests_are_logged,
    startup::systemd_is_notified,
    startup::wal_dir_holds_the_log,
    startup::mlock_locks_memory,
    startup::unused_signals_are_ignored,
    startup::sigterm_transfers_leadership: alone,
    startup::warm_start_is_fast: alone,
    startup::built_in_machine_is_compiled_once: slow,
    discovery::members_form_a_cluster: main,
    discovery::works_with_tls_and_auth,
    tutorial::tutorial_output_matches_page: slow,
    tutorial::manual_commands_run: early,
    tutorial::production_commands_run,
    tutorial::migration_commands_run,
    tutorial::authentication_output_matches_page,
    fault_tolerance::kills_under_load_lose_no_writes: main,
    fault_tolerance::single_member_survives_kills,
    fault_tolerance::five_members_tolerate_two_failures,
    fault_tolerance::minority_rejects_writes: long,
    fault_tolerance::paused_members_serve_no_stale_reads,
    fault_tolerance::lagging_member_receives_snapshot: main,
    full_disks::full_member_refuses_only_what_adds_data: long,
    full_disks::member_restarts_without_a_free_byte,
    full_disks::full_leader_does_not_stop_the_majority: long,
    full_disks::slow_backup_ends_before_the_disk_is_full,
    full_disks::module_frees_space_on_a_full_disk: long,
    full_disks::large_conditional_deletes_leave_the_way_out: long,
    full_disks::store_of_long_keys_has_room_after_one_compaction: long,
    full_disks::reserve_serves_the_state_and_the_log_needs_none,
    full_disks::reserve_without_space_is_reported,
    full_disks::member_without_inodes_for_its_reserve_takes_writes: slow,
    full_disks::freed_space_is_kept_from_another_program: slow,
    full_disks::leader_does_not_count_the_room_that_a_backlog_takes: slow,
    full_disks::member_with_little_room_sends_a_snapshot_slowly: slow,
    full_disks::slow_backup_ends_at_the_bound_of_the_quota: slow,
    full_disks::way_out_stays_open_while_another_program_fills: slow,
    full_disks::automatic_defragmentation_frees_only_space_that_no_program_takes: slow,
    full_disks::largest_puts_resume_after_a_compaction: slow,
    full_disks::on_ext4: slow,
    full_disks::on_ext4_as_a_user: slow,
    full_disks::on_xfs: slow,
    full_disks::on_btrfs: slow,
    full_disks::stopped_follower_returns_after_a_delete: slow,
    full_disks::stopped_follower_returns_to_a_new_leader: slow,
    full_disks::small_follower_keeps_its_reserve: slow,
    full_disks::random_one_member: slow,
    full_disks::random_three_members: slow,
    fault_tolerance::txn_that_crashes_etcd_is_handled,
    late_writes::returning_leader_drops_failed_writes: slow,
    track_record::watch_continues_across_snapshot_15271,
    track_record::revision_survives_crash_after_compaction_17780: long,
    track_record::txn_with_compacted_read_writes_nothing_18667,
    linearizability::under_kills_and_pauses,
    linearizability::under_leader_pauses: long,
    linearizability::under_partitions: main,
    linearizability::under_single_member_restarts: long,
    locks::responses_match_etcd,
    locks::one_owner_at_a_time: main,
    locks::unlock_works_with_thousands_of_waiters: long,
    locks::disconnected_clients_leave_no_keys,
    large_writes::reads_of_a_write_are_completed_by_one_member,
    large_writes::large_lease_and_range_are_deleted_in_one_revision: alone slow,
    memory::large_lease_expires_within_the_limit: alone long,
    memory::large_values_are_served_or_refused_within_the_limit: slow,
    memory::watchers_that_wait_for_memory_get_each_event_once: slow,
    memory::reaction_must_fit_a_small_member_that_is_down: long,
    memory::every_command_is_tried_or_small,
    memory::go_client_resumes_an_aborted_watch: long,
    memory::watcher_ends_as_compacted_if_an_unread_list_holds_the_memory: long,
    memory::lists_puts_and_stalled_watchers_fit_together: alone slow,
    memory::many_keys_fit_every_request: alone slow,
    memory::many_leases_fit_every_request: alone slow,
    memory::long_keys_fit_every_request: alone slow,
    memory::large_values_fit_every_request: alone slow,
    leases::expire_on_time: main,
    leases::expiry_events_match_etcd,
    leases::expire_on_time_under_faults: slow,
    leases::survive_restarts_and_snapshots: long,
    leases::mass_expiry_does_not_stall_puts: alone slow,
    machines::switch_under_load_fails_no_request: main,
    machines::upgrade_with_instarctl: slow,
    machines::schema_migrates_under_load: slow,
    machines::new_binary_keeps_the_active_machine: long,
    machines::missing_machine_stalls_the_member: slow,
    machines::previous_wit_version_still_runs,
    machine_faults::invalid_machines_are_rejected: slow,
    machine_faults::apply_fault_triggers_rollback: alone slow,
    machine_faults::query_fault_triggers_rollback: slow,
    machine_kills::upgrade_survives_faults_at_every_step: slow,
    machine_catch_up::activation_waits_for_partitioned_member: slow,
    machine_catch_up::member_catches_up_after_full_disk: slow,
    shadow_runs::equivalent_machine_shows_no_differences,
    shadow_runs::different_machine_is_reported: slow,
    shadow_runs::different_read_is_reported: long,
    shadow_runs::run_is_exclusive_and_ends_with_caller,
    own_machine::new_project_is_tested_built_and_activated: compiling slow,
    own_machine::faulty_machine_fails_its_check: slow,
    library::quota_counts_what_it_missed_while_disabled,
    library::standard_modules_work_with_auth_and_after_restore: compiling slow,
    library::small_modules_keep_their_promises: compiling slow,
    library::all_modules_keep_their_promises_on_three_members: compiling slow,
    modules::calls_are_replicated_and_durable: main,
    modules::activation_waits_for_all_voters: long,
    modules::failing_calls_are_isolated,
    modules::admit_hook_enforces_quota,
    modules::react_hook_maintains_index,
    modules::writes_reach_watchers,
    modules::put_on_an_ending_lease_is_dropped_and_logged,
    modules::invalid_components_are_rejected,
    modules::removal_deletes_all_state,
    modules::failing_hooks_reject_requests,
    modules::calls_work_via_cli_and_http,
    modules::guide_works_in_rust: compiling slow,
    modules::guide_works_in_c: long,
    modules_go::guide_works: compiling slow,
    modules_go::example_works: compiling slow,
    modules_go::bindings_match_rust: compiling slow,
    modules_ts::guide_and_example_work: compiling slow,
    modules_ts::bindings_match_rust: compiling slow,
    modules::logs_and_statistics_are_available,
    state_file::space_is_returned_without_a_defragment_request: early slow,
    state_file::restart_loads_the_saved_index,
    maintenance::alarms_match_etcd,
    maintenance::quota_matches_etcd,
    maintenance::new_database_is_small,
    maintenance::kills_during_defragment_lose_no_writes: main,
    maintenance::backup_restores_into_etcd: long,
    maintenance::etcdctl_commands_work,
    maintenance::diverged_member_is_detected_and_repaired,
    maintenance::damaged_pages_cause_no_panic,
    maintenance::periodic_auto_compaction_works,
    maintenance::periodic_auto_compaction_survives_restarts,
    ephemeral::servers_print_their_urls_and_keep_nothing,
    tls::uri_names_identify_users_and_peers,
    membership::grows_and_shrinks_under_load: main,
    membership::member_with_lost_data_is_replaced,
    membership::new_member_receives_snapshot,
    membership::member_catches_up_before_serving,
    membership::removed_members_stop,
    membership::force_new_cluster_recovers_from_quorum_loss,
    membership::learner_is_restricted_until_promoted,
    membership::promotion_survives_restarts,
    membership::move_leader_transfers_leadership,
    membership::peer_url_can_be_updated,
    membership::changes_survive_faults: early long,
    membership_differential::rejections_match_etcd,
    membership_differential::etcdctl_output_matches,
    bad_clients::garbage_is_rejected: long,
    bad_clients::oversized_requests_are_rejected: long,
    bad_clients::oversized_response_is_not_retried: long,
    bad_clients::idle_connections_use_little_memory: long,
    overload::leaked_connections_leave_descriptors_for_peers,
    bad_clients::unread_responses_use_bounded_memory,
    watch::random_streams_match_etcd: slow,
    watch::backlogs_arrive_on_an_idle_store: main,
    watch::etcd_tools_work: slow,
    watch::fragments_and_half_close_match_etcd,
    watch::known_etcd_bugs_are_absent: long,
    watch::leader_loss_ends_require_leader_stream,
    watch::periodic_progress_matches_etcd,
    watch::guarantees_hold_under_faults: early long,
    watch::stalled_readers_use_bounded_memory: alone slow,
    watch::ten_thousand_streams_use_bounded_memory: alone,
    watch::watchers_per_stream_are_limited: alone slow,
    watch::key_bytes_per_stream_are_limited: alone,
    bench::faults_run_to_completion: alone slow,
    bench::neighbours_run_to_completion: alone slow,
    bench::scenarios_run_to_completion: alone slow,
    bench::tenants_run_to_completion: alone slow,
    bench::workloads_run_to_completion: alone slow,
];

/// Cases that need a container image, which `cargo xtask container` builds.
const CONTAINER_CASES: &[Case] = &tests::cases![
    containers::compose_cluster_runs_the_tutorial,
    containers::image_accepts_etcd_commands
];

/// Cases that need the Kubernetes binaries. `cargo xtask kubernetes` runs them.
const KUBERNETES_CASES: &[Case] = &tests::cases![
    kubernetes::control_plane_survives_failover_and_upgrade,
    kubernetes::deleted_namespace_is_undone,
    kubernetes::recipes_work,
    takeover::control_plane_moves_to_instar_and_back: alone,
    takeover::control_plane_keeps_running: alone,
];

fn main() -> ExitCode {
    let is_set = |variable| std::env::var_os(variable).is_some();
    let all = [
        CASES,
        access::CASES,
        backups::CASES,
        browse::CASES,
        console::CASES,
        damage::CASES,
        faults::CASES,
        hosts::CASES,
        key_files::CASES,
        plans::CASES,
        load::CASES,
        diagnosis::CASES,
        lost_disks::CASES,
        lost_locks::CASES,
        safe_commands::CASES,
        live_limits::CASES,
        machines::DEPLOY_CASES,
        live_queries::CASES,
        module_calls::CASES,
        module_faults::CASES,
        module_settings::CASES,
        networks::CASES,
        old_clients::CASES,
        pairs::CASES,
        progress::CASES,
        recovery::CASES,
        releases::CASES,
        safeguards::CASES,
        sites::CASES,
        slow::CASES,
        starts::CASES,
        takeover::CASES,
        tenants::CASES,
    ]
    .concat();
    let cases = match () {
        () if is_set(architectures::OTHER) => architectures::CASES,
        () if is_set(containers::IMAGE) => CONTAINER_CASES,
        () if is_set(kubernetes::soak::KWOK) => kubernetes::soak::CASES,
        () if is_set(kubernetes::PROGRAMS) => KUBERNETES_CASES,
        () if is_set(recovery::S3_SERVER) => recovery::S3_CASES,
        () if is_set(takeover::PAUSE) => takeover::PAUSE_CASES,
        () if is_set(takeover::RECORD) => takeover::RECORD_CASES,
        // These need the released binaries, which `cargo xtask compat` builds.
        () if is_set(releases::RECORD) => releases::RECORD_CASES,
        () if is_set(upgrades::version::RELEASED) => upgrades::cases(),
        () => &all,
    };
    tests::case::run(cases, test_support::list_as_skipped)
}
