//! The end-to-end cases: real processes, judged from outside.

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
mod raw;
mod refusals;
mod rehearsing;
mod restoring;
mod safeguards;
mod shapes;
mod slow;
mod spans;
mod starting;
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
    shapes::limits_are_etcds,
    shapes::status_and_members_are_etcds,
    refusals::malformed_messages,
    refusals::messages_without_sense,
    refusals::wrong_headers,
    shapes::http_is_etcds,
    shapes::health_is_etcds,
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
    tls::a_cluster_and_its_clients,
    tls::strangers_are_turned_away,
    tls::certificates_of_their_own,
    tls::pages_by_https,
    metrics::names_are_etcds,
    metrics::values_are_true,
    spans::of_requests: alone,
    etcdctl::prints_the_same,
    clients::of_rust: early,
    etcdctl::leases_and_locks,
    restoring::etcds_backup_becomes_a_cluster,
    restoring::backups_of_earlier_versions,
    restoring::a_bumped_revision_is_etcds,
    restoring::a_damaged_backup_is_refused,
    restoring::a_migration_under_load,
    migrating::there_and_back,
    migrating::a_live_cluster_moves,
    migrating::a_silent_cluster_is_told_of,
    migrating::users_stay_behind,
    starting::version_is_etcds,
    starting::mistakes_are_one_sentence,
    starting::a_port_in_use,
    starting::data_is_believed_and_not_the_flags,
    starting::data_of_a_start_that_failed,
    starting::data_under_another_name,
    starting::foreign_and_half_written_files,
    starting::a_foreign_directory,
    starting::the_ready_line,
    starting::slow_requests_are_told_of,
    starting::systemd_is_told,
    starting::a_log_elsewhere,
    starting::memory_is_locked,
    starting::signals_that_mean_nothing,
    starting::sigterm_hands_leadership_over: alone,
    starting::a_warm_cache: alone,
    discovering::through_a_registry,
    discovering::over_tls_and_as_a_user,
    tutorial::every_command_prints_what_it_says,
    tutorial::users_are_as_the_page_says,
    surviving::kills_under_load,
    surviving::one_member_killed,
    surviving::two_of_five_killed,
    surviving::a_minority_refuses,
    surviving::paused_members,
    surviving::far_behind,
    surviving::a_full_disk,
    surviving::what_ends_etcd,
    late_writes::none_while_the_leader_was_away,
    track_record::a_watch_goes_on_over_a_snapshot_15271,
    track_record::the_revision_stays_after_a_compaction_17780,
    track_record::a_compacted_read_writes_nothing_18667,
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
    rehearsing::an_equal_machine,
    rehearsing::another_machine,
    rehearsing::who_goes_away,
    modules::called,
    modules::awaited,
    modules::misbehaving,
    modules::admitting,
    modules::reacting,
    modules::watched,
    modules::refused,
    modules::removed,
    modules::misbehaving_beside_others,
    modules::by_command_line_and_http,
    modules::from_nothing: early,
    modules::in_c,
    modules::observed,
    maintenance::alarms_are_etcds,
    maintenance::a_full_database,
    maintenance::a_fresh_member_is_small,
    maintenance::kills_while_defragmenting,
    maintenance::a_backup_is_etcds,
    maintenance::etcdctl_maintains,
    maintenance::a_member_that_goes_another_way,
    maintenance::damaged_pages,
    maintenance::automatic_compaction,
    membership::grows_and_shrinks_under_load,
    membership::a_lost_member_is_replaced,
    membership::a_newcomer_gets_a_snapshot,
    membership::who_starts_has_caught_up,
    membership::removed_members_stop,
    membership::a_new_cluster_is_forced,
    membership::learners,
    membership::a_promotion_survives,
    membership::the_leader_moves,
    membership::a_member_moves,
    membership::changes_with_faults: early,
    membership_differential::refusals_are_etcds,
    membership_differential::etcdctl_prints_the_same,
    hostile::bytes_that_are_no_message,
    hostile::oversized_requests,
    hostile::idle_connections,
    hostile::a_client_that_never_reads,
    watch::same_streams,
    watch::backlogs_arrive_on_an_idle_store,
    watch::etcds_tools_work,
    watch::requests_and_responses_are_etcds,
    watch::etcds_known_bugs,
    watch::no_leader_ends_the_stream,
    watch::periodic_progress_is_etcds,
    watch::promises_hold_under_faults: early,
    watch::readers_that_stop: alone,
    watch::ten_thousand_streams: alone,
    watch::a_stream_of_many_watchers: alone,
    watch::a_stream_of_long_keys: alone,
    bench::streams_and_phases: alone,
];

/// Only where there is an image to start: `cargo xtask container` makes one.
const CONTAINER_CASES: &[Case] =
    &tests::cases![containers::an_image_is_a_cluster, containers::etcds_commands_start_it];

/// Only where Kubernetes' programs are: `cargo xtask kubernetes` starts them.
const KUBERNETES_CASES: &[Case] = &tests::cases![kubernetes::its_control_plane_works];

fn main() -> ExitCode {
    let is_set = |variable| std::env::var_os(variable).is_some();
    let all = [CASES, backups::CASES, damage::CASES, faults::CASES, safeguards::CASES, slow::CASES]
        .concat();
    tests::case::run(match () {
        () if is_set(containers::IMAGE) => CONTAINER_CASES,
        () if is_set(kubernetes::PROGRAMS) => KUBERNETES_CASES,
        // Only with the released programs, which `cargo xtask compat` builds.
        () if is_set("INSTAR_RELEASED") => upgrades::CASES,
        () => &all,
    })
}
