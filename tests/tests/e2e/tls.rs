//! Tests of client and peer TLS, with certificates generated for each case.

use std::convert::Infallible;

use anyhow::{Result, ensure};
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use rcgen::date_time_ymd;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member, Program, free_port};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::{needs_etcd, needs_program};
use tonic::transport::Endpoint;

use crate::ctl::scenarios::{next_lines, printed};
use tests::certificates::{Authority, CLIENT, Identity, REVOKED, write};

/// The log line with which a member reports reloaded certificates.
const RELOADED: &str = "reloaded TLS certificates";

/// Switches all listen and advertise URLs to https.
fn secure(cluster: &mut Cluster) {
    for flag in cluster.members.iter_mut().flat_map(|member| &mut member.flags) {
        *flag = flag.replace("=http://", "=https://");
    }
}

/// Connects a client to a member. `flags` select the client's TLS identity.
fn connect(ctl: &Ctl, member: &Member, flags: &[String]) -> Ctl {
    ctl.at(&format!("https://{}", member.address)).flags(flags)
}

/// `instarctl`, and etcd's etcdctl if it is installed.
fn programs() -> Result<Vec<Ctl>> {
    Ok([Ctl::instarctl()?].into_iter().chain(Ctl::etcdctl().ok()).collect())
}

/// Three members and their clients use mutual TLS. Certificates are rotated while clients write.
pub async fn mutual_tls_with_certificate_rotation(ctx: TestContext) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "authority")?;
    let own = authority.sign("member", |_| {})?;
    let client = authority.sign("client", |_| {})?;
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory);
    let mut cluster = spec.with_mutual_tls(&authority, &own)?.start().await?;
    let flags = authority.flags(&client);
    let [first, second, third] = &cluster.members[..] else {
        unreachable!("the cluster has three members")
    };
    for program in programs()? {
        let mut watch = connect(&program, second, &flags).spawn("watch k --rev=1")?;
        connect(&program, first, &flags).succeeds("put k v").await?;
        ensure!(connect(&program, third, &flags).succeeds("get k").await? == "k\nv\n");
        ensure!(next_lines(&mut printed(&mut watch)?, 3).await? == ["PUT", "k", "v"]);
        watch.kill().await?;
        let status =
            connect(&program, first, &flags).succeeds("endpoint status --cluster -w json").await?;
        ensure!(status.matches("\"leader\"").count() == 3, "{status}");
    }
    if ctx.is_instar() {
        tokio::select! {
            failed = write_continuously(&cluster, &authority, &client) => match failed? {},
            rotated = rotate_certificate(&cluster, &authority) => rotated?,
        }
    }
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    connect(&Ctl::instarctl()?, &cluster.members[0], &flags).succeeds("put k again").await?;
    Ok(Verdict::Passed)
}

/// Writes continuously, on a new connection each time. Returns only when a write fails.
async fn write_continuously(
    cluster: &Cluster,
    authority: &Authority,
    client: &Identity,
) -> Result<Infallible> {
    let tls = authority.client_tls(client)?;
    loop {
        for member in &cluster.members {
            let endpoint = Endpoint::from_shared(format!("https://{}", member.address))?;
            let mut kv = KvClient::new(tls.secure(endpoint)?.connect().await?);
            kv.put(PutRequest { key: "load".into(), ..PutRequest::default() }).await?;
        }
    }
}

/// Replaces the members' certificate, first with an invalid file and then with a valid one, and
/// waits until all members have reloaded it.
async fn rotate_certificate(cluster: &Cluster, authority: &Authority) -> Result<()> {
    let wait_for = async |line: &str| {
        let has_line = async || Ok(cluster.members.iter().all(|it| it.log().contains(line)));
        until(&format!("every member logs {line:?}"), has_line).await
    };
    write(authority.directory.join("member.cert"), "broken")?;
    wait_for("failed to reload TLS certificates").await?;
    authority.sign("member", |_| {})?;
    wait_for(RELOADED).await
}

/// Clients with missing or invalid certificates are rejected, as by etcd.
pub async fn invalid_client_certificates_are_rejected(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = Ctl::new(&needs_etcd!().etcdctl);
    let authority = Authority::new(&ctx.directory, "authority")?;
    let other = Authority::new(&ctx.directory, "other")?;
    let own = authority.sign("member", |_| {})?;
    let good = authority.flags(&authority.sign("good", |_| {})?);
    let expired = authority.sign("expired", |it| it.not_after = date_time_ymd(2020, 1, 1))?;
    let revoked = authority.sign("revoked", |it| it.serial_number = Some(REVOKED.into()))?;
    let wrong_host = authority.sign("nameless", |it| it.subject_alt_names.truncate(2))?;
    let untrusted = other.sign("strange", |_| {})?;
    let distrustful = [vec![format!("--cacert={}", other.file)], good[1..].to_vec()].concat();
    let clients = [
        ("good", good.clone()),
        ("without a certificate", good[..1].to_vec()),
        ("with a certificate from another CA", authority.flags(&untrusted)),
        ("with an expired certificate", authority.flags(&expired)),
        ("with a revoked certificate", authority.flags(&revoked)),
        ("with a certificate for another host", authority.flags(&wrong_host)),
        ("trusting another CA", distrustful),
    ];
    let revocations = authority.revocations()?;
    let check = async |program, name: &str| {
        let mut cluster = ClusterSpec::new(program, 1, &ctx.directory.join(name))
            .flag("cert-file", &own.cert)
            .flag("key-file", &own.key)
            .flag("trusted-ca-file", &authority.file)
            .flag("client-crl-file", &revocations)
            .flag("client-cert-allowed-hostname", CLIENT)
            .prepare()?;
        for flag in &mut cluster.members[0].flags {
            // Peer URLs stay plaintext.
            if flag.contains("client-urls") {
                *flag = flag.replace("=http://", "=https://");
            }
        }
        cluster.start_all().await?;
        let member = &cluster.members[0];
        for (client, flags) in &clients {
            let is_good = *client == "good";
            let arguments = if is_good { "get k" } else { "get k --command-timeout=500ms" };
            let output = connect(&etcdctl, member, flags).run(arguments).await?;
            ensure!(output.succeeded() == is_good, "{name}: {client}: {output:?}");
        }
        let plain = member.client().get("k").await;
        ensure!(plain.is_err(), "{name}: without TLS: {plain:?}");
        // The rejected clients have not affected valid ones.
        connect(&etcdctl, member, &good).succeeds("put k v").await
    };
    // At the same time, because a rejected client keeps trying until its timeout.
    tokio::try_join!(check(Program::Etcd, "etcd"), check(ctx.subject, "subject"))?;
    Ok(Verdict::Passed)
}

/// A cluster works with self-signed certificates (`--auto-tls` and `--peer-auto-tls`).
pub async fn auto_tls_cluster_works(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory);
    let mut cluster = plan.flag("auto-tls", true).flag("peer-auto-tls", true).prepare()?;
    secure(&mut cluster);
    cluster.start_all().await?;
    let skip_verify =
        ["--insecure-transport=false", "--insecure-skip-tls-verify"].map(str::to_owned);
    for program in programs()? {
        connect(&program, &cluster.members[0], &skip_verify).succeeds("put k v").await?;
        ensure!(
            connect(&program, &cluster.members[1], &skip_verify).succeeds("get k").await?
                == "k\nv\n"
        );
    }
    if ctx.is_instar() {
        let own = cluster.members[2].data_directory.join("fixtures/client/cert.pem");
        let trusting = [format!("--cacert={}", own.display())];
        for program in programs()? {
            connect(&program, &cluster.members[2], &trusting).succeeds("get k").await?;
        }
    }
    Ok(Verdict::Passed)
}

/// The HTTP endpoints, gateway and metrics work over https with HTTP/1.1 and HTTP/2. The same port
/// also accepts plaintext.
pub async fn http_endpoints_work_over_https(ctx: TestContext) -> Result<Verdict> {
    needs_program!("curl");
    let authority = Authority::new(&ctx.directory, "authority")?;
    let own = authority.sign("member", |_| {})?;
    let metrics = format!("https://127.0.0.1:{}", free_port());
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory)
        .flag("cert-file", &own.cert)
        .flag("key-file", &own.key)
        .flag("listen-metrics-urls", &metrics)
        // The host whitelist does not apply to TLS connections.
        .flag("host-whitelist", "elsewhere")
        .prepare()?;
    let address = cluster.members[0].address.clone();
    let both = format!("http://{address},https://{address}");
    cluster.members[0].flags.push(format!("--listen-client-urls={both}"));
    cluster.start_all().await?;
    let curl = async |version: &str, url: &str, data: Option<&str>| -> Result<String> {
        let mut arguments =
            vec!["-sS", version, "--cacert", &authority.file, "-w", " %{http_code}", url];
        arguments.extend(data.iter().flat_map(|data| ["-d", data]));
        Ctl::new("curl").succeeds(&arguments).await
    };
    let url = format!("https://{address}");
    for version in ["--http1.1", "--http2"] {
        let health = curl(version, &format!("{url}/health"), None).await?;
        ensure!(health.contains("\"health\":\"true\"") && health.ends_with(" 200"), "{health}");
        let put = curl(version, &format!("{url}/v3/kv/put"), Some(r#"{"key":"YQ=="}"#)).await?;
        ensure!(put.contains("\"revision\"") && put.ends_with(" 200"), "{version}: {put}");
        for url in [&url, &metrics] {
            let page = curl(version, &format!("{url}/metrics"), None).await?;
            ensure!(page.contains("etcd_server_has_leader 1"), "{version}: {page}");
        }
        let missing = curl(version, &format!("{url}/missing"), None).await?;
        ensure!(missing.ends_with(" 404"), "{version}: {missing}");
    }
    let plain = curl("--http1.1", &format!("http://{address}/health"), None).await?;
    ensure!(plain.ends_with(" 421"), "{plain}");
    cluster.client(0).put("k", "v").await?;
    Ok(Verdict::Passed)
}

/// Certificates as SPIFFE issues them: a URI, and neither a common name nor the member's host.
pub async fn uri_names_identify_users_and_peers(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    let authority = Authority::new(&ctx.directory, "authority")?;
    let workload = |name: &str, uri: &str| {
        // The DNS name does not resolve to the member's address.
        let service = rcgen::SanType::DnsName("service.invalid".try_into()?);
        let names = vec![rcgen::SanType::URI(uri.try_into()?), service];
        authority.sign(name, |params| {
            params.distinguished_name = rcgen::DistinguishedName::new();
            params.subject_alt_names = names;
        })
    };
    let with_peer = |spec: ClusterSpec, peer: &Identity| {
        spec.flag("peer-cert-file", &peer.cert).flag("peer-key-file", &peer.key)
    };
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .with_mutual_tls(&authority, &authority.sign("root", |_| {})?)?
        .flag("client-cert-user-from", "uri,cn")
        .flag("peer-cert-allowed-uri", "spiffe://test/instar/*");
    let mut cluster = with_peer(spec, &workload("peer", "spiffe://test/instar/a")?).start().await?;
    let ctl = |client: &Identity| {
        anyhow::Ok(connect(&Ctl::instarctl()?, &cluster.members[0], &authority.flags(client)))
    };
    let (root, app) = (ctl(&authority.sign("root", |_| {})?)?, "spiffe://test/app");
    for command in [
        "user add root --no-password",
        "user grant-role root root",
        &format!("user add {app} --no-password"),
        "role add writer",
        "role grant-permission writer readwrite app/ --prefix",
        &format!("user grant-role {app} writer"),
        "auth enable",
        "put by-root 1",
    ] {
        root.succeeds(command).await?;
    }
    let app = workload("app", app)?;
    ctl(&app)?.succeeds("put app/key 1").await?;
    ctl(&app)?.fails("put other 1", "permission denied").await?;
    ctl(&workload("unknown", "spiffe://test/other")?)?.fails("put app/key 1", "denied").await?;

    // The same CA has signed it, but not for a member.
    let flags = [format!("--peer-cert-file={}", app.cert), format!("--peer-key-file={}", app.key)];
    cluster.members[2].kill();
    cluster.members[2].flags.extend(flags);
    cluster.members[2].spawn()?;
    cluster.members[0].wait_logged("it has none of the allowed names").await?;
    ensure!(!cluster.members[2].log().contains("ready to serve"));
    Ok(Verdict::Passed)
}
