//! Clients of different kinds that need a member's memory at the same time.

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join4;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::prefix;
use tests::ctl::Ctl;
use tests::wait::Wait;
use tests::{needs_etcd, needs_instar};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::large_values::{put_large_values, stall_watchers};
use super::reads::run_lists_at_once;
use super::store::{LONG, PREFIX, Shape, Store};
use super::{LARGE_VALUES, MANY_KEYS};
use crate::raw;

/// Each of these loads uses up its own part of the memory. The first puts fill the caches.
pub async fn lists_puts_and_stalled_watchers_fit_together(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd needs more memory");
    let store = Store::filled(&ctx, Shape { keys: 340_000, ..MANY_KEYS }).await?;
    put_large_values(&store).await?;
    store.wait_for_rest().await?;
    let lists = async |megabytes, rounds| {
        for _ in 0..rounds {
            run_lists_at_once(&store, megabytes).await?;
        }
        Ok(())
    };
    try_join4(lists(30, 1), lists(6, 4), put_large_values(&store), stall_watchers(&store)).await?;
    Ok(Verdict::Passed)
}

pub async fn go_client_resumes_an_aborted_watch(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd aborts no stream");
    let etcdctl = Ctl::new(&needs_etcd!().etcdctl);
    let mut store = Store::empty(&ctx, Shape { keys: 40, leases: 0, ..LARGE_VALUES }).await?;
    let etcdctl = etcdctl.of(&store.cluster.members[0]);
    let mut watcher = etcdctl.spawn("watch /large/ --prefix --rev=1 -w fields")?;
    let pid = Pid::from_raw(watcher.id().context("etcdctl has ended")?.try_into()?);
    let mut lines = BufReader::new(watcher.stdout.take().context("no output")?).lines();
    let mut next_revision = async || loop {
        let line = tokio::time::timeout(LONG, lines.next_line()).await??;
        if let Some(number) =
            line.context("the watch has ended")?.strip_prefix("\"ModRevision\" : ")
        {
            return anyhow::Ok(number.parse::<i64>()?);
        }
    };
    store.client().put("/large/z", "").await?;
    let first = next_revision().await?;
    kill(pid, Signal::SIGSTOP)?;
    store.fill().await?;
    let wait = Wait::new("the stream is aborted").at_most(LONG);
    while !store.cluster.members[0].log().contains("aborted a watch stream") {
        run_lists_at_once(&store, 30).await?;
        wait.pause("it is still open").await?;
    }
    kill(pid, Signal::SIGCONT)?;
    for expected in first + 1..=store.filled_at {
        let revision = next_revision().await?;
        ensure!(revision == expected, "revision {revision} instead of {expected}");
    }
    Ok(Verdict::Passed)
}

pub async fn watcher_ends_as_compacted_if_an_unread_list_holds_the_memory(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx, "etcd has no limit");
    let store = Store::filled(&ctx, Shape { keys: 55, ..LARGE_VALUES }).await?;
    let address = &store.cluster.members[0].address;
    let request = raw::grpc_request(address, "/etcdserverpb.KV/Range")?;
    let mut sender = raw::h2_connect(address).await?.ready().await?;
    let (response, mut stream) = sender.send_request(request, false)?;
    stream.send_data(raw::framed(&prefix(PREFIX).encode_to_vec()), true)?;
    let mut unread = response.await?.into_body();
    unread.data().await.context("no response")??;

    let deleted = store.client().delete(PREFIX, "/large/8").await?;
    let start_revision = deleted.header.unwrap_or_default().revision;
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: "/large0".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let mut responses = store.watch(create).await?;
    ensure!(responses.message().await?.is_some_and(|first| first.created));
    let last = responses.message().await?.context("the stream has ended")?;
    ensure!(last.events.is_empty() && last.compact_revision == start_revision + 1);
    ensure!(last.cancel_reason.contains("slow clients hold"), "{}", last.cancel_reason);
    Ok(Verdict::Passed)
}
