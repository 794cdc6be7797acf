//! The options of consensus, and the openraft settings that follow from them.
//!
//! Some of openraft's defaults lose data. The settings that prevent this are here, each with its
//! reason.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_config::limits;
use openraft::{Config, SnapshotPolicy};

use super::election::timer::Timing;
use super::error::StartError;
use super::membership::ChangePolicy;
use super::transport::client::LocalIdentity;
use super::transport::connector::PeerConnector;

/// What a member is started with.
pub struct RaftOptions {
    pub own: LocalIdentity,
    pub name: String,
    pub client_urls: Vec<String>,
    /// The members that the cluster begins with, this one among them: id -> name and peer URLs. Every member must be
    /// started with the same. None for a member that joins a running cluster.
    pub initial_members: BTreeMap<u64, (String, Vec<String>)>,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms: u64,
    /// After how many entries the log is shortened.
    pub snapshot_entries: u64,
    /// How many entries stay behind a snapshot.
    pub kept_entries: u64,
    /// Where snapshots lie while they are sent or received.
    pub snapshot_directory: PathBuf,
    /// How many client runtimes there are.
    pub shards: usize,
    pub request_timeout: Duration,
    /// Drawn anew for each start of the process.
    pub process_incarnation: u64,
    pub change_policy: ChangePolicy,
    /// Begin as the only member, whatever the log says of others.
    pub force_new_cluster: bool,
    pub connector: Arc<PeerConnector>,
}

impl RaftOptions {
    pub fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms)
    }

    pub fn timing(&self) -> Timing {
        let heartbeat_interval = Duration::from_millis(self.heartbeat_interval_ms);
        Timing { heartbeat_interval, election_timeout: self.election_timeout() }
    }
}

/// openraft's settings.
pub fn openraft_config(options: &RaftOptions) -> Result<Arc<Config>, StartError> {
    // How long openraft waits for a response to a heartbeat, and to a vote request. Those that come later it drops.
    let heartbeat_timeout_ms = options.election_timeout_ms * 3;
    let vote_timeout_ms = heartbeat_timeout_ms + limits::SLOW_PEER_ALLOWANCE.as_millis() as u64;
    let config = Config {
        cluster_name: format!("{:x}", options.own.cluster_id),
        // `elections` keeps the time. Of the next three only their use as timeouts is left.
        enable_tick: false,
        heartbeat_interval: heartbeat_timeout_ms,
        election_timeout_min: vote_timeout_ms,
        election_timeout_max: vote_timeout_ms + 1,
        // The default loses acknowledged writes: a leader that dies with a tail that is not on disk, and restarts at
        // once, would resume its term and give the same log id to another entry. Never to be changed
        // (tests: `a_restarted_leader_does_not_reuse_log_ids`).
        enable_leader_restore: Some(false),
        // A follower that has lost its log must not be taken for one that is only behind.
        allow_log_reversion: None,
        // A leader without a quorum steps down instead.
        quorum_loss_probe_interval: None,
        state_machine_channel_size: Some(limits::APPLY_COMMANDS),
        max_payload_entries: limits::APPEND_REQUEST_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_entries),
        // `retention` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A peer that is down is not tried before it answers a heartbeat.
        backoff: "50ms 100ms".to_owned(),
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| StartError::Configuration(error.to_string()))
}
