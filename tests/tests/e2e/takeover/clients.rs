//! Clients during a take-over: with the manual's steps, with an etcd member that is left running,
//! and behind a member that cannot forward.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use proto::mvccpb::KeyValue;
use tests::case::{TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{Member, READY_TIMEOUT, free_port};
use tests::ctl::Ctl;
use tests::etcd::Release;
use tests::wait::until;

use super::access::Sessions;
use super::{
    doctor_prints, etcd, is_forwarded, put, replace, replace_and_forward, replace_the_rest,
    without_etcd,
};
use crate::raw::http;
use crate::restore::AS_ROOT;

/// Of each kind. They pick their members at random.
const CLIENTS: usize = 6;
const SHORT_TTL: Duration = Duration::from_secs(1);

/// etcd's own client holds locks and watches, and knows all endpoints. It gives up a watch whose
/// member has no leader.
pub async fn manual_steps_keep_locks_and_watches(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster =
        etcd(Release::V3_7, 3, &ctx.directory)?.with_server_defaults().start().await?;
    // Stopping the leader cancels watches in any rolling restart of etcd.
    let leader = cluster.leader().await?;
    cluster.members.swap(leader, 2);
    let ctl = Ctl::etcdctl()?.at(&cluster.addresses().join(",")).with_long_timeouts();
    let (mut clients, mut outputs) = (Vec::new(), Vec::new());
    for number in 0..CLIENTS {
        clients.push(ctl.spawn(&format!("lock --ttl=30 lock/{number}"))?);
        let output = ctx.directory.join(format!("watch{number}"));
        let mut watch = ctl.command("watch signal --rev=1");
        clients.push(watch.stdout(std::fs::File::create(&output)?).spawn()?);
        outputs.push(output);
    }
    let all_see = async |word: &str| {
        let sees = |output: &PathBuf| {
            std::fs::read_to_string(output).is_ok_and(|text| text.contains(word))
        };
        until(&format!("all watches see {word:?}"), async || Ok(outputs.iter().all(sees))).await
    };
    let are_held = async || Ok(under(&cluster.members[0], "lock/").await?.len() == CLIENTS);
    until("all locks are held", are_held).await?;
    let held = under(&cluster.members[0], "lock/").await?;
    put(&cluster.members[0], "signal", "on etcd").await?;
    all_see("on etcd").await?;

    replace_and_forward(&mut cluster.members[0]).await?;
    cluster.members[0].wait_logged("stop all remaining etcd members").await?;
    put(&cluster.members[0], "signal", "forwarded").await?;
    all_see("forwarded").await?;
    cluster.members[1..].iter().try_for_each(|member| member.signal(Signal::SIGTERM))?;
    // The follower is first, so the take-over may begin while etcd's leader still exits.
    for member in &mut cluster.members[1..] {
        member.wait_exit(READY_TIMEOUT).await?;
        replace(member)?;
    }
    replace_the_rest(&mut cluster).await?;
    put(&cluster.members[0], "signal", "on Instar").await?;
    all_see("on Instar").await?;

    wait_renewed(&cluster.members[0], &held).await?;
    ensure!(under(&cluster.members[0], "lock/").await? == held, "a lock was lost");
    for client in &mut clients {
        ensure!(client.try_wait()?.is_none(), "a client has exited");
    }
    Ok(Verdict::Passed)
}

async fn under(member: &Member, start: &str) -> Result<Vec<KeyValue>> {
    let client = member.client();
    Ok(member.retry_until_ok(async || client.range(prefix(start)).await).await?.kvs)
}

/// Waits until the remaining TTL of each key's lease has gone up.
async fn wait_renewed(member: &Member, keys: &[KeyValue]) -> Result<()> {
    let client = member.client();
    let mut awaited: Vec<(i64, i64)> = keys.iter().map(|key| (key.lease, i64::MAX)).collect();
    let are_renewed = async || {
        for (id, before) in std::mem::take(&mut awaited) {
            let left = member.retry_until_ok(async || client.time_to_live(id).await).await?.ttl;
            ensure!(left >= 0, "the lease {id:x} has expired");
            awaited.extend((left <= before).then_some((id, left)));
        }
        Ok(awaited.is_empty())
    };
    until("the leases are renewed", are_renewed).await
}

/// The log and `doctor` name the member, although it can authenticate nobody.
pub async fn leases_last_while_a_voter_runs_etcd(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    cluster.members[..2].iter_mut().try_for_each(replace)?;
    for member in &mut cluster.members[..2] {
        member.wait_logged("etcd still runs on m2").await?;
        member.wait_logged("no lease expires meanwhile").await?;
        is_forwarded(member).await?;
    }
    let client = cluster.client(0);
    let ttl_s: i64 = SHORT_TTL.as_secs().try_into()?;
    let grant = async || client.put_leased("leased", client.grant(0, ttl_s).await?.id).await;
    cluster.members[0].retry_until_ok(grant).await?;
    let left_behind = ["MEND  take-over: m2 still runs etcd", "stop etcd on that member now"];
    let doctor = doctor_prints(&cluster.members[0], &[AS_ROOT.to_owned()], &left_behind).await;
    doctor.context("with one endpoint")?;
    // A slow host can only make this longer.
    tokio::time::sleep(SHORT_TTL * 3).await;
    ensure!(under(&cluster.members[0], "leased").await?.len() == 1, "the lease has expired");

    replace_the_rest(&mut cluster).await?;
    let has_expired = async || Ok(under(&cluster.members[0], "leased").await?.is_empty());
    until("the lease expires", has_expired).await?;
    Ok(Verdict::Passed)
}

/// The other members advertise client URLs at which nothing listens.
pub async fn member_that_cannot_forward_says_so(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.prepare()?;
    for member in &mut cluster.members[1..] {
        member.flags.push(format!("--advertise-client-urls=http://127.0.0.1:{}", free_port()));
    }
    cluster.start_all().await?;
    let [first, second, third] = &mut cluster.members[..] else { unreachable!("three members") };
    replace(first)?;
    first.wait_logged("cannot forward clients to any etcd member").await?;
    let first_address = first.address.clone();
    let readiness_is = async |status: &str| {
        let is_it = async || Ok(http(&first_address, "GET", "/readyz").await?.status == status);
        until(&format!("/readyz returns {status}"), is_it).await
    };
    readiness_is("503").await?;
    let problem = "runs Instar, and can forward to no etcd member";
    doctor_prints(second, &[], &[&format!("MEND  take-over: m0 {problem}")]).await?;
    doctor_prints(first, &["--command-timeout=5s".to_owned()], &[problem]).await?;

    // Without a quorum in etcd, a rolling update has to go on.
    third.kill();
    readiness_is("200").await?;
    // It learns a client URL that is in none of its files.
    third.flags.pop();
    third.start().await?;
    ensure!(is_forwarded(first).await?, "it does not forward");
    Ok(Verdict::Passed)
}
