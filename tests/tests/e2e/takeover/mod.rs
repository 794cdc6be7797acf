//! Instar takes over running etcd clusters in place: the tests change a member's binary, and keep
//! its flags and directories.

mod access;
mod clients;
mod control_plane;
mod etcd_3_4;
pub mod facts;
mod forwarding;
mod histories;
mod load;
mod logs;
mod pause;
mod quorum;
mod recorded;
mod refusals;
mod rehearsal;
mod set_ups;
mod state;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb as pb;
use tests::case::{Case, TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, ClusterSpec, Member, Program, READY_TIMEOUT};
use tests::ctl::Ctl;
use tests::etcd::Release;
use tests::wait::Wait;

use self::clients::{
    leases_last_while_a_voter_runs_etcd, manual_steps_keep_locks_and_watches,
    member_that_cannot_forward_says_so,
};
pub use self::control_plane::{
    control_plane_keeps_running, control_plane_moves_to_instar_and_back,
};
use self::etcd_3_4::{
    backups_move_from_etcd_3_4_and_back, etcd_3_4_builds, etcd_3_4_is_refused_until_it_is_upgraded,
};
use self::forwarding::{
    certificate_callers_are_not_forwarded, member_forwards_to_etcd_3_6,
    member_forwards_until_the_majority, member_forwards_with_its_client_certificate,
    streams_leave_a_frozen_etcd_member,
};
use self::histories::{
    history_through_all_releases, oldest_etcd_release_builds, promoted_learners_are_voters,
    random_history_since_3_5_0, random_history_since_3_5_15, random_history_since_3_6,
    random_history_since_the_newest_3_5,
};
use self::load::{
    five_members_under_load, older_etcd_at_once_under_load, older_etcd_under_load,
    one_member_under_load, one_older_member_under_load, three_members_at_once_under_load,
    three_members_under_load,
};
use self::logs::{
    damaged_files_are_refused, every_kind_of_entry_is_replayed, lagging_member_loses_no_write,
    uncommitted_entries_of_an_old_leader_are_dropped,
};
use self::pause::{pause_with_100_000_keys, pause_with_a_gigabyte};
use self::quorum::{
    even_cluster_waits_for_a_majority, membership_changes_and_learners_are_kept,
    peer_of_the_previous_release_lowers_the_environment,
};
use self::recorded::{
    older_etcds_write_their_directories, recorded_directories_of_older_etcds_are_taken_over,
};
use self::refusals::{
    backup_in_place_of_the_database_is_refused, cluster_that_split_from_etcd_is_not_joined,
    flags_are_refused_before_the_fence, majority_that_etcd_contradicts_is_refused,
    relative_directories_are_taken_over,
};
use self::rehearsal::{
    copy_never_forwards, copy_with_the_original_flags_waits_and_is_refused,
    rehearsal_agrees_with_etcd, rehearsal_agrees_with_older_etcds,
    rehearsal_names_the_request_that_differs, rehearsal_passes_only_what_it_has_checked,
};
use self::set_ups::{
    each_set_up_is_judged_alike, random_set_up_is_judged_alike,
    rehearsal_finds_the_process_or_checks_the_description, rehearsal_reads_a_container,
};
use self::state::{
    etcd_3_5_is_taken_over_and_put_back, etcd_3_6_is_taken_over_and_put_back,
    etcd_3_7_is_taken_over_and_put_back, older_etcds_exit_on_the_fenced_files_of_3_7,
    restored_directories_are_taken_over,
};
use crate::takeover;
use crate::watch::REQUEST_TIMEOUT;

pub const CASES: &[Case] = &tests::cases![
    takeover::older_etcd_releases_build: compiling slow,
    takeover::recorded_directories_of_older_etcds_are_taken_over,
    takeover::etcd_3_5_is_taken_over_and_put_back: slow,
    takeover::etcd_3_6_is_taken_over_and_put_back: slow,
    takeover::etcd_3_7_is_taken_over_and_put_back: main,
    takeover::older_etcds_exit_on_the_fenced_files_of_3_7: slow,
    takeover::restored_directories_are_taken_over: long,
    takeover::etcd_3_4_builds: compiling slow,
    takeover::etcd_3_4_is_refused_until_it_is_upgraded: slow,
    takeover::backups_move_from_etcd_3_4_and_back: slow,
    takeover::member_forwards_until_the_majority: long,
    forwarding::forwarder_takes_the_bursts_that_the_server_takes,
    forwarding::stalled_forwarded_watches_get_every_event: long,
    takeover::streams_leave_a_frozen_etcd_member: early,
    takeover::member_forwards_to_etcd_3_6: slow,
    takeover::member_forwards_with_its_client_certificate,
    takeover::certificate_callers_are_not_forwarded: long,
    takeover::membership_changes_and_learners_are_kept: slow,
    takeover::even_cluster_waits_for_a_majority: long,
    takeover::every_kind_of_entry_is_replayed,
    takeover::lagging_member_loses_no_write,
    takeover::uncommitted_entries_of_an_old_leader_are_dropped,
    takeover::damaged_files_are_refused,
    takeover::oldest_etcd_release_builds: compiling slow,
    takeover::promoted_learners_are_voters: slow,
    takeover::history_through_all_releases: slow,
    takeover::random_history_since_3_5_0: slow,
    takeover::random_history_since_3_5_15: slow,
    takeover::random_history_since_the_newest_3_5: slow,
    takeover::random_history_since_3_6: slow,
    takeover::majority_that_etcd_contradicts_is_refused: long,
    takeover::cluster_that_split_from_etcd_is_not_joined,
    takeover::flags_are_refused_before_the_fence,
    takeover::backup_in_place_of_the_database_is_refused,
    takeover::relative_directories_are_taken_over,
    takeover::manual_steps_keep_locks_and_watches: long,
    takeover::leases_last_while_a_voter_runs_etcd: long,
    takeover::member_that_cannot_forward_says_so: slow,
    takeover::peer_of_the_previous_release_lowers_the_environment,
    takeover::copy_never_forwards,
    takeover::copy_with_the_original_flags_waits_and_is_refused: slow,
    takeover::rehearsal_agrees_with_etcd,
    takeover::rehearsal_agrees_with_older_etcds: slow,
    takeover::rehearsal_passes_only_what_it_has_checked,
    takeover::rehearsal_names_the_request_that_differs: slow,
    takeover::rehearsal_finds_the_process_or_checks_the_description,
    takeover::rehearsal_reads_a_container: slow,
    takeover::random_set_up_is_judged_alike,
    takeover::each_set_up_is_judged_alike: slow,
    takeover::one_member_under_load,
    takeover::three_members_under_load: long,
    takeover::three_members_at_once_under_load: long,
    takeover::five_members_under_load: slow,
    takeover::one_older_member_under_load: slow,
    takeover::older_etcd_under_load: slow,
    takeover::older_etcd_at_once_under_load: slow,
];

/// Selects `RECORD_CASES`.
pub const RECORD: &str = "INSTAR_RECORD_ETCD";
pub const RECORD_CASES: &[Case] =
    &tests::cases![takeover::older_etcds_write_their_directories: compiling];

/// Names a directory on a disk, and selects `PAUSE_CASES`, which keep their data there.
pub const PAUSE: &str = "INSTAR_TAKEOVER_PAUSE";
pub const PAUSE_CASES: &[Case] = &tests::cases![
    takeover::pause_with_100_000_keys: alone,
    takeover::pause_with_a_gigabyte: alone,
];

const DOES_NOT_VOTE: &str = "does not vote";
const TOOK_OVER: &str = "took over from etcd";
const FORWARDING_HEADER: &str = "instar-forwarding";
/// Holds etcd's files after the take-over, in `member` and in a `--wal-dir`.
const BACKUP: &str = "etcd-backup";
/// How long a write that must not be acknowledged is given.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Builds the servers before the other cases run, so that the builds do not count towards their
/// time limits.
async fn older_etcd_releases_build(_: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_older_etcd() {
        return Ok(skipped);
    }
    for (release, version) in
        [(Release::V3_5_15, "3.5.15"), (Release::V3_5, "3.5."), (Release::V3_6, "3.6.")]
    {
        let printed = Ctl::new(server(release)?).succeeds("--version").await?;
        ensure!(printed.starts_with(&format!("etcd Version: {version}")), "{printed}");
    }
    Ok(Verdict::Passed)
}

/// The verdict of a case if this server cannot be built.
pub fn without(release: Release) -> Option<Verdict> {
    release.server().err().map(Verdict::Skipped)
}

fn without_etcd() -> Option<Verdict> {
    without(Release::V3_7)
}

/// Only slow cases may build the older releases. CI uses `recorded` instead.
fn without_older_etcd() -> Option<Verdict> {
    Release::ALL.into_iter().find_map(without)
}

fn server(release: Release) -> Result<PathBuf> {
    release.server().map_err(anyhow::Error::msg)
}

pub fn etcd(release: Release, members: usize, directory: &Path) -> Result<ClusterSpec> {
    let spec = ClusterSpec::new(Program::Etcd, members, directory).with_binary(&server(release)?);
    Ok(spec.flag("bcrypt-cost", 4))
}

/// Kills the member's process, if it has one, and starts Instar in its place.
fn replace(member: &mut Member) -> Result<()> {
    member.kill();
    member.binary = Program::Instar.binary()?;
    member.spawn()
}

/// Replaces a member while etcd keeps its quorum, and waits until it forwards.
async fn replace_and_forward(member: &mut Member) -> Result<()> {
    replace(member)?;
    member.wait_logged(DOES_NOT_VOTE).await?;
    ensure!(is_forwarded(member).await?, "{} does not forward", member.name);
    Ok(())
}

/// Replaces the members that still run etcd, one at a time, and waits until each has taken over.
/// The first must complete a majority, unless there already is one.
async fn replace_the_rest(cluster: &mut Cluster) -> Result<()> {
    let instar = Program::Instar.binary()?;
    for member in cluster.members.iter_mut().filter(|member| member.binary != instar) {
        replace(member)?;
        member.wait_logged(TOOK_OVER).await?;
    }
    for member in &mut cluster.members {
        member.wait_logged(TOOK_OVER).await?;
    }
    Ok(())
}

/// Kills all members that still run etcd, and only then starts Instar on them.
async fn replace_together(cluster: &mut Cluster) -> Result<()> {
    let instar = Program::Instar.binary()?;
    let mut rest: Vec<_> = cluster.members.iter_mut().filter(|it| it.binary != instar).collect();
    rest.iter_mut().for_each(|member| member.kill());
    rest.into_iter().try_for_each(replace)?;
    replace_the_rest(cluster).await
}

/// Stops all members, starts Instar on each, and waits until all have taken over.
async fn replace_all(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_all();
    cluster.members.iter_mut().try_for_each(replace)?;
    replace_the_rest(cluster).await
}

/// Waits until the member serves a linearizable read, and returns whether it forwarded it.
async fn is_forwarded(member: &mut Member) -> Result<bool> {
    let wait = Wait::new(&format!("{} serves a read", member.name)).at_most(READY_TIMEOUT);
    let mut client = member.client();
    loop {
        let range = client.kv.range(pb::RangeRequest { key: "any".into(), ..Default::default() });
        let status = match within(REQUEST_TIMEOUT, range).await {
            Ok(response) => return Ok(response.metadata().contains_key(FORWARDING_HEADER)),
            Err(status) => status,
        };
        if let Some(exit) = member.ended()? {
            bail!("{} exited: {exit}", member.name);
        }
        wait.pause(&status.to_string()).await?;
    }
}

/// Puts a key, retrying through elections, and returns the revision of the last attempt.
async fn put(member: &Member, key: &str, value: &str) -> Result<i64> {
    let client = member.client();
    let put = member.retry_until_ok(async || client.put(key, value).await).await?;
    Ok(put.header.unwrap_or_default().revision)
}

/// Everything below a directory, with the inode, length and time of the last change.
#[derive(Debug)]
struct Files(PathBuf, BTreeMap<PathBuf, (u64, u64, i64, i64)>);

impl Files {
    fn of(member: &Member) -> Result<Self> {
        Self::below(&member.data_directory)
    }

    fn below(directory: &Path) -> Result<Self> {
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
            let path = entry?.path();
            let data = fs::metadata(&path)?;
            if data.is_dir() {
                files.extend(Self::below(&path)?.1);
                // A dry run may create and remove files, which changes the directory's time.
                files.insert(path, (data.ino(), 0, 0, 0));
            } else {
                files.insert(path, (data.ino(), data.len(), data.mtime(), data.mtime_nsec()));
            }
        }
        Ok(Self(directory.to_owned(), files))
    }

    fn must_be_unchanged(&self) -> Result<()> {
        let (before, now) = (&self.1, Self::below(&self.0)?.1);
        let changed = before.keys().chain(now.keys()).find(|it| before.get(*it) != now.get(*it));
        ensure!(changed.is_none(), "{changed:?} has changed");
        Ok(())
    }
}

/// Starts Instar on a stopped member, which must exit with a remedy and change no file.
async fn must_be_refused(member: &mut Member, cause: &str) -> Result<()> {
    let files = Files::of(member)?;
    replace(member)?;
    let status = member.wait_exit(READY_TIMEOUT).await?.status;
    let log = member.log();
    ensure!(status.code().is_some_and(|code| code != 0), "{status}");
    ensure!(!log.contains("panicked"), "{log}");
    let (_, rest) = log.split_once(cause).with_context(|| format!("no {cause:?} in {log}"))?;
    ensure!(rest.contains("; "), "the error names no remedy: {log}");
    files.must_be_unchanged()
}

/// Runs `instarctl doctor` on one member, and checks that it prints each of `expected`.
async fn doctor_prints(member: &Member, flags: &[String], expected: &[&str]) -> Result<String> {
    let directory = member.data_directory.parent().context("no cluster directory")?;
    let ctl = Ctl::instarctl()?.at(&member.address).flags("doctor --command-timeout=30s");
    let ctl = ctl.flags(&[format!("--data-dir={}", directory.display())]);
    let printed = ctl.run(flags).await?.stdout;
    for text in expected {
        ensure!(printed.contains(text), "doctor does not print {text:?}:\n{printed}");
    }
    Ok(printed)
}
