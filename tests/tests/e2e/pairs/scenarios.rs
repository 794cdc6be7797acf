//! The main cases of all features but modules. Each must hold under any other feature.

use anyhow::{Context, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::wait::eventually;

use super::world::{Feature, World, archive_url, grant, has, renew};
use crate::live_queries::random::{random_reads, random_write};
use crate::live_queries::script;
use crate::live_queries::watcher::Watcher;

pub async fn leases_and_locks(world: &mut World) -> Result<()> {
    let app = &world.app;
    let lease = grant(app).await?;
    for id in ["a", "b"] {
        app.succeeds(&format!("put /app/users/{id} bob --lease {lease}")).await?;
        renew(app, &lease).await?;
    }
    let described = app.succeeds(&["lease", "timetolive", "--keys", &lease]).await?;
    has(&described, &["/app/users/a", "/app/users/b"])?;
    ensure!(!world.has_users() || !described.contains("/derived/"), "{described}");
    has(&app.succeeds("lease list").await?, &[&lease])?;
    has(&app.succeeds("lock /app/lock echo held").await?, &["held"])?;
    app.succeeds(&["lease", "revoke", &lease]).await?;
    ensure!(world.values("/app/users/").await?.len() == 1, "the lease's keys are left");
    Ok(())
}

pub async fn undo_of_a_revision(world: &mut World) -> Result<()> {
    let World { app, root, .. } = &*world;
    let before = world.values("/app/").await?;
    // The application cannot see the derived keys, and the operator's undo covers them.
    for (ctl, scope) in [(app, " --prefix /app/"), (root, "")] {
        app.succeeds("del /app/users/first").await?;
        let undo = format!("undo --yes --rev {}{scope}", world.revision().await?);
        let printed = ctl.succeeds(&undo).await?;
        ensure!(world.values("/app/").await? == before, "{printed}");
        if world.has(Feature::Module) {
            has(&printed, &["The module directory", "private rows and timers are not restored"])?;
            let names_derived = printed.contains("/derived/");
            ensure!(names_derived == (scope.is_empty() || !world.has_users()), "{printed}");
        }
        world.check().await?;
    }
    // A key that is skipped must not get its old index entry back.
    app.succeeds("put /app/users/a bob").await?;
    app.succeeds("put /app/users/a carl").await?;
    let revision = world.revision().await?;
    app.succeeds("put /app/users/a dora").await?;
    let skipped = root.run(&format!("undo --yes --skip-conflicts --rev {revision}")).await?;
    has(&skipped.stdout, &["skip     /app/users/a", "Nothing to undo"])?;
    world.check().await
}

pub async fn undo_of_a_prefix(world: &mut World) -> Result<()> {
    let World { app, root, .. } = &*world;
    app.succeeds("put /app/users/b bob").await?;
    let (before, revision) = (world.values("/app/").await?, world.revision().await?);
    // With one key per transaction, derived keys would be written before or after their sources.
    let scopes = [
        (app, "--prefix=/app/"),
        (root, "--prefix=/"),
        (root, "--prefix=/derived/ --prefix=/app/"),
    ];
    for (ctl, scope) in scopes {
        app.succeeds("del --prefix /app/users/").await?;
        app.succeeds("put /app/users/c carl").await?;
        let printed = ctl
            .succeeds(&format!("undo --yes --max-txn-ops=1 --to-rev={revision} {scope}"))
            .await?;
        ensure!(world.values("/app/").await? == before, "{printed}");
        world.check().await.context(printed)?;
    }
    Ok(())
}

pub async fn undo_of_all_keys(world: &mut World) -> Result<()> {
    world.app.succeeds("put /app/users/a bob").await?;
    world.app.succeeds(&format!("undo --yes --rev {}", world.revision().await?)).await?;
    ensure!(world.values("/app/users/").await?.len() == 1, "the put was not undone");
    Ok(())
}

pub async fn live_queries(world: &mut World) -> Result<()> {
    const PREFIX: &str = "/app/live/";
    std::fs::write(world.directory.join("probe.wasm"), ::modules::PROBE)?;
    world
        .root
        .succeeds(&format!("module deploy probe.wasm --grant={PREFIX} --mount=/rpc/probe/"))
        .await?;
    let (client, seed) = (world.app_client().await?, rand::random());
    let mut random = StdRng::seed_from_u64(seed);
    let mut watchers = Vec::new();
    for _ in 0..8 {
        watchers.push(Watcher::open(&client, &script(&random_reads(&mut random, PREFIX))).await?);
    }
    for round in 0..10 {
        let revision = world.revision().await?;
        for _ in 0..5 {
            let (key, value) = random_write(&mut random, PREFIX);
            client.put(&key, &value).await?;
        }
        if round % 5 == 4 {
            world
                .app
                .succeeds(&format!("undo --yes --to-rev={revision} --prefix={PREFIX}"))
                .await?;
        }
        for watcher in &watchers {
            watcher.is_current(&client).await.with_context(|| format!("seed {seed}"))?;
        }
    }
    if world.has(Feature::Tenant) {
        world.root.succeeds("tenant set app --max-watchers 12").await?;
        let key = script(&serde_json::json!([{"op": "random", "length": 20_000}]));
        Watcher::open(&client, &key).await?.ends_with("tenant has too many live queries").await?;
    }
    Ok(())
}

pub async fn permissions(world: &mut World) -> Result<()> {
    let World { app, stranger, root, .. } = &*world;
    let session = world.session.as_deref().context("no session")?;
    stranger.succeeds("put /other/a 1").await?;
    for command in
        ["put /app/users/a eve", "get /app/users/first", "get /derived/count", "module list"]
    {
        stranger.fails(command, "permission denied").await?;
    }
    let denial = world.denial().context("no users")?;
    stranger.fails(&["lease", "revoke", session], denial).await?;
    stranger.fails(&["put", "/other/a", "2", "--lease", session], denial).await?;
    // As in etcd, a key that a client attaches counts against the lease's holder.
    root.succeeds(&["put", "/secret", "1", "--lease", session]).await?;
    app.fails(&["lease", "revoke", session], "permission denied").await?;
    app.fails(&["lease", "timetolive", "--keys", session], "permission denied").await?;
    root.succeeds("del /secret").await.map(drop)
}

pub async fn tenant_limits_and_deletion(world: &mut World) -> Result<()> {
    let session = world.session.take().context("no session")?;
    let World { app, stranger, root, .. } = &*world;
    eventually("the tenant is counted", async || {
        has(&root.succeeds("tenant list app").await?, &["active"])
    })
    .await?;
    root.succeeds("tenant set app --max-keys 2").await?;
    app.succeeds("put /app/users/a bob").await?;
    app.fails("put /app/users/b carl", "database space exceeded").await?;
    has(&app.succeeds("lease list").await?, &[&session])?;
    has(&stranger.succeeds("lease list").await?, &["found 0 leases"])?;
    has(&root.succeeds("tenant delete app --yes").await?, &["leases (1)"])?;
    ensure!(world.values("/app/").await?.is_empty(), "the tenant's keys are left");
    Ok(())
}

pub async fn machine_rollback(world: &mut World) -> Result<()> {
    world.activate_machine(machines::KV_1_0).await?;
    let lease = grant(&world.app).await?;
    world.app.succeeds(&["put", "/app/users/a", "bob", "--lease", &lease]).await?;
    let printed = world.root.trimmed("machine rollback").await?;
    let last = printed.lines().last().unwrap_or_default();
    ensure!(last.starts_with("Rolled back: kv ") && last.ends_with("is active now."), "{printed}");
    renew(&world.app, &lease).await
}

pub async fn undo_from_the_archive(world: &mut World) -> Result<()> {
    let url = archive_url(&world.directory);
    world.root.succeeds("archive base").await?;
    world.app.succeeds("put /app/users/a bob").await?;
    let before = world.values("/app/").await?;
    world.app.succeeds("del --prefix /app/users/").await?;
    let revision = world.revision().await?;
    world.app.succeeds("put /app/users/later carl").await?;
    world.app.succeeds("del /app/users/later").await?;
    world.root.succeeds(&format!("compact {}", world.revision().await?)).await?;
    let undo = format!("undo --yes --rev {revision} --from-archive {url}");
    eventually("the archive has the revision", async || world.root.succeeds(&undo).await).await?;
    ensure!(world.values("/app/").await? == before, "the keys were not restored");
    Ok(())
}

pub async fn backup_and_restore(world: &mut World) -> Result<()> {
    world.app.succeeds("put /app/users/a bob").await?;
    let before = world.values("/").await?;
    world.restore().await?;
    ensure!(world.values("/").await? == before, "the restored cluster has other keys");
    world.app.succeeds("del --prefix /app/users/").await?;
    world.root.succeeds("undo --yes --prefix=/ --from-backup backup.db").await?;
    ensure!(world.values("/").await? == before, "the backup did not restore the keys");
    Ok(())
}
