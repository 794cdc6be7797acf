//! Requests from web pages: `--cors` and `--host-whitelist` apply to every route and port.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, free_port};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::raw;

const LISTED: &str = "http://listed:1";
const MODULE: &str = "/instar/v1/modules/queue/push";
/// A put of the key "a".
const PUT: &str = r#"{"key":"YQ=="}"#;

pub async fn unlisted_origins_and_hosts_are_rejected(ctx: TestContext) -> Result<Verdict> {
    for has_gateway in [true, false] {
        let metrics = format!("127.0.0.1:{}", free_port());
        let cluster =
            ClusterSpec::new(Program::Instar, 1, &ctx.directory.join(has_gateway.to_string()))
                .flag("cors", LISTED)
                .flag("host-whitelist", "127.0.0.1")
                .flag("enable-grpc-gateway", has_gateway)
                .flag("listen-metrics-urls", format!("http://{metrics}"))
                .start()
                .await?;
        let address = &cluster.members[0].address;
        let post = async |path: &str, header: (&str, &str)| {
            let headers = [header, ("Content-Type", "text/plain")];
            raw::http_with(address, "POST", path, &headers, PUT).await
        };
        for path in [MODULE, "/v3/kv/put", "/v3beta/kv/put"] {
            for origin in ["http://other:1", "http://listed:2", "null"] {
                let response = post(path, ("Origin", origin)).await?;
                let is_rejected = response.status == "403" && response.body.contains("--cors");
                ensure!(is_rejected, "{path} from {origin}: {response:?}");
            }
            let response = post(path, ("Host", "other")).await?;
            ensure!(response.status == "421", "{path} with an unlisted host: {response:?}");
        }
        ensure!(cluster.client(0).get("a").await?.kvs.is_empty(), "a rejected put was applied");
        ensure!(websocket_status(address, "http://other:1").await? == "403");

        // A listed origin and a non-browser client both reach the services.
        for header in [("Origin", LISTED), ("User-Agent", "curl")] {
            let response = post(MODULE, header).await?;
            ensure!(response.body.starts_with(r#"{"code":"#), "{header:?}: {response:?}");
            let response = post("/v3/kv/put", header).await?;
            ensure!(response.status == if has_gateway { "200" } else { "404" }, "{response:?}");
        }
        ensure!(!has_gateway || websocket_status(address, LISTED).await? == "101");

        for (agent, status) in [("Mozilla/5.0", "421"), ("kube-probe/1.34", "200")] {
            let headers = [("Host", "other"), ("User-Agent", agent)];
            let response = raw::http_with(&metrics, "GET", "/livez", &headers, "").await?;
            ensure!(response.status == status, "{agent} on the metrics port: {response:?}");
        }
    }
    Ok(Verdict::Passed)
}

/// Returns the HTTP status of a WebSocket handshake.
async fn websocket_status(address: &str, origin: &str) -> Result<String> {
    let request = format!(
        "GET /v3/watch HTTP/1.1\r\nHost: {address}\r\nOrigin: {origin}\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut line = [0; "HTTP/1.1 200".len()];
    tokio::time::timeout(Duration::from_secs(30), stream.read_exact(&mut line)).await??;
    Ok(String::from_utf8_lossy(&line["HTTP/1.1 ".len()..]).into_owned())
}
