//! Takes every standard module through what happens to a cluster, and checks the module's own promise
//! after each event. `checks` has the promises.
//!
//! A new standard module needs a check here.

mod checks;
mod world;

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::{Ctl, ROOT, text};
use tests::needs_instar;
use tests::wait::eventually;

use self::checks::Step;
use self::world::World;
use super::MODULES;
use crate::backups::fixture::log_in;

/// Those that take ten seconds each to compile.
const LARGE_MODULES: [&str; 2] = ["policy", "search"];
/// What the queue has to fill.
const FREE_BYTES: i64 = 2 << 20;
/// A custom section with an empty name. It gives a component another digest.
const OTHER_VERSION: [u8; 3] = [0, 1, 0];

fn all_modules() -> Vec<&'static str> {
    MODULES.iter().map(|((name, _), _)| *name).collect()
}

pub async fn small_modules_keep_their_promises(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let small = all_modules().into_iter().filter(|name| !LARGE_MODULES.contains(name));
    run(&ctx, 1, small.collect(), Ctl::instarctl()?).await
}

pub async fn all_modules_keep_their_promises_on_three_members(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    run(&ctx, 3, all_modules(), Ctl::instarctl()?).await
}

/// Begins with the modules that are built into `installer`.
pub async fn modules_keep_their_promises_after(
    ctx: &TestContext,
    installer: Ctl,
) -> Result<Verdict> {
    run(ctx, 1, all_modules(), installer).await
}

async fn run(
    ctx: &TestContext,
    members: usize,
    modules: Vec<&'static str>,
    installer: Ctl,
) -> Result<Verdict> {
    let plan = |name: &str| {
        ClusterSpec::new(ctx.subject, members, &ctx.directory.join(name)).flag("bcrypt-cost", 4)
    };
    let mut cluster = plan("original").start().await?;
    enable_auth(&mut cluster).await?;
    let mut world = World::new(&cluster, modules, &ctx.directory).await?;
    for module in &world.modules {
        world.install(&installer, module).await?;
    }
    world.step(Step::Begin).await?;
    world.round("the installation").await?;
    change_versions(&mut world).await?;

    world.step(Step::Reconfigure).await?;
    world.round("changes of the configuration").await?;
    change_settings(&mut world).await?;
    world.step(Step::OtherUser).await?;
    world.round("another user's requests").await?;

    let backup = ctx.directory.join("backup.db");
    world.ctl.save(&backup).await?;
    world.step(Step::AfterBackup).await?;
    cluster.kill_all();
    let mut cluster = plan("restored").prepare()?;
    Ctl::instarctl()?.restore(&cluster, &backup, &[]).await?;
    start(&mut cluster, &mut world).await?;
    world.step(Step::AfterRestore).await?;
    world.round("a restore").await?;

    let quota = world.root.status().await?.db_size_in_use + FREE_BYTES;
    cluster.kill_all();
    for member in &mut cluster.members {
        member.flags.push(format!("--quota-backend-bytes={quota}"));
    }
    start(&mut cluster, &mut world).await?;
    world.round("a restart").await?;

    fill_and_drain(&mut world).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// `alice` may use all keys, and `bob` a few.
async fn enable_auth(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client(0);
    for user in [ROOT.0, "alice", "bob"] {
        client.add_user(user, ROOT.1).await?;
    }
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    for permission in [
        "alice readwrite --prefix /",
        "bob readwrite --prefix /teams/",
        "bob readwrite --prefix /events/",
        "bob write --prefix /config/",
        "bob write --prefix /sessions/",
        "bob write /rpc/counter/add",
        "bob write /rpc/queue/push/bob",
    ] {
        ctl.flags("role grant-permission").succeeds(permission).await?;
    }
    ctl.succeeds("auth enable").await?;
    log_in(cluster).await
}

async fn start(cluster: &mut Cluster, world: &mut World) -> Result<()> {
    cluster.start_all().await?;
    log_in(cluster).await?;
    world.connect(cluster).await
}

/// An upgrade, a rollback, and the upgrade again. It ends with this tree's modules.
async fn change_versions(world: &mut World) -> Result<()> {
    let digests = async |world: &World| {
        let listed = world.ctl.json("module list -w json").await?;
        let digest = |it: &serde_json::Value| {
            [&it["name"], &it["digest"]].map(|it| it.as_str().unwrap_or_default().to_owned())
        };
        anyhow::Ok(Vec::from_iter(
            listed["modules"].as_array().context("modules")?.iter().map(digest),
        ))
    };
    let first = digests(world).await?;
    for module in &world.modules {
        world.install(&Ctl::instarctl()?, module).await?;
    }
    for [module, _] in digests(world).await?.iter().filter(|it| first.contains(it)) {
        let file = world.directory.join(format!("{module}.wasm"));
        world.ctl.succeeds(&["module", "get", module, "--output", &text(&file)]).await?;
        fs::write(&file, [&fs::read(&file)?[..], &OTHER_VERSION].concat())?;
        world.ctl.succeeds(&["module", "deploy", &text(&file)]).await?;
    }
    let second = digests(world).await?;
    ensure!(second.iter().all(|it| !first.contains(it)), "{first:?} {second:?}");
    world.round("an upgrade").await?;
    for (event, versions) in [("a rollback", first), ("a second upgrade", second)] {
        for [module, digest] in &versions {
            world.ctl.succeeds(&["module", "activate", module, "--digest", digest]).await?;
        }
        world.round(event).await?;
    }
    Ok(())
}

async fn change_settings(world: &mut World) -> Result<()> {
    for module in &world.modules {
        let budgets = "--fuel 3000000000 --query-fuel 5000000000 --memory 96MiB";
        world
            .ctl
            .succeeds(&format!("module configure {module} {budgets} --mount /moved/{module}/")[..])
            .await?;
        let put = world.alice.put(&format!("/rpc/{module}/any"), "{}").await;
        world::rejected(put, "was unmounted")?;
        world.ctl.succeeds(&["module", "disable", module]).await?;
        world
            .ctl
            .succeeds(&["module", "activate", module, "--mount", &format!("/rpc/{module}/")])
            .await?;
    }
    world.round("changes of the settings").await
}

async fn fill_and_drain(world: &mut World) -> Result<()> {
    let jobs = json!({"jobs": vec![json!({"body": "x".repeat(2_000)}); 100]});
    let mut pushed = Ok(json!(null));
    for _ in 0..FREE_BYTES / 100_000 {
        pushed = world.alice.call_json("queue", "push/backlog", jobs.clone()).await;
    }
    world::rejected(pushed, checks::NO_SPACE)?;
    eventually("doctor names the module", async || {
        world.ctl.doctor_says("of the data is in the module queue").await
    })
    .await?;
    world.step(Step::Full).await?;
    world.ctl.succeeds("alarm disarm").await?;
    world.round("a full store").await
}
