//! A version 2 module that misbehaves in every hook, while other requests use the same module.

use std::cell::RefCell;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, within};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::{eventually, until};
use tonic::{Code, Status};

use super::{Load, Module, REQUEST_TIMEOUT, cluster_with};
use crate::raw::http;
use crate::upgrades::version::must_end_equal;

/// Budgets below the defaults, so that exhausting them is quick.
const FLAGS: [&str; 4] =
    ["--grant=/hostile/", "--fuel=50000000", "--query-fuel=50000000", "--memory=16MiB"];

#[derive(Clone, Copy, Debug)]
enum Hook {
    Call,
    Query,
    Admit,
    React,
}

const ALL: &[Hook] = &[Hook::Call, Hook::Query, Hook::Admit, Hook::React];

/// Each way to misbehave, the hooks that can, and a part of the error.
const TRICKS: [(&str, &[Hook], &str); 7] = [
    ("loop", ALL, "fuel"),
    ("storm", &[Hook::Call, Hook::Query], "fuel"),
    ("memory", ALL, "--memory"),
    ("recurse", ALL, "out of bounds"),
    ("huge-answer", &[Hook::Call, Hook::Query], "the limit is"),
    ("huge-rejection", &[Hook::Call, Hook::Query, Hook::Admit], "the limit is"),
    ("write-and-panic", &[Hook::Call, Hook::React], "panicked"),
];

/// Whether an election or a slow host explains an error.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}

/// Returns the error of the request that makes the module misbehave.
async fn provoke(module: &Module, client: &Client, hook: Hook, trick: &str) -> Result<Status> {
    let put = async |hook: &str| {
        let value = format!("{hook}:{trick}");
        within(REQUEST_TIMEOUT, client.put("/hostile/trigger", &value)).await.map(drop)
    };
    let error = eventually("there is a response", async || {
        let response = match hook {
            Hook::Call => module.call(trick, json!(0)).await.map(drop),
            Hook::Query => module.query(trick, json!(0)).await.map(drop),
            Hook::Admit => put("admit").await,
            Hook::React => put("react").await,
        };
        match response {
            Err(status) if is_transient(&status) => Err(status.into()),
            response => Ok(response.err()),
        }
    });
    error.await?.with_context(|| format!("{trick} in {hook:?} succeeded"))
}

/// Endless loops, exhausted memory, stack overflows and oversized results fail only their own
/// request, and leave nothing behind. A member that applies them later reaches the same state.
pub async fn hostile_module_harms_only_its_own_request(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = cluster_with(&ctx, ::modules::HOSTILE_V2, &FLAGS).await?;
    let modules = Module::on_each_member("hostile", &cluster);
    let clients = [0, 1, 2].map(|at| cluster.client(at));
    cluster.members[2].kill();

    let (load, written) = (Load::default(), RefCell::new(Vec::new()));
    let others = load.run(async |at, number| {
        let key = format!("/hostile/other/{number}");
        match load.count(within(REQUEST_TIMEOUT, clients[at % 2].put(&key, "harmless")).await) {
            Ok(_) => written.borrow_mut().push(key),
            Err(status) if is_transient(&status) => {}
            Err(status) => bail!("a harmless put failed: {status}"),
        }
        Ok(())
    });
    let misbehave = async {
        load.wait_progress().await?;
        for (number, (trick, hooks, part)) in TRICKS.into_iter().enumerate() {
            let (module, client) = (&modules[number % 2], &clients[number % 2]);
            for &hook in hooks {
                let error = provoke(module, client, hook, trick).await?;
                ensure!(error.message().contains(part), "{trick} in {hook:?}: {error}");
            }
            let remember = async || Ok(module.call("remember", json!(0)).await?);
            let earlier_calls = eventually("a call succeeds", remember).await?;
            ensure!(earlier_calls == 0, "memory survived a call after {trick}");
        }
        load.wait_progress().await?;
        load.is_stopped.set(true);
        Ok(())
    };
    tokio::try_join!(others, misbehave)?;

    cluster.members[2].start().await?;
    let read = async || Ok(clients[2].range(prefix("/hostile/")).await?.kvs);
    let kvs = eventually("the keys are read", read).await?;
    let left = kvs.iter().find(|kv| kv.value != "harmless");
    ensure!(left.is_none(), "a failed request wrote {left:?}");
    let lost = written.take().into_iter().find(|key| kvs.iter().all(|kv| kv.key != key));
    ensure!(lost.is_none(), "the put of {lost:?} was lost");
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn missing_gauges_are_explained(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = cluster_with(&ctx, ::modules::HOSTILE_V2, &FLAGS).await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    cluster.client(0).put("/hostile/gauges", "loop").await?;
    let reason = "gauges are missing: the query instar.gauges needs more than its";
    until("the list says why", async || Ok(ctl.succeeds("module list").await?.contains(reason)))
        .await?;
    ctl.doctor_says("gauges of module hostile are missing").await?;
    let metrics = http(&cluster.members[0].address, "GET", "/metrics").await?.body;
    ensure!(metrics.contains("instar_module_gauges_missing{module=\"hostile\"} 1\n"));
    Ok(Verdict::Passed)
}
