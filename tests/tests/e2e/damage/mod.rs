//! On-disk corruption is detected, never served, and repaired from peers where possible.

mod flips;
mod hash_checks;
mod log;
mod state;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::Case;
use tests::cases;
use tests::cluster::{Cluster, Member, READY_TIMEOUT};

use self::flips::random_bit_flips_are_never_served;
use self::hash_checks::{
    compact_hash_check_raises_alarm, initial_check_stops_diverged_member,
    periodic_check_raises_alarm,
};
use self::log::last_log_frame_is_corrected_or_rejected;
use self::state::{
    damage_at_startup_is_repaired_from_peer, damage_is_not_served_applied_or_backed_up,
    scrub_detects_damage_and_leader_is_repaired, single_member_exits_with_recovery_advice,
    two_damaged_members_are_repaired_from_third,
};
use crate::damage;

pub const CASES: &[Case] = &cases![
    damage::scrub_detects_damage_and_leader_is_repaired: early long,
    damage::damage_is_not_served_applied_or_backed_up,
    damage::damage_at_startup_is_repaired_from_peer: main,
    damage::two_damaged_members_are_repaired_from_third: early long,
    damage::single_member_exits_with_recovery_advice: early long,
    damage::initial_check_stops_diverged_member,
    damage::periodic_check_raises_alarm,
    damage::compact_hash_check_raises_alarm,
    damage::random_bit_flips_are_never_served: early long,
    damage::last_log_frame_is_corrected_or_rejected: long,
];

const KEY: &str = "account";
const VALUE: &str = "balance=1000; a value that is easy to find";
const REPAIRED: &str = "repaired the damaged state from a peer";

fn file(member: &Member, name: &str) -> PathBuf {
    member.data_directory.join("member").join(name)
}

fn flip(path: &Path, offset: usize, bit: u8) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64)?;
    Ok(file.write_all_at(&[byte[0] ^ (1 << bit)], offset as u64)?)
}

/// Returns the offsets of `VALUE` in a file.
fn value_offsets(path: &Path) -> Result<Vec<usize>> {
    let content = fs::read(path)?;
    let windows = content.windows(VALUE.len()).enumerate();
    Ok(windows.filter(|(_, found)| *found == VALUE.as_bytes()).map(|(at, _)| at).collect())
}

/// Flips one bit in every copy of `VALUE` in a file, which turns the balance into 9000.
fn flip_value(path: &Path) -> Result<()> {
    let value_offsets = value_offsets(path)?;
    ensure!(!value_offsets.is_empty(), "{} does not contain the value", path.display());
    value_offsets.into_iter().try_for_each(|at| flip(path, at + "balance=".len(), 3))
}

/// Makes a running member find a damaged page in its state.
pub async fn damage_state(member: &Member) -> Result<()> {
    let client = member.client();
    client.put(KEY, VALUE).await?;
    // This stores the value, and empties the page cache.
    client.maintenance.clone().defragment(pb::DefragmentRequest {}).await?;
    flip_value(&file(member, "state.redb"))?;
    let is_found = async || {
        // The read finds the damage, unless a cache still has the value. The scrub then does.
        drop(client.get_serializable(KEY).await);
        Ok(member.log().contains("state.redb is damaged"))
    };
    tests::wait::until("the member finds the damage", is_found).await
}

/// Checks that the member's first successful response has the correct value.
async fn check_value(member: &Member) -> Result<()> {
    let client = member.client();
    let read = member.retry_until_ok(async || client.get(KEY).await).await?;
    let value = &read.kvs.first().context("the key is lost")?.value;
    ensure!(value == VALUE, "{} serves {value:?}", member.name);
    Ok(())
}

async fn alarms(member: &Member) -> Result<Vec<pb::AlarmMember>> {
    let client = member.client();
    member.retry_until_ok(async || client.alarms().await).await
}

/// Checks that all members serve the value, have the same keys, and report no alarm.
async fn check_healthy(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        check_value(member).await?;
        let alarms = alarms(member).await?;
        ensure!(alarms.is_empty(), "{} has alarms: {alarms:?}", member.name);
    }
    cluster.wait_equal().await.map(drop)
}

/// Waits for the member to exit with status 1, and checks that its last log line contains all
/// `fragments`.
async fn expect_exit_with(member: &mut Member, fragments: &[&str]) -> Result<()> {
    let exit = member.wait_exit(READY_TIMEOUT).await?;
    ensure!(exit.status.code() == Some(1), "unexpected exit: {}", exit.status);
    let log = member.log();
    let last = log.lines().last().unwrap_or_default();
    ensure!(fragments.iter().all(|part| last.contains(part)), "unexpected last line: {last}");
    ensure!(!log.contains("panicked") && !last.contains("threads"), "{log}");
    Ok(())
}
