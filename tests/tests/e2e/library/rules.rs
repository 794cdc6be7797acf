//! Checks of the modules that act on ordinary writes: policy, audit, ttl and quota.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::ClusterSpec;
use tests::ctl::Ctl;
use tests::wait::until;

use super::Users;

const TOO_MANY_REPLICAS: &str = "policy: rule \"replicas\": replicas must be at most 5\n";
const QUOTAS: &str = "quotas: [{prefix: /teams/, per: child, max_keys: 2}, \
                      {prefix: /teams/, per: user, max_keys: 2}]";
const DOCUMENT_BYTES: usize = 200_000;
/// Both rules look at every part of the document.
const DOCUMENT_RULES: &str = r#"
rules:
  - name: schema
    schema:
      properties:
        services:
          items:
            required: [name, port]
            additionalProperties: false
            properties:
              name: {type: string, pattern: "^[a-z][a-z0-9-]{0,62}$"}
              image: {type: string, maxLength: 200}
              port: {type: integer, minimum: 1}
              tags: {items: {enum: [web, prod]}}
  - name: cel
    cel: object.services.all(s, s.port < 65536 && s.image.matches("^registry/\\w+:"))
"#;

/// Keys that exist before the modules are installed.
pub async fn write_earlier_keys(users: &Users<'_>) -> Result<()> {
    for key in ["/teams/red/1", "/teams/red/2", "/sessions/earlier"] {
        users.app.succeeds(&["put", key, "x"]).await?;
    }
    Ok(())
}

pub async fn before_backup(users: &Users<'_>) -> Result<()> {
    let Users { root, app, .. } = users;
    app.fails(&["put", "/config/web", r#"{"replicas": 50}"#], TOO_MANY_REPLICAS).await?;
    app.fails(&["put", "/config/web", r#"{"replicas": -1}"#], "\"shape\": at /replicas: ").await?;
    app.succeeds(&["put", "/config/releases/1", r#"{"replicas": 5}"#]).await?;
    let mistake = users.config("policy", "rules: [{name: a, cell: x}]")?;
    let place = "rules[0]: unknown field `cell`";
    root.fails(&["module", "configure", "policy", &mistake], place).await?;

    let put: Value =
        serde_json::from_str(&app.succeeds(&["put", "/prod/db", "1", "-w=json"]).await?)?;
    let listed = app.module("query audit list", json!({"key": "/prod/db"})).await?;
    let (record, revision) = (&listed["records"][0], &put["header"]["revision"]);
    ensure!(record["user"] == "app" && record["revision"] == *revision, "{listed} after {put}");
    let published = app.succeeds(&["get", "--prefix", "/audit/", "-w=json"]).await?;
    let published: Value = serde_json::from_str(&published)?;
    ensure!(published["kvs"][0]["mod_revision"] == *revision, "{published} after {put}");

    users.configure("quota", QUOTAS).await?;
    app.fails(&["put", "/teams/red/3", "x"], r#""/teams/red" would have 3 keys"#).await?;
    for key in ["/teams/blue/1", "/teams/green/1"] {
        app.succeeds(&["put", key, "x"]).await?;
    }
    Ok(())
}

/// Unless the host is very slow, the key's timer is then part of the backup.
pub async fn start_a_ttl(users: &Users<'_>) -> Result<()> {
    users.configure("ttl", "rules: [{prefix: /sessions/, ttl: 2s}]").await?;
    users.app.succeeds(&["put", "/sessions/new", "x"]).await.map(drop)
}

pub async fn after_restore(users: &Users<'_>) -> Result<()> {
    let app = &users.app;
    app.fails(&["put", "/config/web", r#"{"replicas": 50}"#], TOO_MANY_REPLICAS).await?;
    app.fails(&["del", "--prefix", "/config/"], r#""/config/releases/1" is immutable"#).await?;

    let is_gone = async |key| Ok(app.succeeds(&["get", key]).await?.is_empty());
    until("the new key expires", async || is_gone("/sessions/new").await).await?;
    ensure!(!is_gone("/sessions/earlier").await?, "a key expired that was not adopted");
    app.module("call ttl adopt", json!({})).await?;

    let deleted: Value =
        serde_json::from_str(&app.succeeds(&["del", "/prod/db", "-w=json"]).await?)?;
    let records = &app.module("query audit list", json!({"user": "app"})).await?["records"];
    ensure!(records[0]["action"] == "delete" && records[1]["action"] == "create", "{records}");
    ensure!(records[0]["revision"] == deleted["header"]["revision"], "{records} after {deleted}");

    let usage = async || app.module("query quota usage", json!({})).await;
    until("the keys are counted", async || Ok(usage().await?["counted"] == true)).await?;
    let usage = usage().await?;
    ensure!(usage["usage"][2]["name"] == "red" && usage["usage"][2]["keys"] == 2, "{usage}");
    app.fails(&["put", "/teams/blue/2", "x"], r#"user "app" would have 3 keys"#).await?;
    users.root.succeeds(&["put", "/teams/blue/2", "x"]).await?;
    until("the adopted key expires", async || is_gone("/sessions/earlier").await).await
}

pub async fn large_document_fits_the_default_budget(
    users: &Users<'_>,
    root: &Client,
) -> Result<()> {
    users.configure("policy", DOCUMENT_RULES).await?;
    let service = |at: usize, port: u32| {
        let (name, image) = (format!("service-{at:04}"), format!("registry/app:{at:04}"));
        json!({"name": name, "image": image, "port": port, "tags": ["web", "prod"]})
    };
    let count = DOCUMENT_BYTES / (service(0, 8080).to_string().len() + ",".len());
    for (last_port, rejection) in [(8080, None), (0, Some("\"schema\"")), (70_000, Some("\"cel\""))]
    {
        let services = (0..count).map(|at| service(at, 8080)).chain([service(count, last_port)]);
        let document = json!({"services": services.collect::<Vec<_>>()}).to_string();
        ensure!(document.len() >= DOCUMENT_BYTES, "the document has {} bytes", document.len());
        match (root.put("/config/large", &document).await, rejection) {
            (Ok(_), None) => {}
            (Err(status), Some(rule)) if status.message().contains(rule) => {}
            (result, _) => anyhow::bail!("with the port {last_port}: {result:?}"),
        }
    }
    Ok(())
}

pub async fn quota_counts_what_it_missed_while_disabled(ctx: TestContext) -> Result<Verdict> {
    tests::needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    std::fs::write(ctx.directory.join("quotas.yaml"), "quotas: [{prefix: /q/, max_keys: 2}]")?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).in_directory(&ctx.directory);
    ctl.succeeds("module install quota --config quotas.yaml --grant /q/").await?;
    let client = cluster.client(0);
    let has_keys = async |keys: u64| {
        let report = ctl.json("module query quota usage {}").await?;
        Ok(report["counted"] == true && report["usage"][0]["keys"] == keys)
    };
    client.put("/q/a", "").await?;
    until("the first key is counted", async || has_keys(1).await).await?;
    ctl.succeeds("module disable quota").await?;
    client.put("/q/b", "").await?;
    ctl.succeeds("module activate quota").await?;
    until("the missed key is counted", async || has_keys(2).await).await?;
    Ok(Verdict::Passed)
}
