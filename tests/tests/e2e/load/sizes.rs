//! `top --by size`.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::eventually;

use super::support::top;

/// Each prefix with its keys, live bytes and history bytes.
fn prefixes(sizes: &Value) -> Value {
    let row = |it: &Value| json!([it["prefix"], it["keys"], it["live_bytes"], it["history_bytes"]]);
    sizes["prefixes"].as_array().into_iter().flatten().map(row).collect()
}

pub async fn sizes_are_exact_and_follow_compaction(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    let (client, ctl) = (cluster.client(0), Ctl::instarctl()?.of(&cluster.members[0]));
    // Every key has 10 bytes. There are enough of them for many steps of both passes.
    client.fill("/r/a/", 200, 90).await?;
    client.fill("/r/b/", 10, 90).await?;
    let revision =
        client.put("/r/c/\x1b[2J!", &"v".repeat(990)).await?.header.context("header")?.revision;
    // The rows of these keys are older than the compaction, and become history all the same.
    client.compact(revision).await?;
    client.delete("/r/b/", "/r/b0").await?;
    client.grant(7, 600).await?;
    for key in ["/r/a/00000", "/r/a/00001", "/r/a/00001"] {
        client.put_leased(key, 7).await?;
    }
    let leased = client.get("/r/a/00001").await?.kvs.pop().context("the key")?;
    let (leased_bytes, revision) = (10 + leased.value.len(), leased.mod_revision);
    let live = 19_998 * 100 + 2 * leased_bytes;
    let unchanged = json!(["/r/c/", 1, 1_000, 0]);

    let sizes = top(&ctl, "--by size").await?;
    let expected =
        json!([["/r/a/", 20_000, live, 200 + leased_bytes], ["/r/b/", 0, 0, 110_000], unchanged]);
    ensure!(prefixes(&sizes) == expected, "{sizes}");
    ensure!(
        sizes["largest_keys"][0]
            == json!({ "key": r"/r/c/\x1b[2J!", "bytes": 1_000, "version": 1 })
    );
    ensure!(sizes["most_rewritten_keys"][0]["key"] == "/r/a/00001", "{sizes}");
    ensure!(
        sizes["leases"]
            == json!([{ "id": 7, "keys": 2, "key": "/r/a/00000", "is_estimate": false }])
    );
    let printed = ctl.succeeds(&["top", "--by", "size", "--prefix", "/r/c/"]).await?;
    ensure!(printed.contains("1 key with 1.0 kB") && !printed.contains('\x1b'), "{printed}");

    client.compact(revision).await?;
    eventually("the history is gone", async || {
        let sizes = top(&ctl, "--by size").await?;
        ensure!(prefixes(&sizes) == json!([["/r/a/", 20_000, live, 0], unchanged]), "{sizes}");
        Ok(())
    })
    .await?;
    eventually("new revisions show as a rate", async || {
        client.put("/r/d/new", "").await?;
        let sizes = top(&ctl, "--by size --prefix /r/d/").await?;
        ensure!(sizes["total"]["revisions_per_second"].as_f64() > Some(0.0), "{sizes}");
        Ok(())
    })
    .await?;
    Ok(Verdict::Passed)
}
