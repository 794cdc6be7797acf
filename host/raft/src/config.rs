//! Consensus options, and the openraft settings derived from them.
//!
//! Every setting that differs from openraft's default, or that safety depends on, is here with its
//! reason.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_config::{AutoJoin, Placement};
use instar_env::tunable;
use openraft::{Config, SnapshotPolicy};

use super::election::timer::Timing;
use super::error::StartError;
use super::membership::ChangePolicy;
use super::transport::client::LocalIdentity;
use super::transport::connector::PeerConnector;
use crate::limits;

/// The delays before replication is retried. They can be short, because it resumes only after the
/// peer responds to a heartbeat. Without the cap they would double during each snapshot transfer,
/// and delay the first entries after it.
const BACKOFF: &str = "50ms 100ms ...100ms";

/// The options that a member starts with.
pub struct RaftOptions {
    pub own: LocalIdentity,
    pub name: String,
    /// The peer URLs of this member's flags. The membership decides where peers connect.
    pub advertised_peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub placement: Placement,
    /// The members of a new cluster, including this one: ID -> name and peer URLs. Must be the same
    /// on every member. Empty when joining a running cluster.
    pub initial_members: BTreeMap<u64, (String, Vec<String>)>,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms: u64,
    /// The number of entries between snapshots, after which the log can be purged.
    pub snapshot_entries: u64,
    /// The number of entries that the log keeps before the last snapshot.
    pub kept_entries: u64,
    /// The size above which it keeps fewer.
    pub kept_bytes: u64,
    /// The size of the newest entries that are cached in memory.
    pub log_cache_bytes: usize,
    /// The directory with the member's files.
    pub directory: PathBuf,
    /// The directory for snapshots that are being sent or received.
    pub snapshot_directory: PathBuf,
    /// The number of client runtimes.
    pub client_runtimes: usize,
    pub request_timeout: Duration,
    /// A random number, different for each start of the process.
    pub process_incarnation: u64,
    pub change_policy: ChangePolicy,
    /// Start as the only member, ignoring the other members in the log.
    pub force_new_cluster: bool,
    pub auto_join: Option<AutoJoin>,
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

/// Builds and validates openraft's settings.
pub fn openraft_config(options: &RaftOptions) -> Result<Arc<Config>, StartError> {
    // How long openraft waits for heartbeat and vote responses. It drops later ones.
    let heartbeat_timeout_ms = options.election_timeout_ms * 3;
    let vote_timeout_ms = heartbeat_timeout_ms + limits::SLOW_PEER_ALLOWANCE.as_millis() as u64;
    let config = Config {
        cluster_name: format!("{:x}", options.own.cluster_id),
        // `election::driver` runs the timers, so the three durations only act as RPC timeouts.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: heartbeat_timeout_ms,
        election_timeout_min: vote_timeout_ms,
        election_timeout_max: vote_timeout_ms + 1,
        // A restarted leader would campaign without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // A follower that has lost its log must not be mistaken for one that only lags.
        allow_log_reversion: None,
        // A leader without a quorum steps down instead.
        quorum_loss_probe_interval: None,
        state_machine_channel_size: Some(limits::APPLY_COMMANDS),
        notification_channel_size: Some(limits::RAFT_NOTIFICATIONS),
        max_payload_entries: tunable!(limits::APPEND_REQUEST_ENTRIES),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_entries),
        // `retention` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        backoff: Some(BACKOFF.to_owned()),
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    Ok(Arc::new(config.validate().map_err(Box::new)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_does_not_grow() {
        let config = Config { backoff: Some(BACKOFF.to_owned()), ..Config::default() };
        assert_eq!(config.build_backoff().take(20).max(), Some(Duration::from_millis(100)));
    }
}
