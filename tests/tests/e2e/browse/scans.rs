//! Back-pressure, cancellation, and changes to the store in the middle of a search.
//!
//! The matches are far larger than what the connection buffers, so a search that the client does
//! not read is certain to be unfinished.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::instar::v1::{SearchRequest, SearchResponse};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, Token, prefix};
use tests::cluster::Member;
use tests::needs_instar;
use tonic::{Code, Response, Streaming};

use super::{collect, connect, enable_auth, must_fail, spec};
use crate::metrics::metric;

const KEYS: usize = 100;
const KEY_BYTES: usize = 20_000;
const WINDOW_BYTES: u32 = 64 << 10;

fn request() -> SearchRequest {
    SearchRequest { text: "/k".into(), ..Default::default() }
}

/// Starts a search that matches every key, and reads its first response.
async fn begin(member: &Member) -> Result<(SearchResponse, Streaming<SearchResponse>)> {
    let channel = member.target().endpoint.initial_stream_window_size(WINDOW_BYTES).connect_lazy();
    let mut stream = Client::from_channel(channel, Token::default())
        .browse()
        .search(request())
        .await?
        .into_inner();
    Ok((stream.message().await?.context("a response")?, stream))
}

pub async fn scans_wait_for_the_client_and_end_with_it(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, 1).start().await?;
    let member = &cluster.members[0];
    let client = member.client();
    for number in 0..KEYS {
        client.put(&format!("/k{number:03}{}", "-".repeat(KEY_BYTES)), "").await?;
    }

    // Scans take turns, so a search that runs to its end gives the others as many steps.
    let sent = async || metric(&member.address, "etcd_network_client_grpc_sent_bytes_total").await;
    let before = sent().await?;
    let (cancelled, (first, unread)) = (begin(member).await?, begin(member).await?);
    drop(cancelled);
    collect(connect(member, None).browse().search(request()).await).await?;
    let searches = (sent().await? - before) / (KEYS * KEY_BYTES) as f64;
    ensure!((1.0..1.9).contains(&searches), "the matches of {searches} searches were sent");

    // The waiting search continues at its revision.
    let ((_, compacted), (_, denied)) = (begin(member).await?, begin(member).await?);
    let deleted = client.delete_range(prefix("/k05")).await?;
    let rest = collect(Ok(Response::new(unread))).await?;
    let matches: usize = rest.iter().chain([&first]).map(|it| it.matches.len()).sum();
    ensure!(matches == KEYS, "{matches} matches");

    let revision = deleted.header.context("a header")?.revision;
    client.kv.clone().compact(pb::CompactionRequest { revision, physical: false }).await?;
    let ended = collect(Ok(Response::new(compacted))).await;
    must_fail(ended, Code::OutOfRange, "was compacted during the scan")?;

    enable_auth(&client).await?;
    let ended = collect(Ok(Response::new(denied))).await;
    must_fail(ended, Code::InvalidArgument, "user name is empty")?;
    Ok(Verdict::Passed)
}
