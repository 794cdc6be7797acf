//! Take-overs that depend on what the members' WALs and databases hold.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, within};
use tests::cluster::{Cluster, Member, free_port};
use tests::etcd::Release;
use tokio::task::JoinSet;

use super::access::Sessions;
use super::facts::{ALICE, Facts, alice_must_be_confined, populate, set_alarm, wait_published};
use super::histories::use_release;
use super::{
    REFUSAL_TIMEOUT, TOOK_OVER, etcd, must_be_refused, put, replace, replace_all, replace_the_rest,
    without_etcd,
};

/// A value that is easy to find in a file.
const VALUE: &str = "a value that is written once";
/// Covers the records of these tests. The rest of a WAL file is preallocated.
const WAL_BYTES: u64 = 1 << 20;
const PAGE_BYTES: usize = 4096;
/// The member that is far behind, and the one that has caught up from a snapshot.
pub const LAGGING: [usize; 2] = [1, 2];

fn database(member: &Member) -> PathBuf {
    member.data_directory.join("member/snap/db")
}

pub async fn every_kind_of_entry_is_replayed(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 1, &ctx.directory)?.prepare()?;
    let before = leave_every_kind_of_entry(&mut cluster).await?;
    let _sessions = Sessions::start(&mut cluster);
    replace_all(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    must_have_the_changed_password(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn must_have_the_changed_password(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0).without_token();
    client.authenticate(ALICE.0, "changed").await.context("the changed password").map(drop)
}

/// Runs a single etcd, and kills it. etcd commits its database in the background, so after a crash the
/// WAL is ahead of it. Here the database is from before the first write, and everything has to be replayed.
pub async fn leave_every_kind_of_entry(cluster: &mut Cluster) -> Result<Facts> {
    cluster.members[0].set_flag("strict-reconfig-check", "false");
    // With several changes of users in one batch, etcd 3.5 sometimes denies a request of root.
    cluster.members[0].set_flag("backend-batch-limit", "1");
    cluster.start_all().await?;
    let member = &mut cluster.members[0];
    member.terminate().await?;
    let early = fs::read(database(member))?;
    member.start().await?;

    populate(&cluster.client(0)).await?;
    let _sessions = Sessions::enable(cluster).await?;
    // Includes a put that is in the log, and that etcd rejected for its caller.
    alice_must_be_confined(&cluster.members[0]).await?;
    let client = cluster.client(0);
    change_users(&client).await?;
    ensure!(client.put_leased("rejected", 999).await.is_err(), "the lease exists");
    let (host, _) = cluster.members[0].address.split_once(':').context("no port")?;
    let url = || format!("http://{host}:{}", free_port());
    let added = client.member_add(&url(), true).await?.member.context("no member")?;
    client.member_remove(added.id).await?;
    let added = client.member_add(&url(), true).await?.member.context("no member")?;
    client.member_update(added.id, vec![url()]).await?;
    set_alarm(&client, AlarmAction::Activate, added.id).await?;
    ensure!(client.put("rejected", "").await.is_err(), "the alarm is inert");
    let before = Facts::of(&mut cluster.members[0]).await?;

    cluster.members[0].kill();
    fs::write(database(&cluster.members[0]), early)?;
    Ok(before)
}

async fn change_users(client: &Client) -> Result<()> {
    let (mut auth, bob) = (client.auth.clone(), || "bob".to_owned());
    client.add_user("bob", "his").await?;
    client.add_user("carol", "hers").await?;
    auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name: bob(), role: bob() }).await?;
    auth.user_delete(pb::AuthUserDeleteRequest { name: bob() }).await?;
    auth.role_delete(pb::AuthRoleDeleteRequest { role: "carol".to_owned() }).await?;
    let (name, password) = (ALICE.0.to_owned(), "changed".to_owned());
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth.user_change_password(change).await?;
    Ok(())
}

/// Writes more than etcd keeps for a follower, so that one that misses them needs a snapshot.
async fn write_many(member: &Member, name: &str) -> Result<()> {
    for number in 0..60 {
        put(member, &format!("{name}/{number}"), name).await?;
    }
    Ok(())
}

/// The majority consists of a member that is far behind, and one whose WAL has a gap because it
/// caught up from a snapshot. The third member is down.
pub async fn lagging_member_loses_no_write(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.prepare()?;
    let before = leave_lagging_members(&mut cluster, Release::V3_7).await?;
    let _sessions = Sessions::start(&mut cluster);
    take_over_with(&mut cluster, LAGGING).await?;
    before.must_be_on(&mut cluster.members[LAGGING[0]]).await?;
    replace_the_rest(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Runs three members of etcd with authentication, and kills them. See `LAGGING`.
pub async fn leave_lagging_members(cluster: &mut Cluster, release: Release) -> Result<Facts> {
    let [behind, with_gap] = LAGGING;
    for member in &mut cluster.members {
        member.set_flag("snapshot-count", "20");
        use_release(member, release)?;
    }
    cluster.start_all().await?;
    wait_published(cluster).await?;
    populate(&cluster.client(0)).await?;
    let _sessions = Sessions::enable(cluster).await?;
    cluster.members[with_gap].kill();
    write_many(&cluster.members[0], "first").await?;
    cluster.members[with_gap].start().await?;
    cluster.members[with_gap].wait_logged("applied snapshot").await?;
    cluster.members[behind].kill();
    write_many(&cluster.members[0], "second").await?;
    let before = Facts::of(&mut cluster.members[0]).await?;
    cluster.kill_all();
    Ok(before)
}

pub async fn take_over_with(cluster: &mut Cluster, majority: [usize; 2]) -> Result<()> {
    majority.iter().try_for_each(|&at| replace(&mut cluster.members[at]))?;
    for at in majority {
        cluster.members[at].wait_logged(TOOK_OVER).await?;
    }
    Ok(())
}

/// The longest WAL is not the latest: a former leader has entries that a later leader overwrote.
pub async fn uncommitted_entries_of_an_old_leader_are_dropped(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    let old = cluster.leader().await?;
    let others = [(old + 1) % 3, (old + 2) % 3];
    let (client, mut puts) = (cluster.client(old), JoinSet::new());
    client.get("any").await?;
    others.iter().for_each(|&at| cluster.members[at].kill());
    for _ in 0..100 {
        let client = client.clone();
        puts.spawn(async move { within(REFUSAL_TIMEOUT, client.put("uncommitted", "")).await });
    }
    ensure!(puts.join_all().await.iter().all(Result::is_err), "a minority accepts writes");
    cluster.members[old].kill();

    others.iter().try_for_each(|&at| cluster.members[at].spawn())?;
    put(&cluster.members[others[0]], "committed", "").await?;
    let before = Facts::of(&mut cluster.members[others[0]]).await?;
    cluster.kill_all();
    take_over_with(&mut cluster, [old, others[1]]).await?;
    replace_the_rest(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Instar exits without changing a file, and takes over once the damage is undone.
pub async fn damaged_files_are_refused(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 1, &ctx.directory)?.start().await?;
    cluster.client(0).put("marked", VALUE).await?;
    populate(&cluster.client(0)).await?;
    let member = &mut cluster.members[0];
    let before = Facts::of(member).await?;
    // etcd stores that version in the background. Without it, the one in the WAL would count.
    member.wait_logged("updated storage version").await?;
    member.terminate().await?;

    let wal = member.data_directory.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut records = Vec::new();
    File::open(&wal)?.take(WAL_BYTES).read_to_end(&mut records)?;
    let at = *offsets(&records, VALUE).first().context("the value is not in the WAL")?;
    let file = File::options().write(true).open(&wal)?;
    file.write_all_at(b"A", at as u64)?;
    must_be_refused(member, ".wal is damaged").await.context("a damaged WAL record")?;
    file.write_all_at(b"a", at as u64)?;

    let intact = fs::read(database(member))?;
    let changed = |text: &str, change: &dyn Fn(&mut [u8], usize)| {
        let mut bytes = intact.clone();
        offsets(&intact, text).into_iter().for_each(|at| change(&mut bytes, at));
        bytes
    };
    let zero_page = |bytes: &mut [u8], at| bytes[at - at % PAGE_BYTES..][..PAGE_BYTES].fill(0);
    let damaged = [
        ("a truncated database", intact[..3 * PAGE_BYTES].to_vec(), "db is damaged"),
        ("a zeroed page", changed(VALUE, &zero_page), "db is damaged"),
        ("an unknown version", changed("3.7.0", &|bytes, at| bytes[at + 2] = b'9'), "etcd 3.9"),
    ];
    for (what, bytes, cause) in damaged {
        ensure!(bytes != intact, "{what}: nothing was changed");
        fs::write(database(member), bytes)?;
        must_be_refused(member, cause).await.context(what)?;
    }
    fs::write(database(member), intact)?;
    replace_all(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;
    Ok(Verdict::Passed)
}

fn offsets(bytes: &[u8], text: &str) -> Vec<usize> {
    let windows = bytes.windows(text.len()).enumerate();
    windows.filter(|(_, window)| *window == text.as_bytes()).map(|(at, _)| at).collect()
}
