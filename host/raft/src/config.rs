//! Consensus options, and the openraft settings derived from them.
//!
//! Every setting that differs from openraft's default, or that safety depends on, is here with its
//! reason.
//!
//! # What Instar relies on in openraft
//!
//! Instar pins openraft's version, whose types never reach the disk or the network. After a change of version, run
//! `cargo xtask test unit unit-servers e2e-main e2e e2e-alone e2e-long sim sim-long compat`.
//! openraft must:
//!
//! - Acknowledge a snapshot that the follower has already committed only once its entries are on disk. Otherwise, after
//!   a power loss, the follower lacks an entry that it has acknowledged, and exits
//!   (`snapshot_is_not_acknowledged_before_the_log_is_synced`).
//! - Apply nothing while a later snapshot waits in its command queue. Otherwise Raft panics
//!   (`apply_does_not_overtake_a_second_snapshot`).
//! - Keep its record of the log's end when a snapshot ends within the log. Otherwise the follower applies nothing more
//!   until it gets another entry (`entries_after_a_snapshot_within_the_log_are_applied`).
//! - Date a response by the earliest request that ends at the same entry. Otherwise a leader that was paused confirms a
//!   read with a response from before the pause (`linearizability::under_leader_pauses`).
//! - Never resume a restarted leader's term. Otherwise the leader reuses the log ID of an entry that it had not synced,
//!   and loses an acknowledged write (`restarted_leader_does_not_reuse_log_ids`).
//! - Change one voter in one entry, and only after it has committed an entry of its term. Otherwise two leaders'
//!   changes can have disjoint quorums (the simulator).
//! - Purge nothing that a replication stream may still read. Otherwise the stream sends empty requests without end (the
//!   simulator).
//! - End a leader's lease on a transfer to an unknown ID, and step down when the leader grants a higher vote. Otherwise
//!   elections take openraft's long timeouts: see `election/driver.rs` (the simulator).
//!
//! At a start, openraft purges a log that ends before the state only if its last term is not higher. After a crash
//! during an install, the member could then exit at its next append, at every start. `log/recovery.rs` purges that log
//! first (`log_that_a_snapshot_of_an_earlier_term_has_superseded_is_purged`).
//!
//! # Linearizability outside openraft
//!
//! Two mechanisms of Instar's own take part in confirming a leader, so a mistake in either lets a deposed leader serve
//! a stale read. Check both after a change of version. `linearizability::under_leader_pauses` and the simulator test
//! them.
//!
//! - The read shortcut (`read/leadership_check.rs`). A follower's request for a read index or a renewal carries its
//!   highest vote. If that follower and the leader are a quorum, the leader sends no heartbeat. That is safe because the
//!   follower read its vote after the request began, and the leader checks its own after that. So neither had voted for
//!   a later leader, and every quorum includes one of them.
//!   Under `ReadPolicy::LeaseRead`, openraft must return an index that covers
//!   all committed entries, with the leader's own term. Instar takes only the index, and relies on no lease.
//! - The responses to heartbeats (`peer_service/heartbeats.rs`). A follower answers a heartbeat itself, without waiting
//!   for openraft or its disk, and passes it to openraft afterwards. That is safe because the follower first compares
//!   the leader's vote with its own highest (`Elections::heard_leader`), and acknowledges only an entry that it has
//!   acknowledged before. openraft must hand every vote to the log store before it grants or uses it, and put only an
//!   acknowledged position into a heartbeat.
//!
//! # What Instar does not use
//!
//! - Election and heartbeat timers: `election/` runs them. A leader whose transfer fails steps down after two election
//!   timeouts.
//! - Lease reads and relaxed reads: a quorum confirms every linearizable read.
//! - Joint consensus: a change adds or removes one voter. A joint configuration that an earlier release has begun is
//!   left for its second half (`reconfigure/changer.rs`).
//! - `allow_log_reversion`: a follower that has lost its log exits.
//! - The purge policy: `retention.rs` requests all purges, and `log/store.rs` refuses one beyond the state on disk.
//! - Conflict hints: the peer protocol has none, so a leader finds the matching entry by binary search.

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
    /// The log keeps fewer than `kept_entries` if those entries exceed this size.
    pub kept_bytes: u64,
    /// The size of the newest entries that are cached in memory.
    pub log_cache_bytes: usize,
    /// The member's memory limit, or else the host's memory.
    pub memory_bytes: Option<u64>,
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
