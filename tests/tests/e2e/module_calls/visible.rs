//! What an operator sees of a module that applications use.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;

use tests::wait::{eventually, until};

use super::{call, cluster_with_queue};
use crate::raw::http;

const BODY_BYTES: u64 = 100_000;

fn has_all(printed: &str, parts: &[&str]) -> Result<()> {
    for part in parts {
        ensure!(printed.contains(part), "no {part:?} in: {printed}");
    }
    Ok(())
}

pub async fn usage_is_shown_in_every_tool(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, ctl) = cluster_with_queue(&ctx, 1).await?;
    let client = cluster.client(0);
    let job = json!({"body": "x".repeat(BODY_BYTES as usize)});
    for id in 0..50 {
        call(&client, &format!("/rpc/queue/push/mail?id={id}"), job.clone()).await?;
    }
    ensure!(call(&client, "/rpc/queue/push/mail", json!({})).await.is_err());
    ensure!(call(&client, "/rpc/queue/typo", json!({})).await.is_err());
    let waiter = client.clone();
    let worker =
        tokio::spawn(
            async move { call(&waiter, "/rpc/queue/take/none", json!({"wait": "1h"})).await },
        );

    let usage =
        async || anyhow::Ok(ctl.json("module list -w json").await?["modules"][0]["usage"].take());
    let is_complete = |usage: Value| usage["waiting_calls"] == 1 && usage["request_ids"] == 50;
    until("all is measured", async || Ok(is_complete(usage().await?))).await?;
    let measured = usage().await?;
    let bytes = measured["private_bytes"].as_u64().unwrap_or_default();
    ensure!(bytes / BODY_BYTES == 50 && measured["private_rows"] == 3 * 50 + 2, "{measured}");
    let sizes = ctl.json("top --by size -w json").await?;
    ensure!(sizes["modules"][0]["usage"]["private_bytes"] == bytes, "{sizes}");

    let calls = "other 1 (1 rejected), push 51 (1 rejected), take 1";
    let listed = [
        "private data: 5.0 MB",
        "request IDs: 50",
        "waiting calls: 1",
        calls,
        "gauge length of mail: 50",
    ];
    has_all(&ctl.succeeds("module list").await?, &listed)?;
    has_all(&ctl.succeeds("top --by size").await?, &["MODULE", "5.0 MB", calls])?;
    ctl.doctor_says("module queue has 5.0 MB of private data, 50 request IDs and 1 waiting")
        .await?;
    let address = &cluster.members[0].address;
    let metrics = async || anyhow::Ok(http(address, "GET", "/metrics").await?.body);
    has_all(
        &metrics().await?,
        &[
            &format!("instar_module_private_bytes{{module=\"queue\"}} {bytes}\n"),
            "instar_module_request_ids{module=\"queue\"} 50\n",
            "instar_module_waiting_calls{module=\"queue\"} 1\n",
            "instar_module_procedure_calls_total{module=\"queue\",procedure=\"push\"} 51\n",
            "instar_module_gauge{item=\"\",module=\"queue\",name=\"length\"} 50\n",
        ],
    )?;
    let queues = ctl.json("module query queue list").await?["queues"].take();
    ensure!(queues[0]["length"] == 50 && queues[0]["oldest_age_ms"].as_u64() > Some(0), "{queues}");

    worker.abort();
    until("the call has left", async || Ok(usage().await?["waiting_calls"] == 0)).await?;
    ctl.succeeds("module disable queue").await?;
    ctl.succeeds("module remove queue").await?;
    eventually("the series are gone", async || {
        let metrics = metrics().await?;
        ensure!(!metrics.contains("instar_module_private_bytes{") && !metrics.contains("item="));
        Ok(Verdict::Passed)
    })
    .await
}
