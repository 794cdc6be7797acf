//! Wherever etcd serves an HTTP/2, gRPC or HTTP/1 request, Instar does. The program in
//! `tests/etcd/exchanges` generates the requests, and compares the outcomes.
//!
//! That program has about 300 variations of headers, HPACK, frames, settings, pings, ALPN, request lines and bodies,
//! with and without TLS. It tries each alone, and then in random combinations, and prints the smallest combination that
//! only etcd serves. To keep such a difference, mark its variation as `known`, and give the reason in
//! docs/differences.md.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::certificates::Authority;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::needs_etcd;
use tests::wait::{self, Wait};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::raw;

/// Random combinations for each protocol, times `INSTAR_CAMPAIGN`.
const COMBINATIONS: u64 = 100;

pub async fn outcomes_match_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, subject] = start_both(&ctx, Ok).await?;
    compare(&ctx, &etcd, &subject, &[]).await
}

/// With TLS, etcd serves gRPC through Go's HTTP server, which accepts other requests than grpc-go.
pub async fn outcomes_match_etcd_with_tls(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let authority = Authority::new(&ctx.directory, "ca")?;
    let identity = authority.sign("member", |_| {})?;
    let with_tls = |spec: ClusterSpec| spec.with_mutual_tls(&authority, &identity);
    let [etcd, subject] = start_both(&ctx, with_tls).await?;
    compare(&ctx, &etcd, &subject, &authority.flags(&identity)).await
}

async fn start_both(
    ctx: &TestContext,
    change: impl Fn(ClusterSpec) -> Result<ClusterSpec>,
) -> Result<[Cluster; 2]> {
    let start = async |program, name| {
        let spec = ClusterSpec::new(program, 1, &ctx.directory.join(name));
        change(spec.flag("unsafe-no-fsync", true).flag("cors", "*"))?.start().await
    };
    Ok(tokio::try_join!(start(Program::Etcd, "etcd"), start(ctx.subject, "subject"))?.into())
}

async fn compare(
    ctx: &TestContext,
    etcd: &Cluster,
    subject: &Cluster,
    tls_flags: &[String],
) -> Result<Verdict> {
    let program = tokio::task::spawn_blocking(tests::etcd::exchanges).await?;
    let mut command = Command::new(program.map_err(anyhow::Error::msg)?);
    command.args(["--etcd", &etcd.members[0].address, "--instar", &subject.members[0].address]);
    command.arg(format!("--seed={}", ctx.seed));
    command.arg(format!("--combinations={}", COMBINATIONS * ctx.scale));
    let output = command.args(tls_flags).kill_on_drop(true).output().await?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{printed}");
    ctx.note(printed.trim_end());
    Ok(Verdict::Passed)
}

/// Each kind of rejection is counted, and logged with the client's address and the reason.
pub async fn malformed_requests_leave_a_trace(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    let member = &cluster.members[0];
    let mut sent = 0;
    for (request, reason) in [
        (raw::http2_request(b"\x83\x86\x84\0\x05Token\x06secret"), r#"\"Token\" is not allowed"#),
        // h2 finds this itself: the body is shorter than `content-length`.
        (raw::http2_request(b"\x83\x86\x84\x0f\x0d\x019"), "HTTP/2 PROTOCOL_ERROR"),
        (raw::http2_request(b"\x80"), "not valid HPACK"),
        (b"GET / HTTP/1.1\r\nNo colon\r\n\r\n".to_vec(), "HTTP/1: invalid HTTP header"),
    ] {
        // Lines are limited, so the first attempts may only be counted.
        let is_logged = async || {
            let mut socket = TcpStream::connect(&member.address).await?;
            socket.write_all(&request).await?;
            sent += 1;
            let counted = format!("\ninstar_malformed_requests_total {sent}\n");
            wait::until(&counted, async || {
                Ok(raw::http(&member.address, "GET", "/metrics").await?.body.contains(&counted))
            })
            .await?;
            let has_both = |line: &str| line.contains(reason) && line.contains("127.0.0.1:");
            Ok(member.log().lines().any(has_both))
        };
        Wait::new(reason).every(Duration::from_millis(250)).until(is_logged).await?;
    }
    ensure!(!member.log().contains("secret"), "a header's value is in the log");
    Ok(Verdict::Passed)
}
