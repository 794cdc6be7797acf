//! Damage on disk: it is detected, never served, and repaired where peers can help.

mod flips;
mod hash_checks;
mod log;
mod state;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::Case;
use tests::cases;
use tests::cluster::{Cluster, Member, POLL_EVERY, READY_WITHIN};

use self::flips::random_bits_in_every_file;
use self::hash_checks::{
    the_check_after_a_compaction_raises_the_alarm, the_initial_check_refuses_a_member_that_differs,
    the_periodic_check_raises_the_alarm,
};
use self::log::the_last_frame_is_corrected_or_refused;
use self::state::{
    a_lone_member_stops_with_the_remedy, damage_at_the_start_is_repaired_from_a_peer,
    damage_is_not_served_applied_or_backed_up,
    the_scrub_finds_damage_and_the_leader_repairs_itself,
    two_damaged_members_repair_themselves_from_the_third,
};
use crate::damage;

pub const CASES: &[Case] = &cases![
    damage::the_scrub_finds_damage_and_the_leader_repairs_itself: early,
    damage::damage_is_not_served_applied_or_backed_up,
    damage::damage_at_the_start_is_repaired_from_a_peer,
    damage::two_damaged_members_repair_themselves_from_the_third: early,
    damage::a_lone_member_stops_with_the_remedy: early,
    damage::the_initial_check_refuses_a_member_that_differs,
    damage::the_periodic_check_raises_the_alarm,
    damage::the_check_after_a_compaction_raises_the_alarm,
    damage::random_bits_in_every_file: early,
    damage::the_last_frame_is_corrected_or_refused,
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

/// Where a file has `VALUE`.
fn places(path: &Path) -> Result<Vec<usize>> {
    let content = fs::read(path)?;
    let windows = content.windows(VALUE.len()).enumerate();
    Ok(windows.filter(|(_, found)| *found == VALUE.as_bytes()).map(|(at, _)| at).collect())
}

/// Makes 9000 of the balance, in every copy that the file has.
fn flip_value(path: &Path) -> Result<()> {
    let places = places(path)?;
    ensure!(!places.is_empty(), "{} does not have the value", path.display());
    places.into_iter().try_for_each(|at| flip(path, at + "balance=".len(), 3))
}

async fn wait_until(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !holds().await? {
        ensure!(began.elapsed() < READY_WITHIN, "waited in vain until {what}");
        tokio::time::sleep(5 * POLL_EVERY).await;
    }
    Ok(())
}

/// The first answer that the member gives is the right one.
async fn serves_the_value(member: &Member) -> Result<()> {
    let client = member.client();
    let read = member.wait_answer(async || client.get(KEY).await).await?;
    let value = &read.kvs.first().context("the key is lost")?.value;
    ensure!(value == VALUE, "{} serves {value:?}", member.name);
    Ok(())
}

async fn alarms(member: &Member) -> Result<Vec<pb::AlarmMember>> {
    let client = member.client();
    let list = async || client.maintenance.clone().alarm(pb::AlarmRequest::default()).await;
    Ok(member.wait_answer(list).await?.into_inner().alarms)
}

/// All members serve the value and the same keys, and there is no alarm.
async fn is_healthy(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        serves_the_value(member).await?;
        let alarms = alarms(member).await?;
        ensure!(alarms.is_empty(), "{} has alarms: {alarms:?}", member.name);
    }
    cluster.wait_equal().await.map(drop)
}

/// Waits for the member to exit with status 1, and for its last line to have all these words.
async fn exits_saying(member: &mut Member, words: &[&str]) -> Result<()> {
    let exit = member.wait_exit(READY_WITHIN).await?;
    ensure!(exit.status.code() == Some(1), "it ended with {}", exit.status);
    let log = member.log();
    let last = log.lines().last().unwrap_or_default();
    ensure!(words.iter().all(|words| last.contains(words)), "it says {last}");
    ensure!(!log.contains("panicked") && !last.contains("threads"), "{log}");
    Ok(())
}
