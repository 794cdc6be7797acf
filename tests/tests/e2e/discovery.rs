//! v3 discovery: new members find each other through a registry in another cluster instead of
//! `--initial-cluster`.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, Program, READY_TIMEOUT, free_port};
use tests::ctl::Ctl;
use tests::needs_etcd;

use crate::ctl::Files;

const SIZE: &str = "/_etcd/registry/blue/_config/size";

/// Prepares members that know only the discovery service. Does not start them.
fn prepare_members(
    ctx: &TestContext,
    name: &str,
    count: usize,
    flags: &[String],
) -> Result<Cluster> {
    let mut cluster = ClusterSpec::new(ctx.subject, count, &ctx.directory.join(name)).prepare()?;
    for member in &mut cluster.members {
        member.flags.retain(|flag| !flag.starts_with("--initial-cluster="));
        member.flags.push("--discovery-token=blue".to_owned());
        member.flags.extend_from_slice(flags);
    }
    Ok(cluster)
}

/// Starts a member that discovery must reject, and returns its log.
async fn expect_rejection(member: &mut Member) -> Result<String> {
    member.spawn()?;
    let exit = member.wait_exit(READY_TIMEOUT).await?;
    ensure!(!exit.status.success(), "the member exited successfully: {}", member.log());
    Ok(member.log())
}

/// Starts a member and returns once it has registered and is waiting for its peers.
async fn start_until_waiting(member: &mut Member) -> Result<()> {
    member.spawn()?;
    member.wait_logged("waiting for peers from discovery service").await
}

async fn names(cluster: &Cluster) -> Result<Vec<String>> {
    let members = cluster.client(0).members().await?;
    let mut names: Vec<String> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    Ok(names)
}

/// Three members form a cluster, a fourth is rejected because it is full, and a member with data
/// restarts without the registry.
pub async fn members_form_a_cluster(ctx: TestContext) -> Result<Verdict> {
    let registry = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join("registry"));
    let mut registry = registry.start().await?;
    let endpoints = format!("--discovery-endpoints=http://{}", registry.members[0].address);
    let mut late = prepare_members(&ctx, "late", 1, std::slice::from_ref(&endpoints))?;
    let log = expect_rejection(&mut late.members[0]).await?;
    ensure!(log.contains("discovery: size key not found"), "{log}");

    registry.client(0).put(SIZE, "3").await?;
    let mut cluster = prepare_members(&ctx, "cluster", 3, &[endpoints])?;
    if ctx.is_instar() {
        // A waiting member must handle SIGTERM itself, because PID 1 in a container has no default
        // handler.
        start_until_waiting(&mut cluster.members[1]).await?;
        let exit = cluster.members[1].terminate().await?;
        ensure!(exit.status.success(), "{exit:?}: {}", cluster.members[1].log());
    }
    cluster.start_all().await?;
    cluster.client(0).put("k", "v").await?;
    cluster.wait_equal().await?;
    let names = names(&cluster).await?;
    ensure!(names == ["m0", "m1", "m2"], "{names:?}");

    let log = expect_rejection(&mut late.members[0]).await?;
    ensure!(log.contains("discovery: cluster is full"), "{log}");
    // `--peer-auto-tls` keeps its certificate there.
    let mut entries =
        std::fs::read_dir(&late.members[0].data_directory).into_iter().flatten().flatten();
    let has_data = entries.any(|entry| entry.file_name() != "fixtures");
    ensure!(!has_data || !ctx.is_instar(), "a rejected member left a data directory");

    registry.members[0].kill();
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// The registry requires a client certificate and a password. The member must survive the
/// invalidation of its token while it waits for peers.
pub async fn works_with_tls_and_auth(ctx: TestContext) -> Result<Verdict> {
    let programs = needs_etcd!();
    let files = Files::make(&ctx.directory)?;
    let url = format!("https://127.0.0.1:{}", free_port());
    let registry = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("registry"))
        .flag("listen-client-urls", &url)
        .flag("advertise-client-urls", &url)
        .flag("cert-file", &files.cert)
        .flag("key-file", &files.key)
        .flag("trusted-ca-file", &files.authority)
        .flag("client-cert-auth", true);
    let _registry = registry.start().await?;
    let secured = |prefix: &str| {
        let (authority, cert, key) = (&files.authority, &files.cert, &files.key);
        let flags = [("endpoints", &url), ("cacert", authority), ("cert", cert), ("key", key)];
        flags.map(|(name, value)| format!("--{prefix}{name}={value}"))
    };
    let etcdctl = Ctl::new(&programs.etcdctl).flags(&secured(""));
    for args in [
        &["put", SIZE, "2"][..],
        &["user", "add", "root:secret"],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        etcdctl.succeeds(args).await?;
    }
    let mut flags = secured("discovery-").to_vec();
    flags.push("--discovery-user=root".to_owned());
    let with_password =
        |password: &str| [&flags[..], &[format!("--discovery-password={password}")]].concat();
    if ctx.is_instar() {
        let mut unauthorized = prepare_members(&ctx, "stranger", 1, &with_password("wrong"))?;
        let log = expect_rejection(&mut unauthorized.members[0]).await?;
        ensure!(log.contains("check --discovery-user and --discovery-password"), "{log}");
    }
    let mut cluster = prepare_members(&ctx, "cluster", 2, &with_password("secret"))?;
    start_until_waiting(&mut cluster.members[0]).await?;
    // This invalidates all tokens.
    etcdctl.succeeds(&["--user=root:secret", "auth", "disable"]).await?;
    etcdctl.succeeds(&["auth", "enable"]).await?;
    cluster.members[1].spawn()?;
    cluster.wait_ready().await?;
    cluster.client(1).put("k", "v").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
