//! Tenants, as their clients and the operator see them. `guest-kv` tests the counting itself.

mod flood;
mod isolation;

use std::cell::Cell;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::Value;
use tests::case::{Case, TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Member, Program};
use tests::ctl::{Ctl, ROOT};
use tests::wait::eventually;
use tests::watching::WatchStream;
use tests::{needs_etcd, needs_instar};
use tonic::Status;

use crate::metrics::metric;
use crate::recovery::support::{Archive, revision};
use crate::tenants;

pub const CASES: &[Case] = &tests::cases![
    tenants::full_tenant_recovers_and_stops_nobody_else: main,
    tenants::operator_is_told_what_limits_do_not_cover,
    tenants::deletion_skips_a_lease_that_has_ended,
    tenants::connections_and_watchers_are_limited,
    tenants::changes_of_users_fail_no_request,
    tenants::usage_survives_restarts_snapshots_and_the_archive: main,
    tenants::backup_restores_in_etcd,
    flood::others_are_served_while_one_tenant_floods_every_method: slow,
    isolation::successor_and_deleted_tenant_see_nothing_of_each_other,
    isolation::limits_hold_on_every_route_and_refusals_are_reported,
    isolation::rows_in_a_module_are_limited_for_each_tenant,
];

pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
pub const PASSWORD: &str = "word";

/// Enables authentication, and returns root's `instarctl`.
pub async fn enable_auth(member: &Member) -> Result<Ctl> {
    let ctl = Ctl::instarctl()?.at(&member.address).with_long_timeouts();
    ctl.succeeds(&format!("user add {}:{}", ROOT.0, ROOT.1)).await?;
    ctl.succeeds("auth enable").await?;
    Ok(ctl.as_user(ROOT.0, ROOT.1))
}

/// Creates a tenant and a user of its name, and returns that user's client.
pub async fn create(ctl: &Ctl, member: &Member, name: &str, flags: &str) -> Result<Client> {
    ctl.succeeds(format!("tenant create {name} {flags}").trim_end()).await?;
    ctl.succeeds(&format!("user add {name}:{PASSWORD}")).await?;
    ctl.succeeds(&format!("user grant-role {name} {name}")).await?;
    Ok(member.client().as_user(name, PASSWORD).await?)
}

/// The tenants, once none is being counted, without what differs between members.
pub async fn list(ctl: &Ctl) -> Result<Value> {
    eventually("the tenants are counted", async || {
        let mut tenants = ctl.json("tenant list -w json").await?["tenants"].take();
        ensure!(!tenants.to_string().contains("counting"), "{tenants}");
        for tenant in tenants.as_array_mut().context("no tenants")? {
            tenant["members"].take();
        }
        Ok(tenants)
    })
    .await
}

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, members, &ctx.directory.join("cluster"))
        .flag("bcrypt-cost", 4)
}

fn root_of(member: &Member) -> Result<Ctl> {
    Ok(Ctl::instarctl()?.at(&member.address).with_long_timeouts().as_user(ROOT.0, ROOT.1))
}

pub fn refusal<T>(result: Result<T, Status>) -> String {
    result.err().map_or_else(|| "accepted".to_owned(), |status| status.message().to_owned())
}

async fn full_tenant_recovers_and_stops_nobody_else(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 3).flag("metrics-tenant-names", true).start().await?;
    let ctl = enable_auth(&cluster.members[0]).await?;
    let red = create(&ctl, &cluster.members[1], "red", "--max-bytes 1MiB").await?;
    let blue = create(&ctl, &cluster.members[2], "blue", "").await?;
    let value = "v".repeat(100_000);
    for _ in 0..12 {
        red.put("/red/key", &value).await?;
    }
    ensure!(refusal(red.put("/red/key", &value).await) == NO_SPACE);
    let last = revision(blue.put("/blue/key", &value).await?.header);
    ensure!(blue.alarms().await?.is_empty());
    let series = r#"instar_tenant_limit_used_percent{limit="history",tenant="red"}"#;
    ensure!(metric(&cluster.members[1].address, series).await? >= 100.0);
    ensure!(list(&ctl).await?[1]["state"] == "full");
    ctl.doctor_says("red (history)").await?;
    ensure!(ctl.succeeds("top --by tenant --once").await?.contains("red"));
    let as_blue = Ctl::instarctl()?.at(&cluster.members[0].address).with_long_timeouts();
    as_blue.as_user("blue", PASSWORD).fails("tenant list", "permission denied").await?;
    ctl.succeeds(&format!("compact {last}")).await?;
    red.put("/red/key", &value).await?;

    let lease = blue.grant(0, 600).await?.id;
    ensure!(red.leases().await?.is_empty() && blue.leases().await? == [lease]);
    ensure!(red.time_to_live(lease).await?.ttl == -1 && red.keep_alive(lease).await?.ttl == 0);
    ensure!(refusal(red.revoke(lease).await) == "etcdserver: requested lease not found");
    blue.fill("/blue/paged/", 11, 10).await?;
    let before = revision(blue.get("/blue/key").await?.header);
    ensure!(ctl.succeeds("del --prefix --paged /blue/paged/").await?.trim() == "1100");
    ensure!(revision(blue.get("/blue/key").await?.header) == before + 3);
    blue.fill("/blue/", 12, 10).await?;
    let deleted = ctl.json("tenant delete blue --yes -w json").await?;
    ensure!(deleted["deleted_keys"] == 1_201 && deleted["revoked_leases"] == 1, "{deleted}");
    let blue = cluster.client(2).as_user("blue", PASSWORD).await?;
    ensure!(refusal(blue.put("/blue/key", "").await) == "etcdserver: permission denied");
    ensure!(red.get("/red/key").await?.count == 1);
    Ok(Verdict::Passed)
}

async fn operator_is_told_what_limits_do_not_cover(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let ctl = enable_auth(&cluster.members[0]).await?;
    let red = create(&ctl, &cluster.members[0], "red", "").await?;
    ctl.fails("tenant create dark --prefix /red/dark/", r#"red has the prefix "/red/""#).await?;
    ctl.succeeds("module install counter --mount /red/count/").await?;
    ctl.succeeds("role grant-permission red read /b /c").await?;
    let (created, overlap) =
        (ctl.run("tenant create blue").await?, "red can access the keys of blue");
    ensure!(created.stderr.contains(overlap), "{created:?}");
    ctl.doctor_says(overlap).await?;
    ctl.succeeds("tenant delete blue --yes").await?;

    ctl.succeeds("auth disable").await?;
    red.without_token().put("/red/unseen", "").await?;
    let open = Ctl::instarctl()?.at(&cluster.members[0].address).with_long_timeouts();
    open.succeeds("auth enable").await?;
    ensure!(list(&ctl).await?[0]["usage"]["keys"] == 1);
    ctl.succeeds("role delete red").await?;
    ctl.doctor_says("tenants without a user: red").await?;
    let deleted = ctl.run("tenant delete red --yes").await?;
    ensure!(deleted.succeeded() && deleted.stderr.contains("counter"), "{deleted:?}");
    Ok(Verdict::Passed)
}

/// While authentication is off, a lease that has ended stays in the tenant's list. So `tenant delete`
/// meets it as it would meet a lease that expires just after the listing.
async fn deletion_skips_a_lease_that_has_ended(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let ctl = enable_auth(&cluster.members[0]).await?;
    let red = create(&ctl, &cluster.members[0], "red", "--max-bytes 1.5Mi").await?;
    let (ended, _live) = (red.grant(0, 600).await?.id, red.grant(0, 600).await?.id);
    ctl.succeeds("auth disable").await?;
    let open = red.without_token();
    open.revoke(ended).await?;
    let listed = &list(&ctl).await?[0];
    ensure!(listed["usage"]["leases"] == 2 && listed["limits"]["bytes"] == 3 << 19, "{listed}");
    let deleted = ctl.json("tenant delete red --yes -w json").await?;
    ensure!(deleted["revoked_leases"] == 1, "{deleted}");
    ensure!(open.leases().await?.is_empty() && list(&ctl).await? == Value::Array(Vec::new()));
    Ok(Verdict::Passed)
}

async fn connections_and_watchers_are_limited(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let member = &cluster.members[0];
    let ctl = enable_auth(member).await?;
    let red = create(&ctl, member, "red", "--max-connections 1 --max-watchers 2").await?;
    let create = || pb::WatchCreateRequest { key: "/red/key".into(), ..Default::default() };
    let watch = WatchStream::open(&red, create()).await?;
    watch.create(create()).await?;
    watch.create(create()).await?;
    watch.wait("three responses", |log| log.created.len() == 3).await?;
    let rejected = watch.log(|log| Vec::from_iter(log.created.iter().map(|it| it.1)));
    ensure!(rejected == [false, false, true], "{rejected:?}");
    let updates = watch.log(|log| format!("{:?}", log.updates));
    ensure!(updates.contains("etcdserver: too many requests"), "{updates}");
    watch.cancel(0).await?;
    watch.create(create()).await?;
    watch.wait("a fourth response", |log| log.created.len() == 4).await?;
    ensure!(!watch.log(|log| log.created[3].1), "a cancelled watcher still counts");

    let token = red.authenticate("red", PASSWORD).await?;
    let second = async || member.client().with_token(&token).get("/red/key").await;
    ensure!(second().await.is_err(), "a second connection is served");
    ctl.succeeds("tenant set red --max-connections 2").await?;
    second().await?;
    red.put("/red/key", "").await?;
    Ok(Verdict::Passed)
}

async fn changes_of_users_fail_no_request(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 3).start().await?;
    let ctl = enable_auth(&cluster.members[0]).await?;
    create(&ctl, &cluster.members[0], "red", "").await?;
    let is_done = Cell::new(false);
    let work = async |at: usize| {
        let red = cluster.client(at).as_user("red", PASSWORD).await?;
        let (key, mut count) = (format!("/red/{at}"), 0);
        while !is_done.get() {
            red.put(&key, "").await?;
            count += 1;
            ensure!(red.get(&key).await?.kvs[0].version == count, "a put was applied twice");
            let lease = red.grant(0, 600).await?.id;
            red.keep_alive(lease).await?;
            red.time_to_live(lease).await?;
            red.revoke(lease).await?;
        }
        Ok(())
    };
    let change = async {
        let root = cluster.client(1).as_user(ROOT.0, ROOT.1).await?;
        for number in 0..40 {
            root.add_user(&format!("user{number}"), PASSWORD).await?;
        }
        is_done.set(true);
        anyhow::Ok(())
    };
    tokio::try_join!(work(0), work(1), work(2), change)?;
    Ok(Verdict::Passed)
}

/// A tenant that adopts more keys than one step counts, with a history and a lease.
async fn populate(cluster: &Cluster) -> Result<(Ctl, Client)> {
    let member = &cluster.members[0];
    member.client().fill("/red/", 25, 100).await?;
    let ctl = enable_auth(member).await?;
    let red = create(&ctl, member, "red", "--max-keys 2500").await?;
    ensure!(list(&ctl).await?[0]["usage"]["keys"] == 2_500);
    red.put_leased("/red/00000", red.grant(7, 3_600).await?.id).await?;
    Ok((ctl, red))
}

async fn must_be_full(member: &Member, expected: &Value) -> Result<()> {
    let found = list(&root_of(member)?).await?;
    ensure!(found == *expected, "expected {expected}, found {found}");
    let red = member.client().as_user("red", PASSWORD).await?;
    ensure!(refusal(red.put("/red/more", "").await) == NO_SPACE);
    ensure!(red.leases().await? == [7]);
    Ok(())
}

async fn usage_survives_restarts_snapshots_and_the_archive(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let mut cluster = archive.unencrypted(1).flag("bcrypt-cost", 4).start().await?;
    let (ctl, red) = populate(&cluster).await?;
    let deleted = revision(red.delete("/red/01", "/red/02").await?.header);
    ctl.succeeds(&format!("undo --rev {deleted} --yes")).await?;
    archive.put(&red, "/red/00001", "last").await?;
    let expected = list(&ctl).await?;
    ensure!(expected[0]["usage"]["keys"] == 2_500, "{expected}");

    cluster.members[0].kill();
    cluster.members[0].start().await?;
    must_be_full(&cluster.members[0], &expected).await.context("after a restart")?;
    archive.export(&[]).await?;
    let mut restored = archive.restore("restored").await?;
    must_be_full(&restored.members[0], &expected).await.context("from the archive")?;
    // A restored cluster has no log of its state, so a new member gets a snapshot.
    restored.members[0].token = Some(restored.client(0).authenticate(ROOT.0, ROOT.1).await?);
    let added = restored.grow(0, false).await?;
    must_be_full(&restored.members[added], &expected).await.context("from a snapshot")?;
    Ok(Verdict::Passed)
}

async fn backup_restores_in_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let cluster = spec(&ctx, 1).start().await?;
    let (ctl, _) = populate(&cluster).await?;
    let backup = ctx.directory.join("backup.db");
    ctl.succeeds(&["snapshot", "save", &backup.display().to_string()]).await?;
    let mut hashes = Vec::new();
    for (program, name) in [(Program::Etcd, "etcd"), (Program::Instar, "instar")] {
        let mut restored = ClusterSpec::new(program, 1, &ctx.directory.join(name)).prepare()?;
        let tool = if program == Program::Etcd { Ctl::etcdutl()? } else { Ctl::instarctl()? };
        tool.restore_exactly(&restored, &backup).await?;
        restored.start_all().await?;
        hashes.push(restored.client(0).as_user(ROOT.0, ROOT.1).await?.hash_kv(0).await?.hash);
        let red = restored.client(0).as_user("red", PASSWORD).await?;
        ensure!(red.get("/red/00000").await?.count == 1);
        if program == Program::Instar {
            must_be_full(&restored.members[0], &list(&ctl).await?).await?;
        }
    }
    ensure!(hashes[0] == hashes[1], "{hashes:?}");
    Ok(Verdict::Passed)
}
