//! Runs the main cases of each feature under each other feature.
//!
//! A feature is a condition of a one-member cluster (`world`). A case has the feature that it is about, and
//! runs with one more. `scenarios` has the cases. To add a feature or a case, extend [`Feature::ALL`] or
//! [`SCENARIOS`]: every pair then runs.
//!
//! The features are authentication, a tenant, a module that reacts and uses leases, a state machine that is not the
//! built-in one, the archive, and a restore. After each pair, the application must still hold its lease, and the
//! module's index must match the keys. The table `REFUSED` lists the pairs that cannot work, with the error that each
//! must give.
//!
//! CI runs the module's cases with authentication and with tenants, and two pairs that the seed selects.
//! `pairs::all_work`, in the step `e2e-slow`, runs every pair.

mod modules;
mod scenarios;
mod world;

use std::pin::Pin;

use anyhow::{Context, Result, bail, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tests::case::{Case, TestContext, Verdict};
use tests::needs_instar;

use self::world::{Feature, World};
use crate::pairs;

pub const CASES: &[Case] = &tests::cases![
    pairs::modules_work_with_authentication,
    pairs::modules_work_with_tenants_and_undo,
    pairs::sampled_pairs_work,
    pairs::all_work_with_authentication: slow,
    pairs::all_work_in_a_tenant: slow,
    pairs::all_work_under_a_module: slow,
    pairs::all_work_under_an_own_machine: slow,
    pairs::all_work_with_the_archive: slow,
    pairs::all_work_after_a_restore: slow,
];

/// The pairs in CI's sample.
const SAMPLE: usize = 2;

/// The pairs that cannot work, and a part of the error with which each is refused.
const REFUSED: [(&str, Feature, &str); 2] = [
    ("undo_of_all_keys", Feature::Authentication, "use --prefix to limit"),
    ("undo_of_all_keys", Feature::Tenant, "use --prefix to limit"),
];

type Run = for<'a> fn(&'a mut World) -> Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

struct Scenario {
    name: &'static str,
    /// `None` for what every cluster has.
    feature: Option<Feature>,
    run: Run,
}

macro_rules! scenarios {
    ($($file:ident :: $name:ident: $feature:expr),* $(,)?) => {
        &[$(Scenario {
            name: stringify!($name),
            feature: $feature,
            run: |world| Box::pin($file::$name(world)),
        }),*]
    };
}

const SCENARIOS: &[Scenario] = scenarios![
    scenarios::leases_and_locks: None,
    scenarios::undo_of_a_revision: None,
    scenarios::undo_of_a_prefix: None,
    scenarios::undo_of_all_keys: None,
    scenarios::live_queries: None,
    modules::undo_under_standard_modules: None,
    scenarios::permissions: Some(Feature::Authentication),
    scenarios::tenant_limits_and_deletion: Some(Feature::Tenant),
    modules::leases_through_calls: Some(Feature::Module),
    modules::leases_through_reactions: Some(Feature::Module),
    modules::rollback: Some(Feature::Module),
    modules::rows: Some(Feature::Module),
    modules::missed_reaction: Some(Feature::Module),
    scenarios::machine_rollback: Some(Feature::OwnMachine),
    scenarios::undo_from_the_archive: Some(Feature::Archive),
    scenarios::backup_and_restore: Some(Feature::Restored),
];

/// Runs one pair on a new cluster.
async fn run_pair(ctx: &TestContext, scenario: &Scenario, under: Feature) -> Result<()> {
    let name = format!("{}-under-{under:?}", scenario.name);
    let features = Vec::from_iter(scenario.feature.into_iter().chain([under]));
    let run = async {
        let mut world = World::start(&ctx.directory.join(&name), &features).await?;
        let result = (scenario.run)(&mut world).await;
        let refusal =
            REFUSED.iter().find(|(case, feature, _)| (*case, *feature) == (scenario.name, under));
        match (result, refusal) {
            (result, None) => result?,
            (Ok(()), Some(_)) => bail!("it works now: remove it from REFUSED"),
            (Err(error), Some((.., text))) => ensure!(format!("{error:#}").contains(text), error),
        }
        world.check().await
    };
    run.await.context(name)
}

fn scenarios_under(feature: Feature) -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().filter(move |it| it.feature != Some(feature))
}

/// Reports all pairs that fail, not only the first.
async fn run_all(ctx: TestContext, under: Feature) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut failures = Vec::new();
    for scenario in scenarios_under(under) {
        failures.extend(run_pair(&ctx, scenario, under).await.err().map(|it| format!("{it:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(Verdict::Passed)
}

async fn sampled_pairs_work(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let pairs_of = |under| scenarios_under(under).map(move |scenario| (scenario, under));
    let all = Vec::from_iter(Feature::ALL.into_iter().flat_map(pairs_of));
    let mut random = StdRng::seed_from_u64(ctx.seed);
    for _ in 0..SAMPLE {
        let (scenario, under) = all.choose(&mut random).context("there are no pairs")?;
        ctx.note(format!("seed {}: {} under {under:?}", ctx.seed, scenario.name));
        run_pair(&ctx, scenario, *under).await?;
    }
    Ok(Verdict::Passed)
}

/// The module's own cases always run in CI, on one cluster.
async fn modules_work_with_authentication(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let world =
        &mut World::start(&ctx.directory, &[Feature::Module, Feature::Authentication]).await?;
    modules::rows(world).await?;
    modules::leases_through_calls(world).await?;
    modules::leases_through_reactions(world).await?;
    modules::rollback(world).await?;
    modules::missed_reaction(world).await?;
    world.check().await.map(|()| Verdict::Passed)
}

async fn modules_work_with_tenants_and_undo(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let world = &mut World::start(&ctx.directory, &[Feature::Module, Feature::Tenant]).await?;
    modules::leases_through_calls(world).await?;
    modules::leases_through_reactions(world).await?;
    scenarios::undo_of_a_revision(world).await?;
    scenarios::undo_of_a_prefix(world).await?;
    scenarios::live_queries(world).await?;
    modules::undo_under_standard_modules(world).await?;
    world.check().await.map(|()| Verdict::Passed)
}

async fn all_work_with_authentication(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::Authentication).await
}

async fn all_work_in_a_tenant(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::Tenant).await
}

async fn all_work_under_a_module(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::Module).await
}

async fn all_work_under_an_own_machine(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::OwnMachine).await
}

async fn all_work_with_the_archive(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::Archive).await
}

async fn all_work_after_a_restore(ctx: TestContext) -> Result<Verdict> {
    run_all(ctx, Feature::Restored).await
}
