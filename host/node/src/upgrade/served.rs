//! Brings the cluster into an environment that this binary serves in.
//!
//! A new cluster starts in the newest one. A cluster in the environment of an earlier release moves to
//! that of the previous release as soon as all voters have it. The previous release understands that
//! entry, so no hold applies to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_apply::handles::Handle;
use instar_apply::host_table;
use instar_apply::machine::environment;
use instar_config::{Environment, PRODUCT_VERSION, logging};
use instar_env::{simulator, tick};
use instar_raft::RaftOptions;
use instar_raft::builder::Shared;
use instar_raft::status::MemberStatus;
use instar_raft::types::Member;
use instar_runtime::{BUILT_IN, Outcome};
use instar_storage::{LogState, StorageError, Views};
use parking_lot::Mutex;
use proto::instar::log::host_command::Kind;
use proto::instar::log::{Slots, UpgradeProgress};
use proto::instar::v1::UpgradeWait;
use proto::instar::v1::upgrade_wait::Reason;
use tokio::sync::Notify;

use super::error::UpgradeError;
use super::plan::wait_for;
use super::steps::propose;
use super::survey::Surveyor;

/// How often the state is checked while clients wait for this member's start.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);
/// The interval once they no longer wait.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// For how long they wait once there is a leader. Members that start together publish their new
/// environments within this time.
const START_PATIENCE: Duration = Duration::from_secs(3);

/// What this member's files say about the beginning of its cluster.
#[derive(Clone, Copy)]
pub struct Origin {
    /// Whether it is an initial member of a new or restored cluster, and has never run.
    pub(super) is_first_start: bool,
    /// Whether the cluster has begun with this binary's state machine.
    has_own_machine: bool,
}

impl Origin {
    /// Call it before Raft writes to the log. `first_machine` is the component that the cluster's log
    /// starts with.
    pub(crate) fn of(
        options: &RaftOptions,
        shared: &Shared<Outcome>,
        log: &LogState,
        first_machine: &[u8],
    ) -> Self {
        let membership = shared.status.members.applied();
        // A restored member has a record already. One that joins has neither a record nor initial
        // members.
        let is_initial = match membership.stored.get_node(&options.own.member_id) {
            Some(own) => !is_published(own),
            None => !options.initial_members.is_empty(),
        };
        let is_first_start = is_initial && log.last_index.unwrap_or(0) == 0;
        Self { is_first_start, has_own_machine: first_machine == BUILT_IN }
    }
}

/// The state machines and the enabled modules, all of which must run under the new rules.
type Code = Vec<Bytes>;

pub struct Served {
    views: Views,
    status: Arc<MemberStatus>,
    surveyor: Arc<Surveyor>,
    /// Why the last switch was rejected, and with which code. Another attempt needs other code.
    rejection: Mutex<Option<(Code, String)>>,
    tried: Notify,
}

impl Served {
    pub fn new(views: Views, status: Arc<MemberStatus>, surveyor: Arc<Surveyor>) -> Self {
        Self { views, status, surveyor, rejection: Mutex::default(), tried: Notify::new() }
    }

    /// Waits until the cluster has its environment, or until something keeps it from getting one.
    pub async fn wait_tried(&self) {
        self.tried.notified().await;
    }

    /// What keeps the cluster in the environment of an earlier release. `None` once it has left that.
    pub fn obstacle(&self) -> Result<Option<UpgradeWait>, StorageError> {
        if environment::of(&host_table::slots(&*self.views.latest())?) >= Environment::PREVIOUS {
            return Ok(None);
        }
        let next = || wait_for(Reason::Step, format!("the switch to {}", Environment::PREVIOUS));
        Ok(Some(self.known_obstacle()?.unwrap_or_else(next)))
    }

    fn known_obstacle(&self) -> Result<Option<UpgradeWait>, StorageError> {
        let lacking = self.lacking_voters(Environment::PREVIOUS).join(" and ");
        if !lacking.is_empty() {
            let detail = format!("member {lacking}: start it with this release, or remove it");
            return Ok(Some(wait_for(Reason::Members, detail)));
        }
        let code = self.code()?;
        let rejection = self.rejection.lock().clone().filter(|(rejected, _)| *rejected == code);
        Ok(rejection.map(|(_, reason)| {
            let detail = format!(
                "a component that fails under the current rules ({reason}): if it is a module, run \
                 `instarctl module disable`, which keeps its data"
            );
            wait_for(Reason::Component, detail)
        }))
    }

    /// The voters that have not published an environment.
    fn lacking_voters(&self, environment: Environment) -> Vec<String> {
        let membership = self.status.members.applied();
        let label = |id: u64| {
            let record = membership.stored.get_node(&id)?.attributes();
            let has_it = record.environments.iter().any(|name| name == environment.name());
            (!has_it).then(|| format!("{} ({id:x})", record.name))
        };
        membership.stored.voter_ids().filter_map(label).collect()
    }

    fn code(&self) -> Result<Code, StorageError> {
        let view = self.views.latest();
        let Slots { active, previous, .. } = host_table::slots(&*view)?;
        let modules = instar_apply::module_slots(&*view)?.into_iter().filter(|slot| slot.enabled);
        Ok(modules.map(|slot| slot.digest).chain([active, previous]).collect())
    }

    /// Runs until the cluster has an environment that this binary serves in.
    pub async fn enter(&self, handle: &Handle, origin: Origin) {
        let mut had_no_leader = Instant::now();
        loop {
            let applied_index = self.status.indices.applied();
            match self.try_to_enter(handle, origin).await {
                Ok(true) => return self.tried.notify_one(),
                Ok(false) => {}
                Err(error) => {
                    logging::debug!(%error, "the execution environment is not settled yet");
                    tick::sleep(IDLE_INTERVAL).await;
                }
            }
            if self.status.leader.id().is_none() {
                had_no_leader = Instant::now();
            }
            if had_no_leader.elapsed() >= START_PATIENCE && !self.is_new() {
                self.tried.notify_one();
                tick::sleep(IDLE_INTERVAL).await;
            } else {
                // The timeout covers a change of leadership, which need not coincide with an entry.
                let next_entry = self.status.indices.wait_applied(applied_index + 1);
                drop(tokio::time::timeout(STARTING_INTERVAL, next_entry).await);
            }
        }
    }

    /// Whether the cluster is about to get its first environment. No client request may come before that.
    fn is_new(&self) -> bool {
        host_table::slots(&*self.views.latest()).is_ok_and(|it| it.environment.is_empty())
            && self.known_obstacle().is_ok_and(|it| it.is_none())
    }

    /// Returns whether the cluster had such an environment already.
    async fn try_to_enter(&self, handle: &Handle, origin: Origin) -> Result<bool, UpgradeError> {
        let slots = host_table::slots(&*self.views.latest())?;
        if environment::of(&slots) >= Environment::PREVIOUS {
            return Ok(true);
        }
        // Each member writes the first membership itself, and another release writes a different
        // one. A published record shows that the membership came from a leader, so that all members
        // check a `Settle` against the same one.
        let membership = self.status.members.applied();
        let is_shared =
            membership.stored.get_node(&self.surveyor.own_id()).is_some_and(is_published);
        // The leader may run the previous release, which leaves no environment by itself.
        let is_own_turn = self.status.leader.leads() || !slots.environment.is_empty();
        if !is_shared || !is_own_turn || self.known_obstacle()?.is_some() {
            return Ok(false);
        }
        // This member may still be replaying old entries.
        handle.read_index().await?;
        if host_table::slots(&*self.views.latest())? != slots {
            return Ok(false);
        }
        let mut settle = environment::command(&slots, Environment::PREVIOUS);
        if slots.environment.is_empty() && self.starts_in_newest(origin).await {
            let release = PRODUCT_VERSION.to_owned();
            settle = environment::command(&slots, Environment::NEWEST);
            settle.upgrade =
                Some(UpgradeProgress { release, is_complete: true, ..Default::default() });
        }
        let code = self.code()?;
        match propose(handle, Kind::Settle(settle)).await {
            // A change of the membership may have come first.
            Err(UpgradeError::Rejected(rejection))
                if self.status.members.applied().stored == membership.stored =>
            {
                *self.rejection.lock() = Some((code, rejection.message));
            }
            proposed => proposed?,
        }
        Ok(false)
    }

    async fn starts_in_newest(&self, origin: Origin) -> bool {
        // A simulation has no previous release, and still needs an upgrade.
        let stays_behind = simulator::limit("PREVIOUS_ENVIRONMENT", 0_u8) != 0;
        // All members may restart before the first environment is committed.
        (origin.is_first_start || origin.has_own_machine)
            && !stays_behind
            && self.lacking_voters(Environment::NEWEST).is_empty()
            && !self.surveyor.survey().await.is_mixed()
    }
}

fn is_published(member: &Member) -> bool {
    !member.attributes().data_incarnation.is_empty()
}
