//! The main cases of modules, on `tests/modules/directory`. Each must hold under any other feature.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::wait::eventually;

use super::world::{World, grant, has, renew};

async fn status(world: &World) -> Result<Value> {
    Ok(world.root.json("module list -w json").await?["modules"][0].take())
}

/// The two ways to call a procedure.
fn calls(procedure: &str, lease: &str) -> [String; 2] {
    [
        format!("module call directory {procedure} {lease}"),
        format!("put /rpc/directory/{procedure} {lease}"),
    ]
}

pub async fn leases_through_calls(world: &mut World) -> Result<()> {
    let World { app, stranger, root, .. } = &*world;
    let own = grant(app).await?;
    // The lease stays with the user who granted it, even if another user's call attaches a key.
    root.succeeds(&calls("reserve", &own)[0]).await?;
    let handed_over = grant(root).await?;
    app.succeeds(&calls("reserve", &handed_over)[1]).await?;
    let granted = app.trimmed("module call directory session none").await?;
    for (lease, is_tenants) in [(&own, true), (&granted, true), (&handed_over, false)] {
        for call in calls("reserve", lease) {
            app.succeeds(&call).await?;
        }
        renew(app, lease).await?;
        let Some(denial) = world.denial() else { continue };
        let denial = if is_tenants { denial } else { "permission denied" };
        for call in [calls("reserve", lease), calls("release", lease)].concat() {
            stranger.fails(&call, denial).await?;
        }
        stranger.fails(&["lease", "revoke", lease], denial).await?;
        let described = app.succeeds(&["lease", "timetolive", "--keys", lease]).await?;
        ensure!(!described.contains("/derived/"), "{described}");
    }
    has(&root.succeeds(&["lease", "timetolive", "--keys", &own]).await?, &["/derived/addresses/"])?;
    app.succeeds(&["lease", "revoke", &own]).await?;
    app.succeeds(&calls("release", &granted)[0]).await?;
    app.succeeds(&calls("release", &handed_over)[1]).await?;
    ensure!(world.values("/derived/addresses/").await?.is_empty(), "addresses are left");
    Ok(())
}

pub async fn leases_through_reactions(world: &mut World) -> Result<()> {
    let World { app, stranger, .. } = &*world;
    let lease = grant(stranger).await?;
    stranger.succeeds(&["put", "/other/lock", "held", "--lease", &lease]).await?;
    if let Some(denial) = world.denial() {
        app.fails(&["put", "/claims/app", &lease], denial).await?;
    }
    stranger.succeeds(&["put", "/claims/other", &lease]).await?;
    renew(stranger, &lease).await?;
    // The module may move keys to a lease that has its keys already, but not across tenants.
    if world.denial() == Some("lease not found") {
        app.fails(&["put", "/claims/app", &lease], "lease not found").await?;
    } else {
        app.succeeds(&["put", "/claims/app", &lease]).await?;
    }
    stranger.succeeds("del /other/lock").await?;
    if let Some(denial) = world.denial() {
        app.fails(&["lease", "revoke", &lease], denial).await?;
    }
    stranger.succeeds(&["lease", "revoke", &lease]).await?;
    ensure!(world.values("/derived/claims/").await?.is_empty(), "claims are left");
    Ok(())
}

pub async fn rollback(world: &mut World) -> Result<()> {
    let root = &world.root;
    let chosen = async || {
        let module = status(world).await?;
        anyhow::Ok(
            ["digest", "grants", "settings", "failure_policy", "enabled"]
                .map(|it| module[it].clone()),
        )
    };
    let first = chosen().await?;
    root.fails("module rollback directory", "has no previous version").await?;
    // A custom section makes it another component.
    fs::write(world.directory.join("next.wasm"), [::modules::DIRECTORY, b"\0\x02\x012"].concat())?;
    fs::write(world.directory.join("next.yaml"), "new: field")?;
    let flags = "--config=next.yaml --fuel=900000000 --on-failure=ignore --grant=/app/,/derived/";
    root.succeeds(&format!("module deploy next.wasm {flags}")).await?;
    let second = chosen().await?;
    let refused = root.fails("module rollback directory", "has run its migration").await?;
    ensure!(chosen().await? == second, "{refused:?}");
    let printed = root.trimmed("module rollback directory --yes").await?;
    let digest = first[0].as_str().context("no digest")?;
    has(
        printed.lines().last().unwrap_or_default(),
        &["Rolled back: directory", digest, "is active now"],
    )?;
    ensure!(chosen().await? == first, "the rollback gave {:?}", chosen().await?);
    root.fails("module rollback directory --yes", "rolled back already").await?;

    // Neither the version that was rolled back nor an earlier upload replaces it.
    let enable_again = ["module disable directory", "module activate directory"];
    for commands in [
        &enable_again[1..],
        &enable_again,
        &["module put next.wasm", enable_again[0], enable_again[1]],
    ] {
        for command in commands {
            root.succeeds(*command).await?;
        }
        ensure!(chosen().await? == first, "{commands:?} gave {:?}", chosen().await?);
    }
    for command in [enable_again[0], "module put next.wasm", enable_again[1]] {
        root.succeeds(command).await?;
    }
    ensure!(chosen().await?[0] == second[0], "a new upload was not activated");
    Ok(())
}

/// The state before the mistake is at the quota, and the journal must keep its record of the mistake.
pub async fn undo_under_standard_modules(world: &mut World) -> Result<()> {
    let World { app, root, directory, .. } = &*world;
    fs::write(directory.join("audit.yaml"), "publish: /journal/")?;
    fs::write(directory.join("quota.yaml"), "quotas: [{prefix: /app/limited/, max_keys: 2}]")?;
    root.succeeds("module install audit --grant=/app/limited/,/journal/ --config=audit.yaml")
        .await?;
    root.succeeds("module install quota --grant=/app/limited/ --config=quota.yaml").await?;
    for batch_keys in [1, 128] {
        for command in ["put /app/limited/a 1", "put /app/limited/b 1"] {
            app.succeeds(command).await?;
        }
        let (before, revision) = (world.values("/app/limited/").await?, world.revision().await?);
        for command in ["del /app/limited/a", "put /app/limited/c 1"] {
            app.succeeds(command).await?;
        }
        let records = world.values("/journal/").await?;
        let undo = format!("undo --yes --prefix=/ --to-rev={revision} --max-txn-ops={batch_keys}");
        // The second run finds only the journal changed.
        for _ in 0..2 {
            let printed = root.succeeds(&undo).await?;
            ensure!(world.values("/app/limited/").await? == before, "{printed}");
            ensure!(world.values("/journal/").await?.starts_with(&records), "{printed}");
        }
    }
    Ok(())
}

pub async fn rows(world: &mut World) -> Result<()> {
    let World { app, root, .. } = &*world;
    app.succeeds("module call directory remind soon").await?;
    let all = eventually("the activation hook has run", async || {
        let all = root.succeeds("module rows directory").await?;
        has(&all, &["7 B  schema  1\n"]).map(|()| all)
    });
    has(&all.await?, &["13 B  user/first  ann\n", "9 B  soon  (due in ", ")  later\n"])?;
    let mut sizes = Vec::new();
    let mut token = Some(String::new());
    while let Some(from) = token {
        let page =
            root.json(&format!("module rows directory --limit=1 --page={from} -w json")).await?;
        sizes.push([&page["rows"][0], &page["timers"][0]].map(|it| it["bytes"].as_u64()));
        token = page["next_page"].as_str().filter(|it| !it.is_empty()).map(str::to_owned);
    }
    ensure!(sizes == [[Some(7), None], [Some(13), None], [None, Some(9)]], "{sizes:?}");
    let selected = root.succeeds("module rows directory --prefix=s").await?;
    ensure!(selected.lines().count() == 2 && !selected.contains("user/"), "{selected}");
    root.fails("module rows directory --page=AA", "page token").await?;
    root.fails("module rows other", "there is no module").await?;
    if world.has_users() {
        app.fails("module rows directory", "permission denied").await?;
    }
    Ok(())
}

pub async fn missed_reaction(world: &mut World) -> Result<()> {
    let World { app, root, .. } = &*world;
    root.succeeds("module configure directory --fuel=20000000").await?;
    let lease = grant(app).await?;
    app.succeeds(&["put", "/app/users/worker", "spin", "--lease", &lease]).await?;
    // A request that fails has no changes that lack a reaction.
    app.fails("del /app/users/worker", "fuel").await?;
    has(&root.succeeds("module logs directory").await?, &["module failed", "fuel"])?;
    ensure!(status(world).await?["missed_reactions"].is_null(), "a rejection was recorded");
    app.succeeds(&["lease", "revoke", &lease]).await?;
    let revision = world.revision().await?;

    app.succeeds("put /app/users/next bob").await?;
    root.succeeds("module activate directory").await?;
    let module = status(world).await?;
    let missed = &module["missed_reactions"];
    ensure!(module["failures"] == 0 && missed["count"] == 1, "{module}");
    ensure!(missed["last_revision"] == revision, "{module} after {revision}");
    let text = format!("missed its reaction to revision {revision}");
    has(&root.succeeds("module list").await?, &[&text, "fuel"])?;
    root.doctor_says(&text).await?;

    let users = world.values("/app/users/").await?.len();
    root.succeeds(&format!("put /derived/count {users}")).await?;
    has(&root.succeeds("module acknowledge directory").await?, &[&text])?;
    ensure!(status(world).await?["missed_reactions"].is_null(), "it is still recorded");
    Ok(())
}
