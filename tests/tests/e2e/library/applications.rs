//! Checks of the modules that applications call: counter, rate-limit and queue.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::wait::until;

use super::Users;

/// No token is added while the test runs.
const LIMITS: &str = "{buckets: [{rate: 2, per: 100d, per_user: true}], \
                      writes: [{prefix: /events/, rate: 1, per: 100d}]}";

/// The instance stays, so that the restored member loads it too.
pub async fn second_instance_is_independent(users: &Users<'_>) -> Result<()> {
    let (root, config) = (&users.root, users.config("second", "max_length: 2")?);
    root.fails(&["module", "install", "queue", "--as=ttl"], "would replace").await?;
    let invalid = users.config("invalid", "max_length: x")?;
    let rejected = ["module", "install", "queue", "--as=second", &invalid];
    root.fails(&rejected, "rejects its configuration").await?;
    let listed = root.succeeds("module list").await?;
    ensure!(!listed.lines().any(|it| it.starts_with("second ")), "{listed}");
    root.succeeds(&["module", "install", "queue", "--as=second", &config]).await?;
    let batch = json!({"queue": "mail", "jobs": [{"body": 1}, {"body": 2}]});
    let pushed = root.module("call second push", batch.clone()).await?;
    ensure!(pushed == json!({"ids": [1, 2]}), "{pushed}");
    // A rejected installation keeps the jobs of a disabled module.
    root.succeeds("module disable second").await?;
    root.fails(&rejected, "rejects its configuration").await?;
    // So does a rejected upgrade to another component, which leaves no upload.
    let before = root.json("module list -w json").await?;
    let malformed = users.config("malformed", "buckets: x")?;
    let upgrade = ["module", "install", "rate-limit", "--as=second", &malformed];
    root.fails(&upgrade, "rejects its configuration").await?;
    let after = root.json("module list -w json").await?;
    ensure!(after["components"] == before["components"], "{after}");
    root.succeeds("module activate second").await?;
    root.fails(&["module", "call", "second", "push", &batch.to_string()], "is full").await?;
    let length = root.module("query queue length", json!({"queue": "mail"})).await?;
    ensure!(length == json!({"length": 0}), "{length}");
    Ok(())
}

/// Returns the argument that acknowledges a job that is still taken.
pub async fn before_backup(users: &Users<'_>) -> Result<Value> {
    let app = &users.app;
    let added = app.module("call counter add", json!({"key": "/counters/a", "by": 5})).await?;
    ensure!(added == json!({"value": 5}), "{added}");

    users.configure("rate-limit", LIMITS).await?;
    let taken = app.module("call rate-limit take", json!({"key": "api", "cost": 2})).await?;
    ensure!(taken == json!({"allowed": true, "remaining": 0, "retry_after_ms": 0}), "{taken}");
    app.succeeds(&["put", "/events/1", "x"]).await?;

    for body in ["held", "waiting"] {
        app.module("call queue push", json!({"queue": "mail", "body": body})).await?;
    }
    let taken = app.module("call queue take", json!({"queue": "mail", "timeout": "1d"})).await?;
    let job = &taken["jobs"][0];
    ensure!(job["body"] == "held", "{taken}");
    Ok(json!({"queue": "mail", "id": job["id"], "token": job["token"]}))
}

pub async fn after_restore(users: &Users<'_>, held: Value) -> Result<()> {
    let Users { root, app, .. } = users;
    let next = app.module("call counter next", json!({"key": "/counters/a", "count": 2})).await?;
    ensure!(next == json!({"first": 6, "last": 7}), "{next}");

    for (user, is_allowed) in [(app, false), (root, true)] {
        let taken = user.module("call rate-limit take", json!({"key": "api"})).await?;
        ensure!(taken["allowed"] == is_allowed, "{taken}");
    }
    app.fails(&["put", "/events/2", "x"], "rate-limit: too many writes").await?;

    let take = async |timeout: &str| {
        let request = json!({"queue": "mail", "count": 10, "timeout": timeout});
        anyhow::Ok(app.module("call queue take", request).await?["jobs"].take())
    };
    let jobs = take("1ms").await?;
    ensure!(jobs[0]["body"] == "waiting" && jobs[1].is_null(), "{jobs}");
    until("the job returns", async || Ok(take("1d").await?[0]["attempts"] == 2)).await?;
    let stale = json!({"queue": "mail", "id": jobs[0]["id"], "token": jobs[0]["token"]});
    app.fails(&["module", "call", "queue", "ack", &stale.to_string()], "delivered again").await?;
    app.module("call queue ack", held).await?;
    let length = app.module("query queue length", json!({"queue": "mail"})).await?;
    ensure!(length == json!({"length": 1}), "{length}");

    let purged = root.module("call second purge", json!({"queue": "mail"})).await?;
    ensure!(purged == json!({"purged": 2, "remaining": 0}), "{purged}");
    for command in ["disable", "remove"] {
        root.succeeds(&["module", command, "second"]).await?;
    }
    ensure!(app.module("query queue length", json!({"queue": "mail"})).await? == length);
    Ok(())
}
