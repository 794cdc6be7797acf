//! What a tenant could use or see besides its keys.

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use proto::v3electionpb::LeaderRequest;
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::eventually;
use tests::watching::WatchStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{PASSWORD, create, enable_auth, list, refusal, spec};
use crate::metrics::metric;
use crate::recovery::support::revision;

fn from(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: "/red/key".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    }
}

/// The old watch is on a frozen member, which then applies the deletion and the new writes together.
pub async fn successor_and_deleted_tenant_see_nothing_of_each_other(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 3).start().await?;
    let leader = cluster.leader().await?;
    let [member, frozen] = cluster.members.get_disjoint_mut([leader, (leader + 1) % 3])?;
    let ctl = enable_auth(member).await?;
    let old = create(&ctl, frozen, "red", "").await?;
    let past = revision(old.put("/red/key", "old secret").await?.header);
    let old_watch = WatchStream::open(&old, from(past)).await?;
    old_watch.wait("its own event", |log| log.events(0) == 1).await?;
    frozen.pause()?;
    ctl.succeeds("tenant delete red --yes").await?;
    ctl.succeeds("user delete red").await?;
    let new = create(&ctl, member, "red", "--max-watchers 1").await?;
    new.put("/red/key", "new secret").await?;
    frozen.resume()?;
    old_watch.ended().await?;
    ensure!(!old_watch.log(|log| format!("{:?}", log.updates)).contains("new secret"));

    let read = pb::RangeRequest { key: "/red/key".into(), revision: past, ..Default::default() };
    ensure!(refusal(new.range(read).await).contains("compacted"));
    let watch = WatchStream::open(&new, from(past)).await?;
    watch
        .wait("the cancellation", |log| format!("{:?}", log.updates).contains("Compacted"))
        .await?;
    // The compacted watcher no longer counts, and the revision of the delete has no event.
    watch.create(from(past + 1)).await?;
    watch.wait("the new value", |log| log.events(1) > 0).await?;
    let seen = watch.log(|log| format!("{:?}", log.updates));
    ensure!(seen.contains("new secret") && !seen.contains("old secret"), "{seen}");
    ctl.succeeds("user revoke-role red red").await?;
    watch.ended().await?;
    Ok(Verdict::Passed)
}

pub async fn limits_hold_on_every_route_and_refusals_are_reported(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 3).flag("metrics-tenant-names", true).start().await?;
    let (ctl, member) = (enable_auth(&cluster.members[0]).await?, &cluster.members[1]);
    let red = create(&ctl, member, "red", "--max-connections 1 --max-watchers 1").await?;
    let token = red.authenticate("red", PASSWORD).await?;
    for path in ["/v3/lease/leases", "/instar/v1/modules/counter/add"] {
        let host = &member.address;
        let mut socket = TcpStream::connect(host).await?;
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {token}\r\nContent-Length: 0\r\n\r\n"
        );
        socket.write_all(request.as_bytes()).await?;
        // It returns only once the member has closed the connection.
        let mut response = String::new();
        socket.read_to_string(&mut response).await?;
        ensure!(response.contains("etcdserver: too many requests"), "{path}: {response}");
    }
    let watch = WatchStream::open(&red, from(0)).await?;
    watch.wait("its creation", |log| log.created.len() == 1).await?;
    let observed = red.election().observe(LeaderRequest { name: "/red/leader".into() }).await;
    ensure!(refusal(observed) == "etcdserver: too many requests");

    ensure!(list(&ctl).await?[0]["state"] == "refused");
    ctl.doctor_says("red (connections, watchers)").await?;
    let series = r#"instar_tenant_refused_total{limit="connections",tenant="red"}"#;
    ensure!(metric(&member.address, series).await? == 2.0);
    ctl.succeeds("tenant set red --max-connections 9").await?;
    ensure!(list(&ctl).await?[0]["state"] == "active");
    Ok(Verdict::Passed)
}

pub async fn rows_in_a_module_are_limited_for_each_tenant(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let member = &cluster.members[0];
    let ctl = enable_auth(member).await?;
    let red = create(&ctl, member, "red", "--max-bytes 50KiB").await?;
    let blue = create(&ctl, member, "blue", "--max-bytes 50KiB").await?;
    ctl.succeeds("module install queue --mount /red/jobs/ --allow-role red --allow-role blue")
        .await?;
    let job = format!(r#"{{"body":"{}"}}"#, "v".repeat(12_000));
    for _ in 0..4 {
        red.put("/red/jobs/push/red", &job).await?;
    }
    ensure!(refusal(red.put("/red/jobs/push/red", &job).await).contains("--max-bytes"));
    ensure!(refusal(red.call("queue", "push/red", &job).await).contains("--max-bytes"));
    ctl.doctor_says("red (module-bytes)").await?;
    blue.call("queue", "push/blue", &job).await?;
    red.call("queue", "take/red", "{}").await?;
    ctl.succeeds("module call queue take/red {}").await?;
    let stored = async || anyhow::Ok(list(&ctl).await?[1]["modules"][0]["bytes"].as_u64());
    ensure!(stored().await? > Some(48_000), "a job that root has taken no longer counts");
    ctl.succeeds("module call queue purge/red {}").await?;
    ensure!(stored().await? < Some(1_000));
    red.call("queue", "push/red", &job).await?;
    ctl.succeeds("module disable queue").await?;
    ctl.succeeds("module remove queue").await?;
    eventually("its sums are removed", async || {
        ensure!(stored().await?.is_none());
        Ok(Verdict::Passed)
    })
    .await
}
