//! Completes an upgrade once all members run this release.
//!
//! ```text
//! served   leaves an environment that only replay needs, as soon as all voters can
//! plan     the next step, from the state: finalise, replace the state machine, replace each module
//! pace     whether that step may run now, from what the members report (survey)
//! steps    carries it out, on the leader
//! ```
//!
//! Invariants:
//! - The next step follows from the replicated state, so a new leader continues where the last one stopped.
//!   When that step is due depends on what the members report: their flags, their uptime, and a restore.
//! - Until the first step, this member writes and sends nothing that the previous release cannot read.
//! - Only a component whose digest is that of a release's build is replaced (`outdated`), and at most once.
//! - Nothing here affects the result of an entry.

mod error;
mod outdated;
mod pace;
mod plan;
mod served;
mod steps;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_apply::handles::Handle;
use instar_apply::host_table;
use instar_apply::machine::environment;
use instar_apply::machine::upgrade::is_upgrade_on_probation;
use instar_config::{Environment, logging};
use instar_env::thread::spawn_blocking;
use instar_env::tick;
use instar_metrics::metrics;
use instar_raft::builder::Shared;
use instar_raft::status::MemberStatus;
use instar_runtime::{ComponentRegistry, Outcome};
use instar_storage::Views;
use parking_lot::Mutex;
use proto::instar::log::upgrade_progress::Pace;
use proto::instar::peer::DescribeResponse;
use proto::instar::v1::upgrade_wait::Reason;
use proto::instar::v1::{UpgradeStatus, UpgradeWait, Uploads};
use proto::upload_disagreement;

pub use self::error::UpgradeError;
use self::pace::{Conditions, Pacer};
use self::plan::{Plan, Planner, wait_for};
pub use self::served::Origin;
use self::served::Served;
pub use self::survey::Settings;
use self::survey::{Survey, Surveyor};
use crate::kv_requests;

/// The pause between two surveys during an upgrade, and the first one otherwise.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause, once only the members' upload settings and releases are compared.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// A member passes its readiness check shortly before it has published its version.
const FINALISE_PATIENCE: Duration = Duration::from_secs(2);

/// This member's part in upgrades.
pub struct Upgrade {
    views: Views,
    machines: Arc<ComponentRegistry>,
    status: Arc<MemberStatus>,
    surveyor: Arc<Surveyor>,
    served: Served,
    planner: Planner,
    pacer: Mutex<Pacer>,
}

impl Upgrade {
    /// Starts the tasks. Call it on the Raft runtime.
    pub(crate) fn start(
        shared: &Shared<Outcome>,
        views: &Views,
        machines: &Arc<ComponentRegistry>,
        origin: Origin,
        settings: Settings,
    ) -> Arc<Self> {
        let planner = Planner::new(machines.clone(), shared.status.budget.clone());
        // A new cluster has no environment yet.
        let has_environment =
            host_table::slots(&*views.latest()).is_ok_and(|it| !it.environment.is_empty());
        let is_restored = origin.is_first_start && has_environment;
        let surveyor = Surveyor::new(shared.peers.clone(), settings, is_restored);
        let upgrade = Arc::new(Self {
            views: views.clone(),
            machines: machines.clone(),
            status: shared.status.clone(),
            served: Served::new(views.clone(), shared.status.clone(), surveyor.clone()),
            surveyor,
            planner,
            pacer: Mutex::default(),
        });
        let (task, handle) = (upgrade.clone(), shared.handles.own());
        tokio::spawn(async move {
            tokio::join!(task.served.enter(&handle, origin), task.run(&handle));
        });
        upgrade
    }

    /// This member's upload setting.
    pub fn uploads(&self) -> Uploads {
        self.surveyor.settings().uploads
    }

    pub(crate) fn describe(&self) -> DescribeResponse {
        self.surveyor.describe()
    }

    /// Waits until the cluster is in an environment that this member serves in, or cannot get there for
    /// now. This is the last step of a member's start.
    pub(crate) async fn finish_start(&self) {
        self.served.wait_tried().await;
        self.surveyor.set_ready();
    }

    /// Fails while the cluster is in the environment of a release before the previous one.
    pub fn check_environment(&self) -> Result<(), UpgradeError> {
        self.served.obstacle()?.map_or(Ok(()), |wait| Err(UpgradeError::Earlier(wait.detail)))
    }

    /// Asks all members whether they accept uploads, and says which do if they differ.
    pub async fn upload_disagreement(&self) -> Option<String> {
        upload_disagreement(&self.surveyor.survey().await.members)
    }

    pub async fn status(self: &Arc<Self>) -> Result<UpgradeStatus, UpgradeError> {
        let survey = self.surveyor.survey().await;
        let (plan, wait) = self.assess(&survey).await?;
        let environment = environment::of(&plan.slots);
        let step = plan.step.map(|step| wait_for(Reason::Step, step.to_string()));
        Ok(UpgradeStatus {
            environment: environment.to_string(),
            newest: Environment::NEWEST.to_string(),
            finalised: environment == Environment::NEWEST,
            has_machine_on_probation: is_upgrade_on_probation(&plan.slots),
            architecture: plan.slots.architecture,
            members: survey.members,
            wait: wait.or(step),
            outdated: plan.left,
        })
    }

    /// Moves the cluster to the newest environment, unless a member cannot follow, and has the leader
    /// take the other steps without a delay or a hold.
    pub async fn finalise(&self, handle: &Handle) -> Result<(), UpgradeError> {
        let started = Instant::now();
        loop {
            let slots = host_table::slots(&*self.views.latest())?;
            if plan::is_complete(&slots) {
                return Ok(());
            }
            if environment::of(&slots) < Environment::NEWEST
                && let Some(obstacles) = self.surveyor.survey().await.obstacles()
            {
                if started.elapsed() >= FINALISE_PATIENCE {
                    return Err(UpgradeError::Members(obstacles));
                }
                tick::sleep(FINALISE_PATIENCE / 10).await;
                continue;
            }
            let begun = steps::begin(handle, &slots, Pace::Requested).await;
            // Another command may have changed the environment first.
            if begun.is_ok()
                || host_table::slots(&*self.views.latest())?.environment == slots.environment
            {
                return begun;
            }
        }
    }

    /// The plan, and what keeps its step from running now.
    async fn assess(
        self: &Arc<Self>,
        survey: &Survey,
    ) -> Result<(Plan, Option<UpgradeWait>), UpgradeError> {
        let this = self.clone();
        // Recognising a module reads all of it.
        let read = spawn_blocking(move || {
            let view = this.views.latest();
            let voters = Vec::from_iter(this.status.members.applied().stored.voter_ids());
            let plan = this.planner.plan(&view, &voters, this.status.room.bytes())?;
            let alarms = this.machines.reader().query(&view, &kv_requests::list_alarms());
            Ok::<_, UpgradeError>((plan, alarms.map(|it| kv_requests::alarms(&it.body).len())))
        });
        let (plan, alarms) = read.await.map_err(|_| UpgradeError::Stopping)??;
        let wait = self.pacer.lock().wait(&plan, Conditions { survey, alarms });
        Ok((plan, self.served.obstacle()?.or(wait)))
    }

    /// Surveys the members for as long as this one runs, and takes each step that is due while it leads.
    async fn run(self: &Arc<Self>, handle: &Handle) {
        let mut pause = INTERVAL;
        let (mut disagreement, mut waited_for) = (None, None);
        loop {
            let survey = self.surveyor.survey().await;
            report_uploads(&survey, &mut disagreement);
            let is_complete =
                host_table::slots(&*self.views.latest()).is_ok_and(|it| plan::is_complete(&it));
            if is_complete {
                report_wait(None, &mut waited_for);
                pause =
                    if survey.has_old_release() { INTERVAL } else { IDLE_INTERVAL.min(pause * 2) };
            } else {
                match self.advance(&survey, handle, &mut waited_for).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(UpgradeError::Propose(error)) => {
                        logging::debug!(%error, "proposing a step of the upgrade failed; retrying");
                    }
                    Err(error) => tracing::warn!(%error, "a step of the upgrade failed; retrying"),
                }
            }
            tick::sleep(pause).await;
        }
    }

    /// Returns whether this member has taken a step.
    async fn advance(
        self: &Arc<Self>,
        survey: &Survey,
        handle: &Handle,
        waited_for: &mut Option<Reason>,
    ) -> Result<bool, UpgradeError> {
        // Its state may be far behind.
        if !self.surveyor.is_ready() {
            return Ok(false);
        }
        let (plan, wait) = self.assess(survey).await?;
        let Some(step) = &plan.step else { return Ok(false) };
        let is_due = wait.is_none();
        report_wait(
            Some(wait.unwrap_or_else(|| wait_for(Reason::Step, step.to_string()))),
            waited_for,
        );
        if !is_due || !self.status.leader.leads() {
            return Ok(false);
        }
        // A new leader may not have applied the last step of the previous one.
        handle.read_index().await?;
        if host_table::slots(&*self.views.latest())? != plan.slots {
            return Ok(true);
        }
        let pace = pace::pace(&plan.slots, survey);
        let context = steps::Context {
            views: &self.views,
            machines: &self.machines,
            handle,
            planner: &self.planner,
        };
        context.take(step, &plan, pace).await?;
        Ok(true)
    }
}

/// Says in the log and the metrics what the upgrade waits for. `reported` is the last reason.
fn report_wait(wait: Option<UpgradeWait>, reported: &mut Option<Reason>) {
    let reason = wait.as_ref().map(UpgradeWait::reason);
    metrics().upgrade.set_waiting(reason);
    if let Some(wait) = wait
        && std::mem::replace(reported, reason) != reason
    {
        tracing::info!("the upgrade waits for {}", wait.detail);
    }
}

/// Says in the log and the metrics whether members disagree about uploads.
fn report_uploads(survey: &Survey, reported: &mut Option<String>) {
    let disagreement = upload_disagreement(&survey.members);
    metrics().modules.upload_disagreement.set(disagreement.is_some().into());
    if disagreement != *reported
        && let Some(disagreement) = &disagreement
    {
        tracing::warn!("{disagreement}; give all members the same --machine-upgrades");
    }
    *reported = disagreement;
}
