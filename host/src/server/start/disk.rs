//! Finds out what is in the data directory, and opens it if it is usable.

use std::sync::Arc;

use instar_config::Config;
use instar_metrics::metrics;
use instar_node::open_state::OpenError;
use instar_raft::joining::record::Record;
use instar_raft::{PeerConnector, StartError};
use instar_storage::{
    DataDir, DataDirError, Identity, Log, LogState, Remains, files, has_lost_identity,
    unsynced_files,
};

use super::facts::{Disk, Fault};
use super::peer_releases;
use crate::server::error::ServerError;
use crate::server::options::bootstraps_cluster;
use crate::server::refusals::Refused;
use crate::startup::StartupError;
use crate::startup::checks::check_cluster;

pub struct Files {
    pub data: DataDir,
    pub log: (Log, LogState),
}

/// Why the last run of this process could not go on with its files.
pub struct Eviction {
    fault: Fault,
    error: ServerError,
}

impl Eviction {
    /// # Errors
    /// A new ID would not cure this error.
    pub fn of(error: ServerError) -> Result<Self, ServerError> {
        let fault = match error {
            ServerError::LostEntry(_) => Fault::Damaged,
            ServerError::Disowned | ServerError::Raft(StartError::Removed) => Fault::Disowned,
            ServerError::Refused(Refused::RemovedByForce) => Fault::RemovedByForce,
            ServerError::NeverJoined => Fault::NeverJoined,
            error => return Err(error),
        };
        Ok(Self { fault, error })
    }
}

pub struct Found {
    pub disk: Disk,
    /// Set if they can be opened.
    pub files: Option<Files>,
    /// Why they are unusable.
    pub error: Option<ServerError>,
}

impl Found {
    fn unusable(config: &Config, fault: Fault, error: ServerError) -> Result<Self, ServerError> {
        // Without the flag, nothing depends on the record.
        let record = if config.auto_join.is_some() { record(config)? } else { Record::default() };
        Ok(Self { disk: Disk::Unusable(fault, record), files: None, error: Some(error) })
    }
}

fn record(config: &Config) -> Result<Record, ServerError> {
    Ok(Record::read(&Remains::of_member(&config.data_dir)?)?)
}

/// # Errors
/// The directory is in use, unreadable, or not this member's, or a peer's release is too old.
pub fn inspect(
    config: &Config,
    connector: &Arc<PeerConnector>,
    eviction: Option<Eviction>,
) -> Result<Found, ServerError> {
    // The files themselves show whether a member has never joined.
    if let Some(Eviction { fault, error }) = eviction.filter(|it| it.fault != Fault::NeverJoined) {
        return Found::unusable(config, fault, error);
    }
    let path = &config.data_dir;
    instar_storage::finish_set_aside(path)?;
    let lacks_identity = has_lost_identity(path)?;
    if !DataDir::exists(path) && !lacks_identity {
        DataDir::check_no_unfinished_restore(path)?;
        // Without the flag, a start that fails leaves no directory behind.
        if config.auto_join.is_some() {
            DataDir::check_empty(path)?;
        }
        return Ok(Found { disk: Disk::Empty, files: None, error: None });
    }
    // The identity is not used, because the directory has files.
    let any = Identity { cluster_id: 0, member_id: 0, incarnation: [0; 16] };
    let data = match DataDir::open_for_repair(path, any) {
        Ok(data) => data,
        Err(error @ DataDirError::LogElsewhereMissing(_)) => {
            return Ok(Found {
                disk: Disk::LogDiskMissing,
                files: None,
                error: Some(error.into()),
            });
        }
        Err(error @ DataDirError::Foreign { .. }) if lacks_identity => {
            return Found::unusable(config, Fault::Damaged, error.into());
        }
        Err(error) if error.is_lost_data() => {
            return Found::unusable(config, Fault::Damaged, error.into());
        }
        Err(error) => return Err(error.into()),
    };
    peer_releases::check(config, &data, connector)?;
    let recorded = if config.force_new_cluster { record(config)? } else { Record::default() };
    let log = match open_log(config, &data) {
        Ok(log) => log,
        Err(ServerError::Startup(StartupError::Open(OpenError::Storage(error))))
            if error.is_lost_data() =>
        {
            return Found::unusable(config, Fault::Damaged, error.into());
        }
        Err(error) => return Err(error),
    };
    check_cluster(config, data.identity(), !log.1.has_only_bootstrap_entry())?;
    // Such a member knows no peers, so it would never learn that it was removed meanwhile.
    let has_no_entry = log.1.last_index.is_none() && log.1.purged.is_none();
    if has_no_entry && config.auto_join.is_some() && !bootstraps_cluster(config, data.identity()) {
        let found = Found::unusable(config, Fault::NeverJoined, ServerError::NeverJoined)?;
        if matches!(&found.disk, Disk::Unusable(_, record) if record.is_blank) {
            return Ok(Found { files: Some(Files { data, log }), ..found });
        }
    }
    Ok(Found { disk: Disk::Usable(recorded), files: Some(Files { data, log }), error: None })
}

/// Creates the files of a member whose cluster began with this state machine.
pub fn create(config: &Config, identity: Identity, machine: &[u8]) -> Result<Files, ServerError> {
    let data = DataDir::begin(&config.data_dir, identity, machine)?;
    let log = open_log(config, &data)?;
    Ok(Files { data, log })
}

/// Opens the log, honouring `--wal-dir` and `--unsafe-no-fsync`.
fn open_log(config: &Config, data: &DataDir) -> Result<(Log, LogState), ServerError> {
    data.claim_log(config.wal_dir.as_deref())?;
    data.restore_checksums()?;
    if config.unsafe_no_fsync && !config.is_ephemeral {
        tracing::warn!(
            "fsync is disabled for the log (--unsafe-no-fsync): a power loss may lose \
             acknowledged writes"
        );
    }
    let opener = if config.unsafe_no_fsync { unsynced_files() } else { files() };
    let quota_bytes = instar_config::effective_quota(config.quota_backend_bytes).try_into().ok();
    let (log, state) = Log::open_within(data.files(), &opener, data.new_budget(quota_bytes)?)?;
    metrics().maintenance.damage.log_bits_corrected.inc_by(log.corrected_bits() as u64);
    Ok((log, state))
}
