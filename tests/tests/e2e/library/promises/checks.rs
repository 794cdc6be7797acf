//! What each standard module promises, at each step of the suite.

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};
use tests::client::{Client, put_op};
use tests::wait::until;

use super::world::{World, query, rejected};

pub const NO_SPACE: &str = "database space exceeded";
const DENIED: &str = "permission denied";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Creates the data that must last.
    Begin,
    /// Follows every event. It uses only what the released modules have too.
    Round,
    /// Changes the configuration in both directions, and leaves the first.
    Reconfigure,
    OtherUser,
    /// What happens here is undone by the restore.
    AfterBackup,
    AfterRestore,
    /// Under NOSPACE, which the queue `backlog` has caused.
    Full,
}

pub struct Setup {
    pub config: &'static str,
    pub flags: &'static str,
}

pub fn setup(module: &str) -> Result<Setup> {
    let (config, flags) = match module {
        "audit" => ("max_age: 30d", "--grant /prod/ --allow-role bob"),
        "counter" => ("", "--grant /counters/"),
        "policy" => (
            "rules: [{name: few, prefix: /config/, cel: object.n <= 5}, \
             {name: fixed, prefix: /config/fixed, immutable: true}]",
            "--grant /config/",
        ),
        "queue" => ("max_attempts: 1", "--allow-role bob:push"),
        "quota" => ("quotas: [{prefix: /teams/, per: user, max_keys: 2}]", "--grant /teams/"),
        "rate-limit" => (
            "{buckets: [{rate: 2, per: 100d, per_user: true}], \
             writes: [{prefix: /events/, rate: 1, per: 100d, per_user: true}]}",
            "--grant /events/ --allow-role bob",
        ),
        "search" => ("", "--grant /services/ --allow-role bob"),
        "ttl" => (
            "rules: [{prefix: /sessions/, ttl: 500ms}, {prefix: /sessions/long, ttl: 100d}]",
            "--grant /sessions/",
        ),
        _ => bail!("the module {module} needs a setup and a check"),
    };
    Ok(Setup { config, flags })
}

pub async fn check(world: &World, module: &str, step: Step) -> Result<()> {
    match module {
        "audit" => audit(world, step).await,
        "counter" => counter(world, step).await,
        "policy" => policy(world, step).await,
        "queue" => queue(world, step).await,
        "quota" => quota(world, step).await,
        "rate-limit" => rate_limit(world, step).await,
        "search" => search(world, step).await,
        "ttl" => ttl(world, step).await,
        _ => bail!("the module {module} needs a check"),
    }
}

async fn reset(world: &World, module: &str) -> Result<()> {
    world.configure(module, setup(module)?.config).await
}

async fn exists(client: &Client, key: &str) -> Result<bool> {
    Ok(client.get(key).await?.count == 1)
}

/// Every change has one record, which names its user.
async fn audit(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let records =
        async |filter| anyhow::Ok(query(alice, "audit", "list", filter).await?["records"].take());
    match step {
        Step::Begin => drop(alice.put("/prod/spare", "0").await?),
        Step::Round => {
            alice.put("/prod/db", "0").await?;
            let own = records(json!({"key": "/prod/db", "user": "alice"})).await?;
            ensure!(own.as_array().map(Vec::len) == Some(world.rounds as usize + 1), "{own}");
            let all = records(json!({})).await?;
            ensure!(all.as_array().is_some_and(|list| all[0]["id"] == list.len()), "{all}");
        }
        Step::Reconfigure => {
            world.configure("audit", "values: true").await?;
            alice.put("/prod/spare", "shown").await?;
            reset(world, "audit").await?;
            alice.put("/prod/spare", "hidden").await?;
            let last = records(json!({"limit": 2})).await?;
            ensure!(last[0]["value"].is_null() && last[1]["value"] == "shown", "{last}");
        }
        Step::OtherUser => drop(rejected(query(bob, "audit", "list", json!({})).await, DENIED)?),
        Step::AfterBackup => drop(alice.put("/prod/db", "lost").await?),
        Step::AfterRestore => {}
        Step::Full => {
            alice.delete("/prod/spare", "").await?;
            let last = records(json!({"limit": 1})).await?;
            ensure!(last[0]["action"] == "delete", "{last}");
        }
    }
    Ok(())
}

/// Each call counts once, and only readers learn the value.
async fn counter(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let key = || json!({"key": "/counters/a"});
    match step {
        Step::Round => {
            // The first call repeats that of the last round.
            for round in world.rounds.max(1)..=world.rounds + 1 {
                let added = alice.call_json("counter", &format!("add?id={round}"), key()).await?;
                ensure!(added["value"] == round, "call {round}: {added}");
            }
        }
        Step::OtherUser => {
            let bounded = json!({"key": "/counters/a", "max": 0}).to_string();
            let message = rejected(bob.put("/rpc/counter/add", &bounded).await, "`max`")?;
            ensure!(!message.contains(&world.rounds.to_string()), "{message}");
            rejected(bob.call_json("counter", "add", key()).await, DENIED)?;
        }
        Step::AfterBackup => drop(alice.call_json("counter", "add", key()).await?),
        Step::Full => {
            rejected(alice.call_json("counter", "add", key()).await, NO_SPACE)?;
            ensure!(query(alice, "counter", "get", key()).await?["value"] == world.rounds);
        }
        Step::Begin | Step::Reconfigure | Step::AfterRestore => {}
    }
    Ok(())
}

/// No write that breaks a rule is applied.
async fn policy(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let many = r#"{"n":6}"#;
    match step {
        Step::Begin => drop(alice.put("/config/fixed", r#"{"n":1}"#).await?),
        Step::Round => {
            alice.put("/config/a", r#"{"n":5}"#).await?;
            rejected(alice.put("/config/a", many).await, r#"rule "few""#)?;
        }
        Step::Reconfigure => {
            world
                .configure("policy", "rules: [{name: few, prefix: /config/, cel: object.n <= 6}]")
                .await?;
            alice.put("/config/a", many).await?;
            reset(world, "policy").await?;
        }
        Step::OtherUser => drop(rejected(bob.put("/config/b", many).await, r#"rule "few""#)?),
        Step::Full => ensure!(alice.delete("/config/a", "").await?.deleted == 1),
        Step::AfterBackup | Step::AfterRestore => {}
    }
    rejected(alice.delete("/config/fixed", "").await, r#"rule "fixed""#).map(drop)
}

async fn take(client: &Client, queue: &str, timeout: &str) -> Result<Value> {
    let procedure = format!("take/{queue}");
    let taken = client.call_json("queue", &procedure, json!({"timeout": timeout})).await?;
    Ok(taken["jobs"][0].clone())
}

async fn push_and_take(client: &Client, queue: &str, timeout: &str) -> Result<Value> {
    client.call_json("queue", &format!("push/{queue}"), json!({"body": queue})).await?;
    let job = take(client, queue, timeout).await?;
    ensure!(job["body"] == queue, "{job}");
    Ok(job)
}

fn receipt(job: &Value) -> Value {
    json!({"id": job["id"], "token": job["token"]})
}

/// No job is lost or comes early, and only its holder acknowledges it.
async fn queue(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let call = async |procedure, argument| alice.call_json("queue", procedure, argument).await;
    match step {
        Step::Begin => {
            call("push/mail", json!({"body": "late", "delay": "100d"})).await?;
            world.held.replace(push_and_take(alice, "mail", "1d").await?);
            push_and_take(alice, "poison", "1ms").await?;
        }
        Step::Round => {
            let job = push_and_take(alice, "mail", "1d").await?;
            let earlier = world.held.replace(job.clone());
            ensure!(job["token"].as_u64() > earlier["token"].as_u64(), "{job} after {earlier}");
            ensure!(job["id"] != earlier["id"] && take(alice, "mail", "1d").await?.is_null());
            call("ack/mail", receipt(&earlier)).await?;
            ensure!(query(alice, "queue", "length/mail", json!({})).await?["length"] == 2);
        }
        Step::Reconfigure => {
            world.configure("queue", "max_length: 1").await?;
            rejected(call("push/mail", json!({"body": 1})).await, "is full")?;
            let held = receipt(&world.held.borrow());
            call("extend/mail", json!({"id": held["id"], "token": held["token"], "timeout": "1d"}))
                .await?;
            reset(world, "queue").await?;
        }
        Step::OtherUser => {
            bob.put("/rpc/queue/push/bob", r#"{"body":1}"#).await?;
            rejected(bob.put("/rpc/queue/push/mail", r#"{"body":1}"#).await, DENIED)?;
            bob.call_json("queue", "push/bob", json!({"body": 2})).await?;
            rejected(bob.call_json("queue", "take/bob", json!({})).await, DENIED)?;
            rejected(query(bob, "queue", "list", json!({})).await, DENIED)?;
        }
        Step::AfterBackup => drop(world.lost.replace(push_and_take(alice, "new", "1d").await?)),
        Step::AfterRestore => old_receipt_acknowledges_nothing(alice, world.lost.take()).await?,
        Step::Full => backlog_can_be_drained(alice).await?,
    }
    Ok(())
}

async fn old_receipt_acknowledges_nothing(client: &Client, lost: Value) -> Result<()> {
    let job = push_and_take(client, "new", "1d").await?;
    rejected(client.call_json("queue", "ack/new", receipt(&lost)).await, "is not valid")?;
    let finish = async |job: &Value| {
        let ack = put_op("/rpc/queue/ack/new", &json!({"jobs": [job]}).to_string());
        client.txn_of(vec![put_op("/done", "result"), ack]).await
    };
    rejected(finish(&lost).await, "is not valid")?;
    ensure!(!exists(client, "/done").await?);
    let skipped = client.call_json("queue", "ack/new", json!({"jobs": [lost]})).await?;
    ensure!(skipped["stale"] == json!([job["id"]]), "{skipped}");
    finish(&job).await?;
    ensure!(exists(client, "/done").await?);
    Ok(())
}

async fn backlog_can_be_drained(client: &Client) -> Result<()> {
    let call = async |procedure, argument| client.call_json("queue", procedure, argument).await;
    rejected(call("push/backlog", json!({"body": 1})).await, NO_SPACE)?;
    let job = take(client, "backlog", "1000d").await?;
    call("extend/backlog", receipt(&job)).await?;
    call("ack/backlog?id=last", receipt(&job)).await?;
    call("release/backlog", receipt(&take(client, "backlog", "1d").await?)).await?;
    ensure!(take(client, "poison", "1d").await?.is_null());
    ensure!(query(client, "queue", "length/poison.dead", json!({})).await?["length"] == 1);
    until("the backlog is purged", async || {
        Ok(call("purge/backlog", json!({})).await?["remaining"] == 0)
    })
    .await
}

/// No user exceeds their limit, and a delete always makes room.
async fn quota(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    match step {
        Step::Begin => drop(alice.put("/teams/a", "0").await?),
        Step::Round => {
            alice.put("/teams/b", "0").await?;
            rejected(alice.put("/teams/c", "0").await, "quota")?;
        }
        Step::Reconfigure => {
            world.configure("quota", "quotas: [{prefix: /teams/, per: user, max_keys: 3}]").await?;
            alice.put("/teams/c", "0").await?;
            reset(world, "quota").await?;
            rejected(alice.put("/teams/d", "0").await, "quota")?;
            alice.delete("/teams/c", "").await?;
        }
        Step::OtherUser => drop(bob.put("/teams/bob", "0").await?),
        Step::AfterBackup | Step::Full => ensure!(alice.delete("/teams/b", "").await?.deleted == 1),
        Step::AfterRestore => drop(rejected(alice.put("/teams/c", "0").await, "quota")?),
    }
    Ok(())
}

/// An empty bucket stays empty until its current limit refills it.
async fn rate_limit(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let takes = async |client: &Client| {
        anyhow::Ok(
            client.call_json("rate-limit", "take", json!({"key": "a"})).await?["allowed"] == true,
        )
    };
    match step {
        Step::Begin => {
            ensure!(takes(alice).await? && takes(alice).await?);
            alice.put("/events/a", "0").await?;
        }
        Step::Round => {
            ensure!(!takes(alice).await?);
            rejected(alice.put("/events/a", "0").await, "too many writes")?;
        }
        Step::Reconfigure => {
            let raised = "{buckets: [{rate: 1000, per_user: true}], \
                          writes: [{prefix: /events/, rate: 1000, per_user: true}]}";
            world.configure("rate-limit", raised).await?;
            ensure!(takes(alice).await?);
            alice.put("/events/a", "0").await?;
            reset(world, "rate-limit").await?;
            until("the bucket is empty", async || Ok(!takes(alice).await?)).await?;
            until("writes are limited", async || Ok(alice.put("/events/a", "0").await.is_err()))
                .await?;
        }
        Step::OtherUser => {
            ensure!(takes(bob).await?);
            bob.put("/events/b", "0").await?;
        }
        Step::Full => ensure!(takes(bob).await? && !takes(bob).await?),
        Step::AfterBackup | Step::AfterRestore => {}
    }
    Ok(())
}

/// A query finds what matches, for those who may read it.
async fn search(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let sick = || json!({"prefix": "/services/", "where": "!up"});
    match step {
        Step::Begin => {
            alice.put("/services/a", r#"{"up":true}"#).await?;
            alice.put("/services/b", r#"{"up":false}"#).await?;
        }
        Step::OtherUser => drop(rejected(query(bob, "search", "find", sick()).await, DENIED)?),
        Step::Round | Step::Reconfigure | Step::AfterBackup | Step::AfterRestore | Step::Full => {}
    }
    let found = query(alice, "search", "find", sick()).await?;
    ensure!(found["items"][0]["key"] == "/services/b" && found["items"][1].is_null(), "{found}");
    Ok(())
}

/// A key lasts for its TTL, and no longer. Each round leaves one that expires during the next event.
async fn ttl(world: &World, step: Step) -> Result<()> {
    let World { alice, bob, .. } = world;
    let expires =
        async |key| until("the key expires", async || Ok(!exists(alice, key).await?)).await;
    match step {
        Step::Begin => drop(alice.put("/sessions/long", "0").await?),
        Step::Round => {
            expires("/sessions/short").await?;
            alice.put("/sessions/short", "0").await?;
        }
        Step::Reconfigure => {
            world.configure("ttl", "rules: [{prefix: /sessions/, ttl: 100d}]").await?;
            alice.put("/sessions/old", "0").await?;
            reset(world, "ttl").await?;
            alice.call_json("ttl", "adopt", json!({})).await?;
            expires("/sessions/old").await?;
        }
        Step::OtherUser => {
            bob.put("/sessions/bob", "0").await?;
            expires("/sessions/bob").await?;
        }
        Step::Full => expires("/sessions/short").await?,
        Step::AfterBackup | Step::AfterRestore => {}
    }
    ensure!(exists(alice, "/sessions/long").await?, "a key has expired early");
    Ok(())
}
