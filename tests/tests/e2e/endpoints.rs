//! Client endpoints: configuration files, additional listeners, Unix sockets and the keepalive
//! policy.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, free_port};
use tests::needs_etcd;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::raw;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member configured only by a file serves gRPC, HTTP and metrics on the URLs in that file.
pub async fn config_file_sets_listeners(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    let (http, metrics, peer) = (free_port(), free_port(), free_port());
    let file = ctx.directory.join("etcd.yaml");
    let text = format!(
        "name: m0\n\
         data-dir: {}\n\
         listen-client-urls: http://{client}\n\
         advertise-client-urls: http://{client}\n\
         listen-client-http-urls: http://127.0.0.1:{http}\n\
         listen-metrics-urls: http://127.0.0.1:{metrics}\n\
         listen-peer-urls: http://127.0.0.1:{peer}\n\
         initial-advertise-peer-urls: http://127.0.0.1:{peer}\n\
         initial-cluster: m0=http://127.0.0.1:{peer}\n\
         initial-cluster-token: 't'\n\
         heartbeat-interval: 100\n\
         grpc-keepalive-min-time: 5000000000\n\
         log-outputs: [stderr]\n\
         proxy: 'off'\n\
         client-transport-security:\n  cert-file:\n  auto-tls: false\n",
        member.data_directory.display(),
        client = member.address,
    );
    std::fs::write(&file, text)?;
    member.flags = vec![format!("--config-file={}", file.display()), "--name=ignored".into()];
    member.start().await?;
    member.client().put("k", "v").await?;
    let (http, metrics) = (format!("127.0.0.1:{http}"), format!("127.0.0.1:{metrics}"));
    let status = async |address: &str, path: &str| -> Result<String> {
        Ok(raw::http(address, "GET", path).await?.status)
    };
    for (address, path, expected) in [
        (&http, "/version", "200"),
        (&http, "/health", "200"),
        (&http, "/metrics", "200"),
        (&metrics, "/metrics", "200"),
        (&metrics, "/health", "200"),
        (&metrics, "/readyz", "200"),
        (&metrics, "/version", "404"),
        (&metrics, "/debug/vars", "404"),
        (&metrics, "/v3/kv/range", "404"),
    ] {
        let actual = status(address, path).await?;
        ensure!(actual == expected, "{path}: expected {expected}, got {actual}");
    }
    // The client port now serves only gRPC, and the other ports serve no gRPC.
    ensure!(status(&member.address, "/health").await.is_err(), "the gRPC port served HTTP");
    let empty = raw::framed(&[]);
    let actual = raw::grpc_status(&http, "/etcdserverpb.KV/Range", empty).await?;
    ensure!(actual.starts_with("stream failed"), "the HTTP port served gRPC: {actual}");
    Ok(Verdict::Passed)
}

/// A member starts from a file with every key of etcd's sample configuration, including obsolete
/// ones. Only paths and URLs are changed.
pub async fn etcd_sample_config_is_accepted(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    let peer = format!("http://127.0.0.1:{}", free_port());
    let text = include_str!("sample.yaml")
        .replace("{data-dir}", &member.data_directory.display().to_string())
        .replace("{client}", &format!("http://{}", member.address))
        .replace("{peer}", &peer);
    let file = ctx.directory.join("sample.yaml");
    std::fs::write(&file, text)?;
    member.flags = vec![format!("--config-file={}", file.display())];
    member.start().await?;
    let members = member.client().members().await?;
    ensure!(members.len() == 1 && members[0].peer_ur_ls == [peer], "{members:?}");
    member.client().put("k", "v").await?;
    Ok(Verdict::Passed)
}

/// A Unix socket serves gRPC and HTTP, and its file is removed at shutdown.
pub async fn unix_socket_serves_grpc_and_http(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let member = &mut cluster.members[0];
    let path = ctx.directory.join("socket");
    let tcp = format!("http://{}", member.address);
    member.flags.push(format!("--listen-client-urls={tcp},unix://{}", path.display()));
    member.start().await?;
    let mut stream = UnixStream::connect(&path).await.context("connect")?;
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await?;
    let mut response = String::new();
    tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_to_string(&mut response)).await??;
    ensure!(response.ends_with(r#"{"health":"true","reason":""}"#), "{response}");
    let stream = UnixStream::connect(&path).await?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(async move { drop(connection.await) });
    let request = raw::grpc_request("localhost", "/etcdserverpb.Maintenance/Status")?;
    let (response, mut body) = sender.ready().await?.send_request(request, false)?;
    body.send_data(raw::framed(&[]), true)?;
    ensure!(response.await?.status() == 200, "gRPC failed on the Unix socket");
    member.terminate().await?;
    // etcd leaves the file behind.
    ensure!(!ctx.is_instar() || !path.exists(), "the socket file was not removed");
    Ok(Verdict::Passed)
}

/// Sends a burst of pings on a connection with no active call, and returns the bytes received.
async fn after_pings(address: &str, pings: usize) -> Result<Vec<u8>> {
    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    sent.extend(b"\0\0\0\x04\0\0\0\0\0");
    for _ in 0..pings {
        sent.extend(b"\0\0\x08\x06\0\0\0\0\0pingping");
    }
    raw::exchange(address, &sent, Duration::from_secs(2)).await
}

/// A client that pings too often gets a GOAWAY, at the same threshold as in etcd.
pub async fn too_many_pings_cause_goaway(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    for (program, name) in [(Program::Etcd, "etcd"), (ctx.subject, "subject")] {
        let cluster = ClusterSpec::new(program, 1, &ctx.directory.join(name)).start().await?;
        let address = &cluster.members[0].address;
        let has_goaway =
            |response: &[u8]| response.windows(14).any(|part| part == b"too_many_pings");
        ensure!(!has_goaway(&after_pings(address, 3).await?), "{name}: GOAWAY after three pings");
        let response = after_pings(address, 4).await?;
        ensure!(has_goaway(&response), "{name}: no GOAWAY after four pings: {response:?}");
        // The error code ENHANCE_YOUR_CALM precedes the debug text.
        ensure!(response.ends_with(b"\0\0\0\x0btoo_many_pings"), "{name}: {response:?}");
    }
    Ok(Verdict::Passed)
}
