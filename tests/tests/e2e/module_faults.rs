//! Tests of version 2 modules on three members that are killed, paused and restarted under load.
//!
//! A request that fails during a fault may or may not have been applied, and the checks allow for
//! both. Every case ends by comparing the members' state digests.

mod audit;
mod hostile;
mod queue;
mod timers;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tests::case::{Case, TestContext, Verdict};
use tests::client::{Client, within};
use tests::cluster::{Cluster, ClusterSpec, Fault};
use tests::ctl::{Ctl, text};
use tests::wait::eventually;
use tonic::Status;

use self::audit::audit_has_one_record_per_change;
use self::hostile::{hostile_module_harms_only_its_own_request, missing_gauges_are_explained};
use self::queue::queue_completes_each_job_once;
use self::timers::{restore_repeats_timers_fired_since_the_backup, timers_fire_once_and_not_early};
use crate::module_faults;
use crate::upgrades::version::{make_leader, must_end_equal};

pub const CASES: &[Case] = &tests::cases![
    module_faults::timers_fire_once_and_not_early: slow,
    module_faults::restore_repeats_timers_fired_since_the_backup: long,
    module_faults::queue_completes_each_job_once: slow,
    module_faults::audit_has_one_record_per_change: slow,
    module_faults::hostile_module_harms_only_its_own_request,
    module_faults::missing_gauges_are_explained: slow,
];

/// Longer than the server's own request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Successful requests between two faults.
const SUCCESSES_BETWEEN: u64 = 30;
/// The pause after a request. It bounds the amount of data on a fast host.
const PAUSE: Duration = Duration::from_millis(10);

/// Starts three members, and runs `instarctl module` with these arguments. Snapshots are frequent,
/// so that a restart does not replay the whole log.
async fn cluster_after(ctx: &TestContext, arguments: &[&str]) -> Result<Cluster> {
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 100);
    let cluster = spec.start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let arguments = [&["module"], arguments].concat();
    // A busy host can cause an election at any time.
    eventually("the module is active", async || ctl.succeeds(&arguments).await).await?;
    Ok(cluster)
}

async fn cluster_with(ctx: &TestContext, component: &[u8], flags: &[&str]) -> Result<Cluster> {
    let file = ctx.directory.join("module.wasm");
    std::fs::write(&file, component)?;
    cluster_after(ctx, &[&["deploy", &text(&file)], flags].concat()).await
}

/// A client of one module on one member. It reconnects after a restart.
#[derive(Clone)]
struct Module {
    name: &'static str,
    client: Client,
}

impl Module {
    fn on_each_member(name: &'static str, cluster: &Cluster) -> [Self; 3] {
        [0, 1, 2].map(|at| Self { name, client: cluster.client(at) })
    }

    /// Returns the result, or null if that is not JSON.
    async fn call(&self, procedure: &str, argument: Value) -> Result<Value, Status> {
        within(REQUEST_TIMEOUT, self.client.call_json(self.name, procedure, argument)).await
    }

    /// Returns all pages.
    async fn query(&self, procedure: &str, argument: Value) -> Result<Vec<Value>, Status> {
        self.client.query_json(self.name, procedure, argument, REQUEST_TIMEOUT).await
    }
}

/// What the clients of a case share with the code that injects faults.
#[derive(Default)]
struct Load {
    successes: Cell<u64>,
    errors: Cell<u64>,
    last_error: RefCell<String>,
    is_stopped: Cell<bool>,
}

impl Load {
    /// Runs one client per member until the load is stopped. `step` receives the member's index and
    /// a number that no other step receives.
    async fn run(&self, step: impl AsyncFn(usize, u64) -> Result<()>) -> Result<()> {
        let client = async |at: usize| {
            for number in (at as u64..).step_by(3).take_while(|_| !self.is_stopped.get()) {
                step(at, number).await?;
                tokio::time::sleep(PAUSE).await;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(client(0), client(1), client(2)).map(drop)
    }

    /// Counts a response, and passes it on.
    fn count<T>(&self, response: Result<T, Status>) -> Result<T, Status> {
        match &response {
            Ok(_) => self.successes.set(self.successes.get() + 1),
            Err(status) => {
                self.errors.set(self.errors.get() + 1);
                self.last_error.replace(status.to_string());
            }
        }
        response
    }

    async fn wait_progress(&self) -> Result<()> {
        let wanted = self.successes.get() + SUCCESSES_BETWEEN;
        eventually("the clients make progress", async || {
            ensure!(self.successes.get() >= wanted, "last error: {}", self.last_error.borrow());
            Ok(())
        })
        .await
    }

    /// Injects each kind of fault `ctx.scale` times, and then stops the load.
    async fn inject_faults(&self, ctx: &TestContext, cluster: &mut Cluster) -> Result<()> {
        let mut random = StdRng::seed_from_u64(ctx.seed);
        for _ in 0..ctx.scale {
            // The other two members must make progress without this one.
            for (fault, after_leader) in [(Fault::Kill, 0), (Fault::Kill, 1), (Fault::Pause, 0)] {
                self.wait_progress().await?;
                let victim = (cluster.leader().await? + after_leader) % 3;
                cluster.inject_fault(victim, fault)?;
                self.wait_progress().await?;
                cluster.recover(victim, fault).await?;
            }
            self.wait_progress().await?;
            let next = (cluster.leader().await? + random.random_range(1..3)) % 3;
            eventually("leadership is transferred", async || make_leader(cluster, next).await)
                .await?;

            self.wait_progress().await?;
            cluster.kill_all();
            tokio::time::sleep(Duration::from_millis(random.random_range(0..500))).await;
            cluster.start_all().await?;
        }
        self.wait_progress().await?;
        self.is_stopped.set(true);
        let (successes, errors) = (self.successes.get(), self.errors.get());
        ctx.note(format!("seed {}, {successes} requests succeeded, {errors} failed", ctx.seed));
        Ok(())
    }
}

/// Checks that the case's module has never failed, and that the members' digests are equal.
async fn finish(cluster: &mut Cluster) -> Result<Verdict> {
    let client = cluster.client(0);
    let listed = cluster.members[0].retry_until_ok(async || client.modules().await).await?;
    let module = listed.modules.first().context("there is no module")?;
    ensure!(module.enabled && module.last_failure.is_empty(), "{module:?}");
    must_end_equal(cluster).await?;
    Ok(Verdict::Passed)
}
