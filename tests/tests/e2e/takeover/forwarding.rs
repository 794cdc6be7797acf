//! A replaced member while etcd still has a quorum.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use rcgen::ExtendedKeyUsagePurpose;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Member, free_port};
use tests::ctl::Ctl;
use tests::etcd::Release;
use tests::needs_program;
use tonic::{Code, Status};

use super::access::{Certificates, Sessions};
use super::facts::{
    ALICE, Facts, LEASE, alice_must_be_confined, events_until, populate, revision, watch,
};
use super::{
    Files, REFUSAL_TIMEOUT, TOOK_OVER, doctor_prints, etcd, is_forwarded, put, replace,
    replace_and_forward, replace_the_rest, server, without, without_etcd,
};
use crate::raw::{
    check_health_with_two_addresses, framed, grpc_request, h2_connect, http, http_with,
};
use crate::restore::AS_ROOT;
use tests::certificates::{Authority, Identity};

/// The key `dir/00`, for the JSON gateway.
const RANGE: &str = r#"{"key":"ZGlyLzAw"}"#;

pub async fn member_forwards_until_the_majority(ctx: TestContext) -> Result<Verdict> {
    forward_until_the_majority(ctx, Release::V3_7).await
}

pub async fn member_forwards_to_etcd_3_6(ctx: TestContext) -> Result<Verdict> {
    forward_until_the_majority(ctx, Release::V3_6).await
}

/// The member changes no file, serves clients and probes, and etcd can be put back on it. Its
/// streams end with the take-over, and resume without a gap.
async fn forward_until_the_majority(ctx: TestContext, release: Release) -> Result<Verdict> {
    if let Some(skipped) = without(release) {
        return Ok(skipped);
    }
    let mut cluster = etcd(release, 3, &ctx.directory)?.prepare()?;
    // kubeadm sends its probes to this port.
    let metrics = format!("127.0.0.1:{}", free_port());
    cluster.members[0].flags.push(format!("--listen-metrics-urls=http://{metrics}"));
    cluster.start_all().await?;
    populate(&cluster.client(0)).await?;
    let first = &mut cluster.members[0];
    let version = format!("m0 runs etcd 3.{}.", release.minor());
    let before = [&version, "2 of 3 voters run Instar (0 do)", "writes pause for about"];
    let printed = doctor_prints(first, &[], &before).await?;
    ensure!(!printed.contains("MEND  take-over"), "{printed}");

    first.terminate().await?;
    let files = Files::of(first)?;
    replace_and_forward(first).await?;
    must_serve_http(first, &metrics).await?;
    check_health_with_two_addresses(&first.address).await?;
    put(first, "forwarded", "").await?;
    let client = first.client();
    let renewed = first.retry_until_ok(async || client.keep_alive(LEASE).await).await?;
    ensure!(renewed.ttl > 0, "the lease is not renewed");
    doctor_prints(first, &[], &["m0 runs Instar, forwards", "m1 runs etcd", "(1 do)"]).await?;
    ensure!(first.terminate().await?.status.success(), "a forwarding member fails on SIGTERM");
    files.must_be_unchanged()?;

    first.restart_with(&server(release)?).await?;
    Facts::of(&mut cluster.members[1]).await?.must_be_in(&mut cluster).await?;

    let [first, second, third] = &mut cluster.members[..] else { unreachable!("three members") };
    replace_and_forward(first).await?;
    let start = put(first, "watched", "by etcd").await?;
    let forwarded = watch(&first.client(), start).await?;
    events_until(&forwarded, start).await?;
    replace(second)?;
    second.wait_logged(TOOK_OVER).await?;
    let last = put(second, "watched", "by Instar").await?;
    let end = forwarded.ended().await?;
    ensure!(end.code() != Code::Ok, "a client would not resume the watch: {end}");
    first.wait_logged(TOOK_OVER).await?;
    ensure!(!is_forwarded(first).await?, "the member still forwards");
    let resumed = events_until(&watch(&first.client(), start + 1).await?, last).await?;
    ensure!(resumed.iter().map(revision).eq(start + 1..=last), "a gap: {resumed:?}");

    let accepted = within(REFUSAL_TIMEOUT, third.client().put("split", "")).await;
    ensure!(accepted.is_err(), "the remaining etcd member accepts writes");
    let endpoints = [format!("--endpoints={}", third.address)];
    doctor_prints(second, &endpoints, &["MEND  take-over: m2 still runs etcd"]).await?;
    replace_the_rest(&mut cluster).await?;
    cluster.wait_equal().await?;
    ensure!(cluster.client(2).get("split").await?.count == 0, "etcd's late write was applied");
    let printed = doctor_prints(&cluster.members[2], &[], &["m0 is reachable"]).await?;
    ensure!(!printed.contains("take-over"), "{printed}");
    Ok(Verdict::Passed)
}

/// etcd keeps its quorum without the member that calls are forwarded to.
pub async fn streams_leave_a_frozen_etcd_member(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut cluster = etcd(Release::V3_7, 5, &ctx.directory)?.start().await?;
    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!("five members") };
    replace_and_forward(first).await?;
    let start = put(first, "watched", "before").await?;
    let stream = watch(&first.client(), start).await?;
    events_until(&stream, start).await?;
    let log = first.log();
    let last = log.lines().rfind(|line| line.contains("forwarding clients")).unwrap_or_default();
    let upstream = others.iter_mut().find(|member| last.contains(&member.address));
    upstream.context("the log does not name the etcd member")?.pause()?;

    let end = stream.ended().await?;
    ensure!(end.code() == Code::Unavailable, "a client would not resume the watch: {end}");
    let next = put(first, "watched", "after").await?;
    events_until(&watch(&first.client(), start + 1).await?, next).await?;
    Ok(Verdict::Passed)
}

async fn must_serve_http(member: &Member, metrics: &str) -> Result<()> {
    for address in [&member.address, metrics] {
        for path in ["/health", "/readyz", "/livez"] {
            let is_ready = async || match http(address, "GET", path).await {
                Ok(response) if response.status == "200" => Ok(()),
                other => Err(Status::unknown(format!("{address}{path}: {other:?}"))),
            };
            member.retry_until_ok(is_ready).await?;
        }
    }
    let range = http_with(&member.address, "POST", "/v3/kv/range", &[], RANGE).await?;
    ensure!(range.status == "200" && range.body.contains(r#""count":"1""#), "{range:?}");
    // After a 404, an etcd follower would tell its client that the lease or member is gone.
    let peer = member.peer_url().replace("http://", "");
    for path in ["/leases", "/leases/internal", "/members/promote/1"] {
        let response = http(&peer, "POST", path).await?;
        ensure!(response.status == "503", "{path}: {response:?}");
    }
    Ok(())
}

/// A forwarding member cannot present the caller's certificate, and must not use its own, which
/// here names root.
pub async fn certificate_callers_are_not_forwarded(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    needs_program!("curl");
    let certificates = Certificates::new(&ctx.directory)?;
    let mut cluster = certificates.start(etcd(Release::V3_7, 3, &ctx.directory)?).await?;
    populate(&cluster.client(0)).await?;
    let hers = certificates.authority.sign(ALICE.0, |_| {})?;
    let alice = certificates.target(&cluster.members[0], &hers)?.connect();

    // Without authentication, a certificate is only a permission to connect. The member must notice
    // that authentication is enabled while it forwards.
    replace_and_forward(&mut cluster.members[0]).await?;
    cluster.members[0].retry_until_ok(async || alice.put("dir/00", "allowed").await).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    let first = &mut cluster.members[0];
    for key in ["alice/key", "dir/00"] {
        for code in [alice.put(key, "denied").await.err(), alice.get(key).await.err()] {
            let code = code.map(|status| status.code());
            ensure!(code == Some(Code::Unavailable), "{key}: {code:?} instead of Unavailable");
        }
    }
    let with_empty_token = alice.with_token("").get("dir/00").await;
    ensure!(with_empty_token.is_err(), "an empty token is served as root");
    if let Ok(stream) = watch(&alice, 0).await {
        stream.wait("a response", |log| !log.created.is_empty() || log.end.is_some()).await?;
        let is_served = stream.log(|log| log.created.iter().any(|(_, rejected)| !rejected));
        ensure!(!is_served, "a watch is served as root");
    }
    let status = gateway_status(first, &certificates, &hers).await?;
    ensure!(status != "200", "the gateway serves a range as root");
    ensure!(first.client().get("dir/00").await?.kvs[0].value == "allowed", "a put was applied");
    alice_must_be_confined(first).await?;

    let mut flags = certificates.authority.flags(&certificates.client);
    flags.push(AS_ROOT.to_owned());
    doctor_prints(first, &flags, &["m0 runs Instar, forwards", "only by certificate"]).await?;

    replace_the_rest(&mut cluster).await?;
    let first = &mut cluster.members[0];
    ensure!(!is_forwarded(first).await?, "the member still forwards");
    first.retry_until_ok(async || alice.put("alice/key", "by certificate").await).await?;
    let denied = alice.get("dir/00").await;
    ensure!(denied.as_ref().is_err_and(|it| it.code() == Code::PermissionDenied), "{denied:?}");
    Ok(Verdict::Passed)
}

/// etcd accepts neither of the member's other certificates from a client: one is only for servers,
/// and the other has the peers' CA.
pub async fn member_forwards_with_its_client_certificate(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let certificates = Certificates::new(&ctx.directory)?;
    let peers = Authority::new(&ctx.directory, "peers")?;
    let serving = certificates.authority.sign("server", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    })?;
    let mut spec = etcd(Release::V3_7, 3, &ctx.directory)?
        .flag("trusted-ca-file", &certificates.authority.file)
        .flag("client-cert-auth", true)
        .flag("peer-trusted-ca-file", &peers.file);
    let (client, peer) = (&certificates.client, peers.sign("peer", |_| {})?);
    for (prefix, Identity { cert, key }) in [("", &serving), ("client-", client), ("peer-", &peer)]
    {
        spec = spec.flag(&format!("{prefix}cert-file"), cert);
        spec = spec.flag(&format!("{prefix}key-file"), key);
    }
    let mut cluster = certificates.start_with_https(spec).await?;

    replace_and_forward(&mut cluster.members[0]).await?;
    put(&cluster.members[0], "key", "forwarded").await?;
    let stored = cluster.client(1).get("key").await?.kvs;
    ensure!(stored.first().is_some_and(|kv| kv.value == "forwarded"), "etcd has {stored:?}");
    Ok(Verdict::Passed)
}

/// The HTTP status of a range through the JSON gateway.
async fn gateway_status(member: &Member, all: &Certificates, own: &Identity) -> Result<String> {
    let curl =
        Ctl::new("curl").flags(&["-sS", "-o", "/dev/null", "-w", "%{http_code}", "-d", RANGE]);
    let curl =
        curl.flags(&["--cacert", &all.authority.file, "--cert", &own.cert, "--key", &own.key]);
    curl.succeeds(&format!("https://{}/v3/kv/range", member.address)).await
}

/// etcd's Go client renews all its leases at once, each in a frame of its own.
pub async fn forwarder_takes_the_bursts_that_the_server_takes(ctx: TestContext) -> Result<Verdict> {
    const RENEWALS: usize = 8_000;
    const CANCELLED: usize = 100;
    tests::needs_etcd!();
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    replace_and_forward(&mut cluster.members[0]).await?;
    let address = &cluster.members[0].address;
    let mut connection = h2_connect(address).await?;
    let mut keep_alive = || {
        let request = grpc_request(address, "/etcdserverpb.Lease/LeaseKeepAlive")?;
        anyhow::Ok(connection.send_request(request, false)?)
    };
    let cancelled: Vec<_> = (0..CANCELLED).map(|_| keep_alive()).collect::<Result<_>>()?;
    tokio::task::yield_now().await;
    drop(cancelled);
    let (response, mut requests) = keep_alive()?;
    let renewal = framed(&prost::Message::encode_to_vec(&pb::LeaseKeepAliveRequest { id: LEASE }));
    for number in 1..=RENEWALS {
        requests.send_data(renewal.clone(), number == RENEWALS)?;
    }
    let (mut body, mut bytes) = (response.await?.into_body(), 0);
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        bytes += data.len();
    }
    let trailers = body.trailers().await?.context("no trailers")?;
    ensure!(
        bytes > 5 * RENEWALS && trailers.contains_key("grpc-status"),
        "{bytes} bytes, {trailers:?}"
    );
    Ok(Verdict::Passed)
}

/// The client opens many watches on one connection, and reads them only after many small writes.
pub async fn stalled_forwarded_watches_get_every_event(ctx: TestContext) -> Result<Verdict> {
    const WATCHES: usize = 200;
    const EVENTS: usize = 500;
    tests::needs_etcd!();
    let mut cluster = etcd(Release::V3_7, 3, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    replace_and_forward(&mut cluster.members[0]).await?;
    let address = &cluster.members[0].address;
    let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut connection = h2_connect(address).await?;
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        let request = grpc_request(address, "/etcdserverpb.Watch/Watch")?;
        let (response, mut requests) = connection.send_request(request, false)?;
        requests.send_data(framed(&prost::Message::encode_to_vec(&create)), true)?;
        let mut body = response.await?.into_body();
        let created = body.data().await.context("the watch was not created")??;
        body.flow_control().release_capacity(created.len())?;
        watches.push(body);
    }
    let writer = cluster.client(1);
    for _ in 0..EVENTS {
        writer.put("key", "").await?;
    }
    let reads = try_join_all(watches.into_iter().map(|body| read_events(body, b"key", EVENTS)));
    tokio::time::timeout(Duration::from_secs(60), reads).await.context("events are missing")??;
    Ok(Verdict::Passed)
}

/// Reads a watch until `key` has occurred `expected` times.
async fn read_events(mut body: h2::RecvStream, key: &[u8], expected: usize) -> Result<()> {
    let (mut received, mut events) = (Vec::new(), 0);
    while events < expected {
        let Some(chunk) = body.data().await.transpose()? else {
            bail!("a watch ended after {events} events: {:?}", body.trailers().await);
        };
        body.flow_control().release_capacity(chunk.len())?;
        let unsearched = received.len().saturating_sub(key.len() - 1);
        received.extend_from_slice(&chunk);
        events += received[unsearched..].windows(key.len()).filter(|part| *part == key).count();
    }
    Ok(())
}
