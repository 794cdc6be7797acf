//! Ten ordinary clients and five culprits, spread over three members.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::eventually;
use tests::watching::WatchStream;

use super::support::{named, top, watch_of};

/// The flags of a view, the field that names its first row, and how that name starts.
const VIEWS: [(&str, &str, &str); 12] = [
    ("--by client", "/rows/0/user_agent", "list-loop"),
    ("--by prefix", "/rows/0/prefix", "/registry/pods/"),
    ("--by method", "/rows/0/method", "KV/Range"),
    ("--by key --sort requests", "/rows/0/key", "/registry/flags/hot"),
    ("--prefix /registry/flags/", "/rows/0/user_agent", "hot-key"),
    ("--by size", "/prefixes/0/prefix", "/registry/status/"),
    ("--by size", "/most_rewritten_keys/0/key", "/registry/status/node"),
    ("--by method --sort out --prefix /registry/status/", "/rows/0/method", "Watch/Watch"),
    ("--sort in", "/rows/0/user_agent", "history"),
    ("--sort watchers", "/rows/0/user_agent", "watcher-leak"),
    ("--by prefix --sort watchers", "/rows/0/prefix", "/registry/secrets/"),
    ("--sort leases", "/rows/0/user_agent", "lease-leak"),
];

async fn every(pause_ms: u64, mut step: impl AsyncFnMut() -> Result<()>) -> Result<Infallible> {
    loop {
        step().await?;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Watches, writes and reads its own key, and uses a lease for a moment.
async fn ordinary(client: Client, number: usize) -> Result<Infallible> {
    let key = format!("/registry/services/app-{number}");
    let _watch = WatchStream::open(&client, watch_of(&key)).await?;
    every(300, async || {
        let lease = client.grant(0, 60).await?.id;
        client.put(&key, &"v".repeat(200)).await?;
        client.get(&key).await?;
        Ok(client.revoke(lease).await.map(drop)?)
    })
    .await
}

async fn all_clients(cluster: &Cluster) -> Result<Infallible> {
    let client = |at: usize, name: &str| named(&cluster.members[at % 3], name);
    let others = (0..10).map(|at| Ok(ordinary(client(at, &format!("app-{at}"))?, at)));
    let others = try_join_all(others.collect::<Result<Vec<_>>>()?);
    let (lister, reader, writer) =
        (client(0, "list-loop")?, client(1, "hot-key")?, client(2, "history")?);
    let (watcher, granter) = (client(1, "watcher-leak")?, client(2, "lease-leak")?);
    let watch = WatchStream::open(&watcher, watch_of("/registry/secrets/")).await?;
    let _events = WatchStream::open(&writer, watch_of("/registry/status/")).await?;
    let status = "v".repeat(30_000);
    let (never, ..) = tokio::try_join!(
        every(50, async || Ok(lister.range(prefix("/registry/pods/")).await.map(drop)?)),
        every(5, async || Ok(reader.get("/registry/flags/hot").await.map(drop)?)),
        every(50, async || Ok(writer.put("/registry/status/node", &status).await.map(drop)?)),
        every(100, async || watch.create(watch_of("/registry/secrets/")).await),
        every(200, async || Ok(granter.grant(0, 3_600).await.map(drop)?)),
        others,
    )?;
    Ok(never)
}

async fn check_views(ctl: &Ctl) -> Result<()> {
    for (flags, field, name) in VIEWS {
        eventually(&format!("{name} leads `top {flags}`"), async || {
            let view = top(ctl, flags).await?;
            let first = view.pointer(field).and_then(|name| name.as_str()).unwrap_or_default();
            ensure!(first.starts_with(name), "{view}");
            Ok(())
        })
        .await?;
    }
    // The ordinary clients have been granted more leases, but have revoked them.
    eventually("the leaked leases stand out", async || {
        let rows = &top(ctl, "--sort leases").await?["rows"];
        ensure!(
            rows[0]["leases"].as_u64() > Some(5) && rows[1]["leases"].as_u64() < Some(3),
            "{rows}"
        );
        Ok(())
    })
    .await?;
    let clients = top(ctl, "--prefix /registry/services/").await?;
    let rows = clients["rows"].as_array().into_iter().flatten();
    ensure!(
        rows.filter(|row| row["watchers"] == 1 && row["client"] == "127.0.0.1").count() == 10,
        "{clients}"
    );
    Ok(())
}

pub async fn each_culprit_is_the_first_row_of_its_view(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 3, &ctx.directory).start().await?;
    for namespace in ["default", "system"] {
        cluster.client(0).fill(&format!("/registry/pods/{namespace}/"), 10, 500).await?;
    }
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    tokio::select! {
        failed = all_clients(&cluster) => match failed? {},
        checked = check_views(&ctl) => checked?,
    }
    // It needs no quorum, and says what it lacks.
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    let alone = ctl.succeeds(&["top", "--once"]).await?;
    ensure!(alone.contains("1 of 3 members") && alone.contains("m2 is not included"), "{alone}");
    Ok(Verdict::Passed)
}
