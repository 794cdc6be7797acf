//! Binary upgrades: finds out what the members' binaries support, and gives the cluster its first
//! execution environment.
//!
//! - A new cluster starts in the newest environment. An existing cluster keeps its own until the
//!   operator finalises.
//! - Members are queried directly. Their membership records may be stale, because a binary may have
//!   been rolled back.
//! - Nothing here affects the result of an entry.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use instar_apply::handles::Handle;
use instar_apply::host_table;
use instar_apply::machine::environment;
use instar_config::{ARCHITECTURE, Environment, PRODUCT_VERSION, logging};
use instar_env::{simulator, tick};
use instar_metrics::metrics;
use instar_raft::RaftOptions;
use instar_raft::builder::Shared;
use instar_raft::transport::client::Peers;
use instar_raft::types::{Member, MemberAttributes};
use instar_runtime::{BUILT_IN, BUILT_IN_VERSION, Outcome};
use instar_storage::{LogState, Views};
use proto::instar::log::Slots;
use proto::instar::log::host_command::Kind;
use proto::instar::peer::DescribeResponse;
use proto::instar::v1::{ServingState, UpgradeMember, Uploads};
use proto::upload_disagreement;
use tokio::sync::Notify;

use super::start_flags::StartFlags;
use crate::limits;

/// How often the state is checked while this member waits for the cluster's first environment.
const STARTING_INTERVAL: Duration = Duration::from_millis(50);
/// The interval once it no longer waits, as when a voter of an older cluster has never started.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The first and the longest interval between comparisons of the members' upload settings.
const COMPARE_FIRST: Duration = Duration::from_secs(1);
const COMPARE_LONGEST: Duration = Duration::from_secs(30);
/// For how long a call from another history is reported. A running cluster calls more often.
const FOREIGN_CALL_AGE: Duration = Duration::from_secs(10);

/// What this process tells its peers about itself.
#[derive(Default)]
pub struct About {
    /// The git commit of the binary.
    pub commit: &'static str,
    pub start_flags: StartFlags,
}

/// This member's upgrade state.
pub struct Upgrade {
    peers: Arc<Peers>,
    /// The Raft runtime, which owns the peer connections.
    runtime: tokio::runtime::Handle,
    uploads: OnceLock<Uploads>,
    about: About,
    /// Notified once clients need not wait for the cluster's first environment.
    started: Notify,
    /// True until `Node::ready` returns.
    is_starting: AtomicBool,
}

impl Upgrade {
    /// Starts the tasks. Call it on the Raft runtime.
    pub(crate) fn start(
        shared: &Shared<Outcome>,
        views: &Views,
        is_new: bool,
        about: About,
    ) -> Arc<Self> {
        let upgrade = Arc::new(Self {
            peers: shared.peers.clone(),
            runtime: tokio::runtime::Handle::current(),
            uploads: OnceLock::new(),
            about,
            started: Notify::new(),
            is_starting: true.into(),
        });
        tokio::spawn(upgrade.clone().settle(views.clone(), shared.handles.own(), is_new));
        tokio::spawn(upgrade.clone().compare_uploads());
        upgrade
    }

    /// Records this member's upload setting for its peers. Only the first call has an effect.
    pub fn set_uploads(&self, uploads: Uploads) {
        self.uploads.get_or_init(|| uploads);
    }

    pub fn uploads(&self) -> Uploads {
        self.uploads.get().copied().unwrap_or(Uploads::Unknown)
    }

    pub(crate) fn describe(&self) -> DescribeResponse {
        let call = self.peers.status().foreign_call.load_full();
        let call = call.filter(|call| call.0.elapsed() < FOREIGN_CALL_AGE);
        DescribeResponse {
            environments: Environment::supported_names(),
            architecture: ARCHITECTURE.to_owned(),
            uploads: self.uploads().into(),
            built_in_machine: BUILT_IN_VERSION.to_owned(),
            version: PRODUCT_VERSION.to_owned(),
            commit: self.about.commit.to_owned(),
            foreign_call: call.map(|call| call.1.clone()).unwrap_or_default(),
            serving: self.peers.status().service.state().into(),
            is_starting: self.is_starting.load(Relaxed),
            start_flags: Some(
                self.about.start_flags.describe(&self.peers.status().members.applied().records()),
            ),
        }
    }

    /// Waits until a new cluster has its environment, so that no client request is applied in an
    /// older one. This is the last step of a member's start.
    pub(crate) async fn finish_start(&self) {
        self.started.notified().await;
        self.is_starting.store(false, Relaxed);
    }

    /// Asks all members, including learners, what their binaries support.
    pub async fn survey(self: &Arc<Self>) -> Vec<UpgradeMember> {
        let membership = self.peers.status().members.applied();
        let spawn_query = |(&id, member): (&u64, &Member)| {
            let upgrade = self.clone();
            let record = member.clone();
            let task = self.runtime.spawn(async move { upgrade.query_member(id).await });
            async move { surveyed(id, record.attributes(), task.await.unwrap_or(Reply::None)) }
        };
        let queries: Vec<_> = membership.stored.nodes().map(spawn_query).collect();
        join_all(queries).await
    }

    async fn query_member(&self, id: u64) -> Reply {
        if id == self.peers.own_id() {
            return Reply::Described(self.describe().into());
        }
        let limit = self.peers.timeout_for(id, limits::PEER_PROBE_TIMEOUT);
        match tokio::time::timeout(limit, self.peers.describe(id)).await {
            Ok(Ok(Some(description))) => Reply::Described(description.into()),
            Ok(Ok(None)) => Reply::OlderBinary,
            Ok(Err(_)) | Err(_) => Reply::None,
        }
    }

    /// While the state has no environment, proposes one whenever this member is the leader.
    async fn settle(self: Arc<Self>, views: Views, handle: Arc<Handle>, is_new: bool) {
        let status = self.peers.status();
        loop {
            let applied_index = status.indices.applied();
            let slots = match host_table::slots(&*views.latest()) {
                Ok(slots) if environment::is_settled(&slots) => return self.started.notify_one(),
                Ok(slots) => slots,
                Err(error) => {
                    logging::debug!(%error, "the execution environment cannot be read yet");
                    tick::sleep(IDLE_INTERVAL).await;
                    continue;
                }
            };
            let membership = status.members.applied();
            // Each member writes the first membership itself, and an older binary writes a
            // different one. A published record shows that the membership came from a leader, so
            // that all members check a `Settle` against the same one.
            let is_shared =
                membership.stored.get_node(&self.peers.own_id()).is_some_and(is_published);
            if is_shared && environment::due(&slots, &membership.stored, is_new).is_none() {
                self.started.notify_one();
                tick::sleep(IDLE_INTERVAL).await;
                continue;
            }
            if is_shared && status.leader.leads() {
                self.propose_due(&slots, &handle, is_new).await;
            }
            // The timeout covers a change of leadership, which need not coincide with an entry.
            drop(
                tokio::time::timeout(
                    STARTING_INTERVAL,
                    status.indices.wait_applied(applied_index + 1),
                )
                .await,
            );
        }
    }

    async fn propose_due(self: &Arc<Self>, slots: &Slots, handle: &Handle, is_new: bool) {
        let is_older = |member: &UpgradeMember| member.reachable && !has_newest(member);
        // A simulation has no older binary, and still needs an upgrade to finalise.
        let stays_old = simulator::limit("OLDEST_ENVIRONMENT", 0_u8) != 0;
        let wants_newest = is_new && !stays_old && !self.survey().await.iter().any(is_older);
        let membership = self.peers.status().members.applied();
        let Some(settle) = environment::due(slots, &membership.stored, wants_newest) else {
            return;
        };
        if let Err(error) = handle.propose_for_host(Kind::Settle(settle)).await {
            logging::debug!(%error, "the execution environment is not settled yet");
            tick::sleep(IDLE_INTERVAL).await;
        }
    }

    /// Reports in the log and the metrics whether members disagree about uploads.
    async fn compare_uploads(self: Arc<Self>) {
        let mut pause = COMPARE_FIRST;
        let mut reported = None;
        loop {
            tokio::time::sleep(pause).await;
            pause = COMPARE_LONGEST.min(pause * 2);
            let disagreement = upload_disagreement(&self.survey().await);
            metrics().modules.upload_disagreement.set(disagreement.is_some().into());
            if disagreement != reported
                && let Some(disagreement) = &disagreement
            {
                tracing::warn!("{disagreement}; give all members the same --machine-upgrades");
            }
            reported = disagreement;
        }
    }
}

/// Whether this binary has created the cluster. Call it before Raft writes to the log.
/// `first_machine` is the component that the cluster's log starts with.
pub(super) fn is_new_cluster(
    options: &RaftOptions,
    shared: &Shared<Outcome>,
    log: &LogState,
    first_machine: &[u8],
) -> bool {
    let membership = shared.status.members.applied();
    // A restored member has a record already. One that joins has neither a record nor initial
    // members.
    let is_initial = match membership.stored.get_node(&options.own.member_id) {
        Some(own) => !is_published(own),
        None => !options.initial_members.is_empty(),
    };
    let is_first_start = is_initial && log.last_index.unwrap_or(0) == 0;
    // All members may restart before the first environment is committed. No earlier release can
    // have created a cluster with this binary's state machine.
    is_first_start || first_machine == BUILT_IN
}

/// A member's response to `describe`.
enum Reply {
    None,
    /// Its binary does not know the request.
    OlderBinary,
    Described(Box<DescribeResponse>),
}

fn is_published(member: &Member) -> bool {
    !member.attributes().data_incarnation.is_empty()
}

fn has_newest(member: &UpgradeMember) -> bool {
    member.environments.iter().any(|name| name == Environment::NEWEST.name())
}

fn surveyed(id: u64, record: &MemberAttributes, reply: Reply) -> UpgradeMember {
    let mut member = UpgradeMember { id, name: record.name.clone(), ..UpgradeMember::default() };
    member.reachable = !matches!(reply, Reply::None);
    let mut state = ServingState::Unknown;
    let mut is_starting = false;
    match reply {
        Reply::None if record.data_incarnation.is_empty() => {}
        Reply::None => member.environments.clone_from(&record.environments),
        Reply::OlderBinary => member.environments = vec![Environment::V3.to_string()],
        Reply::Described(described) => {
            state = described.serving();
            is_starting = described.is_starting;
            member.environments = described.environments;
            member.architecture = described.architecture;
            member.uploads = described.uploads;
            member.built_in_machine = described.built_in_machine;
            member.version = described.version;
            member.commit = described.commit;
            member.start_flags = described.start_flags;
            member.foreign_call = described.foreign_call;
        }
    }
    member.obstacle = if !member.reachable {
        "does not respond: start it, or remove it from the cluster".to_owned()
    } else if !has_newest(&member) {
        format!("runs a binary without {}: upgrade it", Environment::NEWEST)
    } else if member.environments != record.environments {
        "has not published its new version yet: try again".to_owned()
    } else if !state.is_healthy() {
        // The new binary may be the cause, and finalising would rule out the old one.
        format!("does not serve ({}): `instarctl doctor` says why", state.label())
    } else if is_starting {
        // A restart forgets a fault such as a full disk, and the member needs seconds to find it again.
        "has not caught up since its start: try again".to_owned()
    } else {
        String::new()
    };
    member
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(environments: Vec<String>) -> MemberAttributes {
        let (name, data_incarnation) = ("a".to_owned(), "data".into());
        MemberAttributes { name, data_incarnation, environments, ..MemberAttributes::default() }
    }

    fn described(architecture: &str) -> Reply {
        let (environments, architecture) =
            (Environment::supported_names(), architecture.to_owned());
        let described = DescribeResponse { environments, architecture, ..Default::default() };
        Reply::Described(described.into())
    }

    #[test]
    fn survey_uses_the_running_binary_not_the_record() {
        let upgraded = record(Environment::supported_names());
        let stale = record(vec![Environment::V3.to_string()]);
        assert_eq!(surveyed(1, &upgraded, described("vax")).obstacle, "");
        for (record, reply, obstacle) in [
            (&upgraded, Reply::OlderBinary, "runs a binary without instar/12"),
            (&upgraded, Reply::None, "does not respond"),
            (&stale, described(ARCHITECTURE), "has not published"),
        ] {
            let member = surveyed(1, record, reply);
            assert!(member.obstacle.starts_with(obstacle), "{member:?}");
        }
    }

    #[test]
    fn member_that_is_starting_blocks_the_upgrade() {
        let environments = Environment::supported_names();
        let upgraded = record(environments.clone());
        let starting = DescribeResponse { environments, is_starting: true, ..Default::default() };
        let member = surveyed(1, &upgraded, Reply::Described(starting.into()));
        assert!(member.obstacle.starts_with("has not caught up"), "{member:?}");
    }

    #[test]
    fn only_known_upload_settings_disagree() {
        let disagreement = |settings: [Uploads; 2]| {
            let member = |(id, uploads): (u64, Uploads)| UpgradeMember {
                id,
                uploads: uploads.into(),
                ..UpgradeMember::default()
            };
            upload_disagreement(&(1..).zip(settings).map(member).collect::<Vec<_>>())
        };
        assert_eq!(disagreement([Uploads::Loopback, Uploads::Allowed]), None);
        assert_eq!(disagreement([Uploads::Denied, Uploads::Unknown]), None);
        let found = disagreement([Uploads::Denied, Uploads::Loopback]).expect("they disagree");
        assert!(found.ends_with("accepted by 2, denied by 1"), "{found}");
    }
}
