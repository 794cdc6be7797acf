//! Peer URLs beyond one TCP address for each member: Unix sockets, wildcards and several URLs.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::needs_instar;
use tonic::Status;

use tests::certificates::Authority;

/// Members form a cluster over Unix sockets, with and without TLS. One is added later, and gets
/// two URLs of which only the second works.
pub async fn unix_sockets_connect_peers(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd's peer sockets have no absolute paths or TLS");
    let authority = Authority::new(&ctx.directory, "authority")?;
    let own = authority.sign("member", |_| {})?;
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .flag("peer-cert-file", &own.cert)
        .flag("peer-key-file", &own.key)
        .flag("peer-trusted-ca-file", &authority.file)
        .prepare()?;
    let path = |number: u8| ctx.directory.join(format!("localhost:{number}"));
    let url = |scheme: &str, number| format!("{scheme}://{}", path(number).display());
    let urls = [url("unix", 0), url("unixs", 1), url("unixs", 3)];
    for (member, own) in cluster.members.iter_mut().zip(&urls) {
        member.set_flag("listen-peer-urls", own);
        member.set_flag("initial-advertise-peer-urls", own);
        member.set_flag("initial-cluster", &format!("m0={},m1={}", urls[0], urls[1]));
    }
    cluster.members[0].spawn()?;
    cluster.members[1].spawn()?;
    cluster.wait_ready().await?;

    let (client, missing) = (cluster.client(0), url("unix", 2));
    let [first, _, third] = &mut cluster.members[..] else { unreachable!("there are three") };
    let add = async || {
        // An earlier attempt may have succeeded despite its error.
        match client.members().await?.into_iter().find(|member| member.is_learner) {
            None => Ok(client.member_add(&missing, true).await?.member),
            added => Ok(added),
        }
    };
    let id = first.retry_until_ok(add).await?.context("the new member")?.id;
    let both = [missing.clone(), urls[2].clone()];
    first.retry_until_ok(async || client.member_update(id, both.to_vec()).await).await?;
    third.set_flag("initial-advertise-peer-urls", &both.join(","));
    let all = format!("m0={},m1={},m2={},m2={}", urls[0], urls[1], both[0], both[1]);
    third.set_flag("initial-cluster", &all);
    third.set_flag("initial-cluster-state", "existing");
    third.start().await?;
    first.retry_until_ok(async || client.put("k", "v").await).await?;
    let has_key = async || match third.client().get_serializable("k").await?.count {
        0 => Err(Status::unavailable("the key has not arrived")),
        _ => Ok(()),
    };
    third.retry_until_ok(has_key).await?;

    third.terminate().await?;
    ensure!(!path(3).exists(), "the socket file was not removed");
    Ok(Verdict::Passed)
}

/// Members that listen on `0.0.0.0` reach each other at IPv6 addresses, and serve IPv4 clients.
pub async fn wildcard_listeners_accept_ipv6(ctx: TestContext) -> Result<Verdict> {
    if let Err(error) = std::net::TcpListener::bind("[::1]:0") {
        return Ok(Verdict::Skipped(format!("IPv6 is not available: {error}")));
    }
    let mut cluster = ClusterSpec::new(ctx.subject, 2, &ctx.directory).prepare()?;
    for flag in cluster.members.iter_mut().flat_map(|member| &mut member.flags) {
        let host = if flag.starts_with("--listen-") { "//0.0.0.0:" } else { "//[::1]:" };
        *flag = flag.replace("//127.0.0.1:", host);
    }
    cluster.start_all().await?;
    let over_ipv4 = cluster.client(0);
    cluster.members[0].retry_until_ok(async || over_ipv4.put("k", "v").await).await?;
    let over_ipv6 = Client::new(&cluster.members[1].address.replace("127.0.0.1", "[::1]"));
    let found = cluster.members[1].retry_until_ok(async || over_ipv6.get("k").await).await?;
    ensure!(found.count == 1, "the key is missing");
    Ok(Verdict::Passed)
}
