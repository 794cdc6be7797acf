//! Peers that have names, change their addresses, or are far away.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Shape, free_port};
use tests::condition::{Condition, DOMAIN};
use tests::ctl::Ctl;
use tests::needs_instar;

use crate::networks;
use crate::upgrades::version::copy_directory;

pub const CASES: &[Case] = &tests::cases![
    networks::cluster_recovers_from_stale_names,
    networks::cluster_forms_with_slow_lookups,
    networks::member_waits_for_its_own_name,
    networks::distant_member_founds_a_cluster: early long,
    networks::members_serve_while_peer_tls_is_turned_on,
    networks::followers_serve_although_they_cannot_dial_the_leader,
    networks::leader_leaves_the_old_copy_of_a_moved_member,
    networks::moved_follower_is_ready_only_after_the_update: long,
    networks::silent_peer_url_is_skipped,
    networks::watch_says_that_it_waits_for_a_leader,
];

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(ctx.subject, members, &ctx.directory)
}

async fn must_serve(cluster: &Cluster) -> Result<Verdict> {
    for member in &cluster.members {
        let client = member.client();
        member.retry_until_ok(async || client.put("key", "value").await).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn cluster_recovers_from_stale_names(ctx: TestContext) -> Result<Verdict> {
    Condition::StaleNames.enter(&ctx.directory)?;
    let mut cluster = spec(&ctx, 3).start().await?;
    cluster.kill_all();
    cluster.start_all().await?;
    must_serve(&cluster).await
}

pub async fn cluster_forms_with_slow_lookups(ctx: TestContext) -> Result<Verdict> {
    Condition::SlowNames.enter(&ctx.directory)?;
    must_serve(&spec(&ctx, 3).start().await?).await
}

pub async fn member_waits_for_its_own_name(ctx: TestContext) -> Result<Verdict> {
    Condition::LateNames.enter(&ctx.directory)?;
    let mut cluster = spec(&ctx, 1).prepare()?;
    let alias = cluster.members[0].peer_url().replace(DOMAIN, &format!("-alias{DOMAIN}"));
    cluster.members[0].set_flag("initial-advertise-peer-urls", &alias);
    cluster.start_all().await?;
    must_serve(&cluster).await
}

pub async fn distant_member_founds_a_cluster(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    Condition::Distant(Duration::ZERO).enter(&ctx.directory)?;
    let mut cluster = spec(&ctx, 3).with_server_defaults().flag("auto-join", true).prepare()?;
    cluster.shape_member(2, Shape::round_trip(Duration::from_millis(700)))?;
    cluster.start_all().await?;
    must_serve(&cluster).await
}

/// etcd's guide updates all URLs first, through any member, and then restarts the members.
pub async fn members_serve_while_peer_tls_is_turned_on(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 3).flag("peer-auto-tls", true).start().await?;
    let leader = cluster.leader().await?;
    let through = (leader + 1) % 3;
    let urls =
        Vec::from_iter(cluster.members.iter().map(|it| it.peer_url().replace("http:", "https:")));
    for at in [leader, through, (leader + 2) % 3] {
        let (id, client) = (cluster.id(through, at).await?, cluster.client(through));
        let update = async || client.member_update(id, vec![urls[at].clone()]).await;
        cluster.members[through].retry_until_ok(update).await?;
        must_serve(&cluster).await?;
    }
    Ctl::instarctl()?.of(&cluster.members[0]).doctor_says("cannot reach it at https:").await?;
    for (member, url) in cluster.members.iter_mut().zip(&urls) {
        member.terminate().await?;
        member.set_flag("listen-peer-urls", url);
        member.set_flag("initial-advertise-peer-urls", url);
        member.start().await?;
    }
    must_serve(&cluster).await
}

pub async fn followers_serve_although_they_cannot_dial_the_leader(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 2).start().await?;
    // The other member cannot ask it for a vote, so only the moved one can lead.
    let (leader, url) = (cluster.leader().await?, format!("http://127.0.0.1:{}", free_port()));
    cluster.kill_all();
    cluster.members[leader].set_flag("listen-peer-urls", &url);
    cluster.start_all().await?;
    cluster.members[1 - leader].wait_logged("using its tunnel").await?;
    let (large, follower) = ("v".repeat(1 << 20), &cluster.members[1 - leader]);
    follower.retry_until_ok(async || follower.client().put("large", &large).await).await?;
    must_serve(&cluster).await
}

pub async fn leader_leaves_the_old_copy_of_a_moved_member(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 1).start().await?;
    let old = cluster.add_replica(0, "").await?;
    cluster.members[old].start().await?;
    let mut copy = cluster.new_member("copy")?;
    cluster.client(0).member_update(cluster.id(0, old).await?, vec![copy.peer_url()]).await?;
    cluster.wait_equal().await?;
    cluster.members[old].pause()?;
    copy_directory(&cluster.members[old].data_directory, &copy.data_directory).await?;
    cluster.members[old].resume()?;
    // It exits if the old one has acknowledged an entry meanwhile.
    copy.spawn()?;
    cluster.members[old].wait_logged("run `instarctl member update`").await?;
    cluster.client(0).put("later", "value").await?;
    ensure!(cluster.client(old).get_serializable("later").await?.count == 0);
    Ok(Verdict::Passed)
}

pub async fn moved_follower_is_ready_only_after_the_update(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = spec(&ctx, 1).start().await?;
    let at = cluster.add_replica(0, "").await?;
    cluster.members[at].start().await?;
    let (id, client) = (cluster.id(0, at).await?, cluster.client(0));
    let (moved, url) = (&mut cluster.members[at], format!("http://127.0.0.1:{}", free_port()));
    moved.terminate().await?;
    moved.set_flag("listen-peer-urls", &url);
    moved.set_flag("initial-advertise-peer-urls", &url);
    moved.spawn()?;
    moved.wait_logged("the cluster expects this member at other URLs").await?;
    moved.wait_logged("no leader has connected to this one").await?;
    ensure!(!moved.log().contains("ready to serve"));
    client.member_update(id, vec![url]).await?;
    moved.wait_ready().await?;
    must_serve(&cluster).await
}

pub async fn silent_peer_url_is_skipped(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = spec(&ctx, 2).prepare()?;
    let (mut listeners, mut pairs) = (Vec::new(), Vec::new());
    for member in &mut cluster.members {
        // The kernel accepts connections, and nobody reads them. This address sorts first.
        let listener = TcpListener::bind("127.0.0.10:0")?;
        let urls = [format!("http://{}", listener.local_addr()?), member.peer_url()];
        member.set_flag("initial-advertise-peer-urls", &urls.join(","));
        pairs.extend(urls.map(|url| format!("{}={url}", member.name)));
        listeners.push(listener);
    }
    for member in &mut cluster.members {
        member.set_flag("initial-cluster", &pairs.join(","));
    }
    cluster.start_all().await?;
    must_serve(&cluster).await
}

pub async fn watch_says_that_it_waits_for_a_leader(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = spec(&ctx, 2).start().await?;
    let errors = ctx.directory.join("watch.log");
    // An invalid endpoint beside a valid one does no harm.
    let ctl = Ctl::instarctl()?.at(&format!("not an endpoint,{}", cluster.members[0].address));
    let mut watch = ctl.command("watch key").stderr(std::fs::File::create(&errors)?).spawn()?;
    cluster.members[1].kill();
    let says_why = async || {
        let logged = std::fs::read_to_string(&errors)?;
        ensure!(watch.try_wait()?.is_none(), "the watch has ended: {logged}");
        Ok(logged.contains("no leader"))
    };
    tests::wait::until("the watch logs its error", says_why).await?;
    Ok(Verdict::Passed)
}
