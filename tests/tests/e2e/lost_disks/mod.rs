//! Members that lose their data or meet another history, with and without `--auto-join`.

mod accidents;
mod auto_disarm;
mod auto_join;
mod histories;

use std::fs;

use anyhow::{Result, ensure};
use tests::case::{Case, TestContext};
use tests::cluster::{ClusterSpec, Member, Program, READY_TIMEOUT};
use tests::wait::eventually;

use crate::raw::http;

pub const CASES: &[Case] = &tests::cases![
    auto_join::random_members_lose_their_disks_20_times: early long,
    auto_join::random_members_lose_their_disks_100_times: slow,
    auto_join::damaged_and_outdated_directories_are_set_aside: early long,
    auto_join::cluster_is_founded_only_by_all_initial_members: main,
    auto_join::lost_quorum_waits_for_the_operator: early long,
    auto_join::old_cluster_returns_after_a_mistaken_forced_cluster,
    auto_join::roles_are_kept_and_live_or_removed_members_are_left_alone: early,
    accidents::leftover_force_flag_is_ignored_beside_a_quorum,
    accidents::nothing_is_founded_while_a_cluster_shows,
    accidents::archive_keeps_an_empty_member_from_founding,
    accidents::removed_member_does_not_replace_its_successor,
    accidents::only_wanted_members_are_added_and_in_their_role,
    accidents::member_waits_for_its_disks_and_asks_the_members_that_it_knows: early,
    accidents::member_is_replaced_from_another_address_only_after_a_delay: early,
    accidents::added_member_needs_no_token,
    accidents::restore_over_old_files_stops_the_start,
    accidents::alarm_ends_with_its_member,
    auto_disarm::nospace_clears_once_there_is_room,
    histories::empty_member_does_not_vote: long,
    histories::replica_of_a_restored_cluster_stops,
    histories::removal_in_the_old_history_does_not_end_a_restored_member: long,
    histories::forced_cluster_ends_its_ancestor,
    histories::placeholder_of_etcds_database_is_no_backup,
];

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, members, &ctx.directory)
}

/// Kills a member, and deletes its data directory.
fn wipe(member: &mut Member) -> Result<()> {
    member.kill();
    Ok(fs::remove_dir_all(&member.data_directory)?)
}

/// Waits until the member fails, having logged `reason`.
async fn must_fail_with(member: &mut Member, reason: &str) -> Result<()> {
    let exit = member.wait_exit(READY_TIMEOUT).await?;
    let log = member.log();
    ensure!(!exit.status.success() && log.contains(reason), "{}: {log}", exit.status);
    Ok(())
}

/// Waits until `/readyz` fails with all these texts.
async fn wait_unready(member: &Member, texts: &[&str]) -> Result<()> {
    eventually("/readyz says whom the member waits for", async || {
        let response = http(&member.address, "GET", "/readyz").await?;
        let has_all = texts.iter().all(|text| response.body.contains(text));
        ensure!(response.status == "503" && has_all, "{}", response.body);
        Ok(())
    })
    .await
}
