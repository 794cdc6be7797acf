//! All voters that have stored a write but one return on old copies of their directories, and the cluster loses
//! the write. Checks that the last of them saves it, raises only LOST_WRITES, and serves again.
//!
//! If the old copies elect their leader in the term of that write, the last voter can still win an election. The
//! cluster then loses their later write instead, and they must save that one. If they elect the same leader too, Raft
//! cannot tell the two writes apart. The members' digests then raise CORRUPT, and disarming it saves the write.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::{AlarmKind, etcdserverpb as pb};
use rand::seq::SliceRandom;
use tests::client::Client;
use tokio::time::sleep;
use tonic::Status;

use super::repair::{self, announce, hosts, voters, without};
use crate::work::Actor;
use crate::world::world;

const KEY: &str = "forgotten write";
const LATER_KEY: &str = "write on old copies";
/// Longer than a member takes to sync its state, which then shows that the write is committed.
const SYNC_TIME: Duration = Duration::from_secs(10);

pub async fn run(actor: &mut Actor) -> Result<()> {
    let mut voters = voters();
    if voters.len() < 3 {
        return Ok(());
    }
    voters.shuffle(&mut actor.random);
    let quorum = &voters[..=voters.len() / 2];
    let (holder, copied) = (quorum[0], &quorum[1..]);
    let member = |host: usize| &world().members[host];
    let copy = |host: usize| PathBuf::from(format!("forgotten.{host}"));
    copied.iter().try_for_each(|host| member(*host).copy_data_to(&copy(*host)))?;
    let take_down =
        |hosts: &[usize]| Vec::from_iter(hosts.iter().map(|it| (*it, member(*it).take_down())));
    let mut stopped = take_down(&without(&hosts(), quorum));
    actor.retry_on(&[holder], "write", async |client: Client| client.put(KEY, "").await).await?;
    let leadership = world().last_leadership.borrow().clone();
    sleep(SYNC_TIME).await;
    announce("start old copies", copied);
    let holders_flags = member(holder).take_down();
    stopped.extend(take_down(copied));
    copied.iter().try_for_each(|host| member(*host).replace_data_by(&copy(*host)))?;
    stopped.into_iter().for_each(|(host, flags)| member(host).deploy(flags));
    actor
        .retry_on(copied, "write later", async |client: Client| client.put(LATER_KEY, "").await)
        .await?;
    let may_diverge = leadership == *world().last_leadership.borrow();
    world().may_diverge.set(may_diverge);
    member(holder).deploy(holders_flags);

    let alarms = async |client: Client| {
        let alarms = client.alarms().await?;
        if alarms.is_empty() { Err(Status::unavailable("no alarm yet")) } else { Ok(alarms) }
    };
    actor.retry_on(copied, "wait for the alarm", alarms).await?;
    // Several members may have to save a write.
    sleep(SYNC_TIME).await;
    let alarms = actor.retry_on(copied, "list the alarms", alarms).await?;
    let is_corrupt = |it: &pb::AlarmMember| it.alarm == AlarmKind::Corrupt.number();
    let is_expected = |it: &pb::AlarmMember| {
        it.alarm == AlarmKind::LostWrites.number() || may_diverge && is_corrupt(it)
    };
    ensure!(alarms.iter().all(is_expected), "{alarms:?}");
    if !alarms.iter().any(is_corrupt) {
        check_saved(actor, holder).await?;
    }
    for alarm in alarms {
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        let request = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        actor
            .retry("disarm", async |mut client: Client| client.maintenance.alarm(request).await)
            .await?;
    }
    repair::wait_for_reads(actor, &hosts()).await?;
    world().may_diverge.set(false);
    world().count("work: save a lost write", 1);
    check_saved(actor, holder).await
}

/// The write that the cluster has lost is in a backup.
async fn check_saved(actor: &mut Actor, holder: usize) -> Result<()> {
    let read = async |client: Client| client.get(KEY).await;
    if actor.retry("read the first write", read).await?.kvs.is_empty() {
        ensure!(has_saved(holder, KEY)?, "no backup has the write");
    } else {
        let saved = hosts().into_iter().map(|host| has_saved(host, LATER_KEY));
        ensure!(
            saved.collect::<Result<Vec<_>>>()?.contains(&true),
            "no backup has the later write"
        );
    }
    Ok(())
}

/// Whether a member has saved a state that contains `key`.
fn has_saved(host: usize, key: &str) -> Result<bool> {
    let directory = world().members[host].directory().join("member/replaced");
    if !directory.exists() {
        return Ok(false);
    }
    for file in fs::read_dir(directory)? {
        if fs::read(file?.path())?.windows(key.len()).any(|it| it == key.as_bytes()) {
            return Ok(true);
        }
    }
    Ok(false)
}
