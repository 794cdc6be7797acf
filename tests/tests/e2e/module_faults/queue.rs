//! The standard module `queue` under faults, with a producer and a worker on each member.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::wait::eventually;
use tonic::Code;

use super::{Load, Module, cluster_after, finish};

/// A worker abandons the first delivery of one in this many jobs, as if it had crashed.
const ABANDONED_EVERY: u64 = 5;

/// What the clients have seen. A job is identified by its body, a number that is pushed only once.
#[derive(Default)]
struct Seen {
    /// The ID of each job whose push succeeded.
    pushed: BTreeMap<u64, u64>,
    /// The ID of each job that was delivered.
    delivered: BTreeMap<u64, u64>,
    tokens: BTreeSet<u64>,
    /// For each job whose `ack` succeeded, the token that it used.
    completed: BTreeMap<u64, u64>,
    /// The highest token of each job.
    last_tokens: BTreeMap<u64, u64>,
    /// The jobs and tokens of each `ack` whose outcome is unknown.
    uncertain: BTreeSet<(u64, u64)>,
}

impl Seen {
    /// Every job must have been completed with its last token, so none was delivered afterwards.
    fn check(&self) -> Result<()> {
        for (job, id) in &self.pushed {
            let delivered = self.delivered.get(job);
            ensure!(delivered == Some(id), "job {job} has the ID {id}; delivered: {delivered:?}");
        }
        for (&job, &last) in &self.last_tokens {
            match self.completed.get(&job) {
                Some(&token) => ensure!(token == last, "job {job} was delivered after its ack"),
                None => ensure!(self.uncertain.contains(&(job, last)), "job {job} was lost"),
            }
        }
        Ok(())
    }
}

/// Takes some jobs and acknowledges them.
async fn work(queue: &Module, load: &Load, seen: &RefCell<Seen>) -> Result<()> {
    let take = json!({"queue": "jobs", "count": 3, "timeout": "500ms"});
    let Ok(taken) = load.count(queue.call("take", take).await) else { return Ok(()) };
    for delivery in taken["jobs"].as_array().with_context(|| format!("no jobs in {taken}"))? {
        let field = |name| delivery[name].as_u64().with_context(|| format!("{name}: {delivery}"));
        let (job, id, token) = (field("body")?, field("id")?, field("token")?);
        {
            let mut seen = seen.borrow_mut();
            ensure!(*seen.delivered.entry(job).or_insert(id) == id, "job {job} has two IDs");
            ensure!(seen.tokens.insert(token), "the token {token} was issued twice");
            let last = seen.last_tokens.entry(job).or_default();
            *last = token.max(*last);
        }
        if job.is_multiple_of(ABANDONED_EVERY) && field("attempts")? == 1 {
            continue;
        }
        let ack = json!({"queue": "jobs", "id": id, "token": token});
        match load.count(queue.call("ack", ack).await) {
            Ok(_) => {
                let earlier = seen.borrow_mut().completed.insert(job, token);
                ensure!(earlier.is_none(), "job {job} was completed twice");
            }
            // The job was delivered again in the meantime.
            Err(status) if matches!(status.code(), Code::Aborted | Code::NotFound) => {}
            Err(_) => drop(seen.borrow_mut().uncertain.insert((job, token))),
        }
    }
    Ok(())
}

/// No job is lost after its push succeeded, and none is completed twice or delivered after that.
pub async fn queue_completes_each_job_once(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = cluster_after(&ctx, &["install", "queue"]).await?;
    let queues = Module::on_each_member("queue", &cluster);
    let (load, seen) = (Load::default(), RefCell::new(Seen::default()));
    let producers = load.run(async |at, job| {
        let push = json!({"queue": "jobs", "body": job});
        if let Ok(pushed) = load.count(queues[at].call("push", push).await) {
            seen.borrow_mut().pushed.insert(job, pushed["id"].as_u64().context("an ID")?);
        }
        Ok(())
    });
    let workers = load.run(async |at, _| work(&queues[at], &load, &seen).await);
    tokio::try_join!(producers, workers, load.inject_faults(&ctx, &mut cluster))?;

    eventually("the queue is empty", async || {
        // A violation ends the wait.
        if let Err(violation) = work(&queues[0], &load, &seen).await {
            return Ok(Err(violation));
        }
        let pages = queues[0].query("length", json!({"queue": "jobs"})).await?;
        ensure!(pages == [json!({"length": 0})], "{pages:?}");
        Ok(Ok(()))
    })
    .await??;
    let seen = seen.take();
    seen.check()?;
    let (jobs, deliveries) = (seen.delivered.len(), seen.tokens.len());
    ensure!(deliveries > jobs, "no job was delivered again");
    ctx.note(format!("{jobs} jobs, {deliveries} deliveries, {} uncertain", seen.uncertain.len()));
    finish(&mut cluster).await
}
