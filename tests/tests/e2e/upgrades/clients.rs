//! Runs the released `instarctl`, modules and state machine against a new cluster of the current
//! version.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::cluster::Member;
use tests::ctl::Ctl;
use tonic::Code;

use super::version::Version::{Current, Released};
use super::version::{is_finalised, plan, released};
use crate::backups::fixture::{self, must_fail};
use crate::library::modules_keep_their_promises_after;

/// Commands whose JSON output is stable on an idle cluster.
const COMMANDS: [&[&str]; 10] = [
    &["get", "dir/", "--prefix"],
    &["lease", "list"],
    &["member", "list"],
    &["alarm", "list"],
    &["auth", "status"],
    &["user", "get", "alice"],
    &["role", "get", "own"],
    &["endpoint", "hashkv"],
    &["machine", "list"],
    &["module", "list"],
];

/// The modules of `examples/` that the fixture does not use, and their grants.
const EXAMPLES: [(&str, &str); 3] =
    [("rate-limit", "/limits/"), ("secondary-index", "/users"), ("json-shape", "/config/")];

pub async fn released_clients_and_components_work(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx, 1, "cluster").start().await?;
    ensure!(is_finalised(&cluster.members[0]).await?, "a new cluster is not finalised");
    let populated = fixture::populate(&mut cluster, &Released.instarctl()?, &released()?).await?;
    let member = &cluster.members[0];
    fixture::must_behave(member, populated).await?;
    use_examples(member).await?;
    let (old, new) = (Released.ctl(member)?, Current.ctl(member)?);
    for arguments in COMMANDS {
        let arguments = [arguments, &["-w", "json"]].concat();
        let (before, now) = (old.json(&arguments).await?, new.json(&arguments).await?);
        ensure!(includes(&now, &before), "{arguments:?} printed {before}, and now prints {now}");
    }
    old.succeeds(&["module", "disable", "rate-limit"]).await?;
    old.succeeds(&["module", "remove", "rate-limit"]).await?;
    for arguments in [&["endpoint", "health"][..], &["endpoint", "status"], &["defrag"]] {
        old.succeeds(arguments).await?;
    }
    Ok(Verdict::Passed)
}

pub async fn released_standard_modules_can_be_upgraded(ctx: TestContext) -> Result<Verdict> {
    modules_keep_their_promises_after(&ctx, Ctl::new(Released.instarctl()?)).await
}

async fn use_examples(member: &Member) -> Result<()> {
    let (ctl, client) = (Released.ctl(member)?, member.client());
    for (name, grant) in EXAMPLES {
        ctl.activate_module(&released()?, name, grant).await?;
    }
    client.put("/limits/api", r#"{"capacity":2,"per_second":0}"#).await?;
    let take = json!({ "key": "api", "n": 1 });
    ctl.succeeds(&["module", "call", "rate-limit", "take", &take.to_string()]).await?;
    let taken = client.call_json("rate-limit", "take", take).await?;
    ensure!(taken["allowed"] == true && taken["left"] == 0, "rate-limit returned {taken}");
    client.put("/users/1", r#"{"email":"a@b"}"#).await?;
    ensure!(client.get("/users-by-email/a@b/1").await?.count == 1, "the user is not indexed");
    client.put("/config/.shape", r#"{"port":"integer"}"#).await?;
    client.put("/config/good", r#"{"port":1}"#).await?;
    must_fail(client.put("/config/bad", r#"{"port":"1"}"#).await, Code::InvalidArgument)
}

/// Whether `now` is backward compatible with `before`: equal, except that objects may have more
/// fields.
fn includes(now: &Value, before: &Value) -> bool {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => {
            before.iter().all(|(name, it)| now.get(name).is_some_and(|now| includes(now, it)))
        }
        (Value::Array(now), Value::Array(before)) => {
            now.len() == before.len() && now.iter().zip(before).all(|(now, it)| includes(now, it))
        }
        _ => now == before,
    }
}
