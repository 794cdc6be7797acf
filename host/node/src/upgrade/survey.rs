//! Asks the members what they run, and how they are configured.
//!
//! Members are queried directly. Their membership records may be stale, because a binary may have been
//! rolled back.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use instar_config::{ARCHITECTURE, Environment, PRODUCT_VERSION, release};
use instar_raft::transport::client::Peers;
use instar_raft::types::{Member, MemberAttributes};
use instar_runtime::BUILT_IN_VERSION;
use proto::instar::peer::DescribeResponse;
use proto::instar::v1::{UpgradeMember, Uploads};
use proto::member_label;

use crate::limits;
use crate::start_flags::StartFlags;

/// For how long a call from another history is reported. A running cluster calls more often.
const FOREIGN_CALL_AGE: Duration = Duration::from_secs(10);

/// What an upgrade needs to know about this process.
#[derive(Default)]
pub struct Settings {
    /// The git commit of the binary.
    pub commit: &'static str,
    pub start_flags: StartFlags,
    pub uploads: Uploads,
    /// `None` holds the upgrade.
    pub auto_finalise_delay: Option<Duration>,
}

/// What all members, including learners, have reported at one time.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    pub members: Vec<UpgradeMember>,
    /// The members that hold the upgrade.
    pub holders: Vec<String>,
    /// The longest --auto-finalise-delay.
    pub delay: Duration,
    /// For how long the member that started last has been ready.
    pub ready_for: Duration,
    /// Whether a member knows that the cluster was restored, and has run only this release since.
    pub is_restored: bool,
}

impl Survey {
    /// Each member's record, and its response if it has sent one.
    pub fn of(replies: Vec<(u64, MemberAttributes, Option<DescribeResponse>)>) -> Self {
        let mut survey = Self { ready_for: Duration::MAX, ..Self::default() };
        for (id, record, described) in replies {
            let mut member = UpgradeMember { id, name: record.name.clone(), ..Default::default() };
            member.obstacle = obstacle(&record, described.as_ref());
            if let Some(described) = described {
                match described.auto_finalise_delay_ms {
                    Some(ms) => survey.delay = survey.delay.max(Duration::from_millis(ms)),
                    None if member.obstacle.is_empty() => {
                        survey.holders.push(member_label(&member))
                    }
                    None => {}
                }
                survey.ready_for = survey.ready_for.min(Duration::from_millis(described.ready_ms));
                survey.is_restored |= described.is_restored;
                member = with_description(member, described);
            } else if !record.data_incarnation.is_empty() {
                member.environments = record.environments;
            }
            survey.members.push(member);
        }
        survey
    }

    /// Names each member with which the upgrade cannot go on, and why.
    pub fn obstacles(&self) -> Option<String> {
        let blocked = self.members.iter().filter(|member| !member.obstacle.is_empty());
        let obstacle = |member| format!("member {} {}", member_label(member), member.obstacle);
        Some(Vec::from_iter(blocked.map(obstacle)).join("; ")).filter(|it| !it.is_empty())
    }

    /// Whether a member responds that runs another release than this one.
    pub fn is_mixed(&self) -> bool {
        self.members.iter().any(|it| it.reachable && it.version != PRODUCT_VERSION)
    }

    /// Whether a member responds that this one rejects.
    pub fn has_old_release(&self) -> bool {
        self.members.iter().any(|it| it.reachable && release::is_too_old(&it.version))
    }
}

fn with_description(member: UpgradeMember, described: DescribeResponse) -> UpgradeMember {
    UpgradeMember {
        reachable: true,
        environments: described.environments,
        architecture: described.architecture,
        uploads: described.uploads,
        built_in_machine: described.built_in_machine,
        version: described.version,
        commit: described.commit,
        start_flags: described.start_flags,
        foreign_call: described.foreign_call,
        ..member
    }
}

/// Empty if the upgrade can go on with this member.
fn obstacle(record: &MemberAttributes, described: Option<&DescribeResponse>) -> String {
    let Some(described) = described else {
        return "does not respond: start it, or remove it from the cluster".to_owned();
    };
    let state = described.serving();
    if release::is_too_old(&described.version) {
        format!("runs a release before {}, and is rejected: upgrade it", release::PREVIOUS)
    } else if described.version != PRODUCT_VERSION {
        format!("runs Instar {}, not {PRODUCT_VERSION}: upgrade all members", described.version)
    } else if described.environments != record.environments {
        "has not published its new version yet: try again".to_owned()
    } else if !state.is_healthy() {
        // The new binary may be the cause, and finalising would rule out the old one.
        format!("does not serve ({}): `instarctl doctor` says why", state.label())
    } else if described.is_starting {
        // A restart forgets a fault such as a full disk, and the member needs seconds to find it again.
        "has not caught up since its start: try again".to_owned()
    } else {
        String::new()
    }
}

pub struct Surveyor {
    peers: Arc<Peers>,
    /// The Raft runtime, which owns the peer connections.
    runtime: tokio::runtime::Handle,
    settings: Settings,
    /// Set when `Node::ready` returns.
    ready_since: OnceLock<Instant>,
    is_restored: AtomicBool,
}

impl Surveyor {
    /// Call it on the Raft runtime. `is_restored` says whether this process starts a restored cluster.
    pub fn new(peers: Arc<Peers>, settings: Settings, is_restored: bool) -> Arc<Self> {
        let runtime = tokio::runtime::Handle::current();
        Arc::new(Self {
            peers,
            runtime,
            settings,
            ready_since: OnceLock::new(),
            is_restored: is_restored.into(),
        })
    }

    pub fn own_id(&self) -> u64 {
        self.peers.own_id()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn set_ready(&self) {
        self.ready_since.get_or_init(Instant::now);
    }

    pub fn is_ready(&self) -> bool {
        self.ready_since.get().is_some()
    }

    /// What this member reports.
    pub fn describe(&self) -> DescribeResponse {
        let (status, settings) = (self.peers.status(), &self.settings);
        let call = status.foreign_call.load_full();
        let call = call.filter(|call| call.0.elapsed() < FOREIGN_CALL_AGE);
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        DescribeResponse {
            environments: Environment::supported_names(),
            architecture: ARCHITECTURE.to_owned(),
            uploads: settings.uploads.into(),
            built_in_machine: BUILT_IN_VERSION.to_owned(),
            version: PRODUCT_VERSION.to_owned(),
            commit: settings.commit.to_owned(),
            foreign_call: call.map(|call| call.1.clone()).unwrap_or_default(),
            serving: status.service.state().into(),
            is_starting: !self.is_ready(),
            ready_ms: self.ready_since.get().map_or(0, |since| ms(since.elapsed())),
            auto_finalise_delay_ms: settings.auto_finalise_delay.map(ms),
            is_restored: self.is_restored.load(Ordering::Relaxed),
            start_flags: Some(settings.start_flags.describe(&status.members.applied().records())),
        }
    }

    pub async fn survey(self: &Arc<Self>) -> Survey {
        let membership = self.peers.status().members.applied();
        let spawn_query = |(&id, member): (&u64, &Member)| {
            let (surveyor, record) = (self.clone(), member.attributes().clone());
            let task = self.runtime.spawn(async move { surveyor.ask(id).await });
            async move { (id, record, task.await.ok().flatten()) }
        };
        let queries: Vec<_> = membership.stored.nodes().map(spawn_query).collect();
        let survey = Survey::of(join_all(queries).await);
        // A restored cluster that the previous release has served in can return to that release.
        if survey.is_mixed() {
            self.is_restored.store(false, Ordering::Relaxed);
        }
        survey
    }

    async fn ask(&self, id: u64) -> Option<DescribeResponse> {
        if id == self.own_id() {
            return Some(self.describe());
        }
        let limit = self.peers.timeout_for(id, limits::PEER_PROBE_TIMEOUT);
        tokio::time::timeout(limit, self.peers.describe(id)).await.ok()?.ok()
    }
}
