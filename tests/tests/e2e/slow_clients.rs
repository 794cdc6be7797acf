//! High-latency or slow clients with large requests and responses.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, Proxy, Shape};
use tests::ctl::Ctl;
use tests::needs_etcd;

use crate::raw;

const VALUE_BYTES: usize = 1_000_000;

/// The client grants no flow-control window beyond the first 64 KiB, so the deadline expires in the
/// middle of the value. At that point grpc-go reports trailers as `Internal: unexpected EOF`, and a
/// reset with CANCEL as `DeadlineExceeded`.
pub async fn deadline_mid_message_resets_the_stream(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    let address = &cluster.members[0].address;
    cluster.client(0).put("key", &"v".repeat(VALUE_BYTES)).await?;
    let range = pb::RangeRequest { key: "key".into(), ..Default::default() }.encode_to_vec();
    let create =
        pb::WatchCreateRequest { key: "key".into(), start_revision: 1, ..Default::default() };
    let watch = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for (path, message) in [
        ("/etcdserverpb.KV/Range", &range),
        ("/etcdserverpb.KV/RangeStream", &range),
        ("/etcdserverpb.Watch/Watch", &watch.encode_to_vec()),
    ] {
        // On a busy host, a short deadline can expire before the value is sent.
        let mut timeout = Duration::from_millis(200);
        while !is_reset_mid_value(address, path, message, timeout).await.context(path)? {
            timeout *= 2;
        }
    }
    Ok(Verdict::Passed)
}

/// The same with the real Go client, on a link that needs ten seconds for the value.
pub async fn go_client_sees_deadline_exceeded(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = &needs_etcd!().etcdctl;
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    cluster.client(0).put("key", &"v".repeat(VALUE_BYTES)).await?;
    let link =
        Proxy::start(&cluster.members[0].address, Shape::throttled(VALUE_BYTES as u64 / 10))?;
    for options in [&[][..], &["--stream"]] {
        let get = Ctl::new(etcdctl).at(&link.address).flags("--command-timeout=1s get key");
        let stderr = get.run(options).await?.stderr;
        let error = stderr.lines().find(|line| line.starts_with("Error:")).unwrap_or_default();
        let is_deadline =
            ["context deadline exceeded", "DeadlineExceeded"].map(|it| error.contains(it));
        ensure!(is_deadline.contains(&true), "etcdctl get {options:?}: {stderr}");
    }
    Ok(Verdict::Passed)
}

/// Returns false if the call ended before the server started sending the value.
async fn is_reset_mid_value(
    address: &str,
    path: &str,
    message: &[u8],
    timeout: Duration,
) -> Result<bool> {
    let mut request = raw::grpc_request(address, path)?;
    request.headers_mut().insert("grpc-timeout", format!("{}m", timeout.as_millis()).parse()?);
    let mut sender = raw::h2_connect(address).await?.ready().await?;
    let (response, mut stream) = sender.send_request(request, false)?;
    stream.send_data(raw::framed(message), true)?;
    let (mut body, mut received) = (response.await?.into_body(), 0);
    while let Some(chunk) = body.data().await {
        match chunk {
            Ok(chunk) => received += chunk.len(),
            Err(error) if error.reason() == Some(h2::Reason::CANCEL) => return Ok(true),
            Err(error) => bail!("unexpected stream error: {error}"),
        }
    }
    ensure!(received < 1_000, "trailers followed {received} bytes of an incomplete message");
    Ok(false)
}
