//! Opens or creates the data directory and the log: discovery, joining a cluster, and checking the
//! flags against existing data.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_config::{ClusterState, Config, Discovery, InitialCluster};
use instar_env::{Runtime, StopSignals};
use instar_net::discovery;
use instar_storage::takeover::TakeoverDir;
use instar_storage::{DataDir, Identity, Log, LogState, State, files, unsynced_files};

use super::error::ServerError;
use crate::metrics::metrics;
use crate::raft::{self, PeerConnector};
use crate::runtime::BUILT_IN;
use crate::startup::checks::{check_cluster, check_name_among};

/// Checks that a member whose flags describe a new cluster has not run before. Call it before the
/// peer port is bound: members that start together would otherwise wait for each other's response.
/// With discovery the peers are not known yet, and `open_files` makes the check. `--auto-join` makes
/// a stricter one.
pub(super) fn check_first_start(
    config: &Config,
    connector: &Arc<PeerConnector>,
) -> Result<(), ServerError> {
    let is_new = config.initial_cluster_state == ClusterState::New;
    let has_data = DataDir::exists(&config.data_dir) || TakeoverDir::is_needed(&config.data_dir);
    if is_new && config.discovery.is_none() && config.auto_join.is_none() && !has_data {
        raft::check_not_bootstrapped(&config.initial_cluster, &config.name, connector)?;
    }
    Ok(())
}

/// Opens the data directory and its log. `None` if a stop signal arrived during discovery.
pub(super) fn open_files(
    config: &mut Config,
    connector: &Arc<PeerConnector>,
    signals: &mut StopSignals,
) -> Result<Option<(DataDir, (Log, LogState))>, ServerError> {
    if discover(config, None, signals)?.is_break() {
        return Ok(None);
    }
    let data = open_data(config, connector)?;
    let log = open_log(config, &data)?;
    check_cluster(config, data.identity(), !log.1.has_only_bootstrap_entry())?;
    if !data.is_new() && discover(config, Some(&log.1), signals)?.is_break() {
        return Ok(None);
    }
    Ok(Some((data, log)))
}

/// Runs discovery if it is configured and the member is new: it has no data directory, or its first
/// start ended before Raft wrote to `log`. Returns `Break` on a stop signal.
fn discover(
    config: &mut Config,
    log: Option<&LogState>,
    signals: &mut StopSignals,
) -> Result<ControlFlow<()>, ServerError> {
    let is_new = match log {
        None => !DataDir::exists(&config.data_dir),
        Some(log) => log.is_untouched(),
    };
    match &config.discovery {
        Some(discovery) if is_new => {
            let runtime = Runtime::new()?;
            let found = runtime.block_on(find_members(discovery, config, signals));
            // Do not wait for a pending DNS lookup.
            runtime.shutdown_background();
            let Some(cluster) = found? else { return Ok(ControlFlow::Break(())) };
            let own = cluster.member(&config.name);
            config.member_id = own.map_or(config.member_id, |own| own.id);
            config.initial_cluster = cluster;
        }
        Some(_) if log.is_some() => {
            tracing::warn!("ignoring discovery, because this member already has cluster data");
        }
        _ => {}
    }
    Ok(ControlFlow::Continue(()))
}

async fn find_members(
    discovery: &Discovery,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<Option<InitialCluster>, ServerError> {
    let stop_signal = signals.listen()?;
    tokio::select! {
        found = discovery::find(discovery, config) => Ok(Some(found?)),
        () = stop_signal => Ok(None),
    }
}

fn open_data(config: &Config, connector: &Arc<PeerConnector>) -> Result<DataDir, ServerError> {
    let fresh = Identity {
        cluster_id: config.initial_cluster.cluster_id,
        member_id: config.member_id,
        incarnation: rand::random(),
    };
    let joins = config.initial_cluster_state == ClusterState::Existing;
    if DataDir::exists(&config.data_dir) {
        return Ok(DataDir::open_for_repair(&config.data_dir, fresh)?);
    }
    let cluster = &config.initial_cluster;
    let name = &config.name;
    if joins {
        let joined = raft::join(cluster, name, config.max_learners, connector)?;
        return Ok(joined.create_directory(&config.data_dir, fresh.incarnation, BUILT_IN)?);
    }
    if config.discovery.is_some() {
        raft::check_not_bootstrapped(cluster, name, connector)?;
    }
    Ok(DataDir::begin(&config.data_dir, fresh, BUILT_IN)?)
}

/// Opens the log, honouring `--wal-dir` and `--unsafe-no-fsync`.
pub(super) fn open_log(config: &Config, data: &DataDir) -> Result<(Log, LogState), ServerError> {
    if let Some(directory) = &config.wal_dir {
        data.move_log(directory)?;
    }
    if config.unsafe_no_fsync && !config.is_ephemeral {
        tracing::warn!(
            "fsync is disabled for the log (--unsafe-no-fsync): a power loss may lose \
             acknowledged writes"
        );
    }
    let opener = if config.unsafe_no_fsync { unsynced_files() } else { files() };
    let (log, state) = Log::open(data.files(), &opener)?;
    metrics().maintenance.damage.log_bits_corrected.inc_by(log.corrected_bits() as u64);
    Ok((log, state))
}

/// Checks `--name` against the members of a state.
pub(super) fn check_name(config: &Config, own_id: u64, state: &State) -> Result<(), ServerError> {
    let members = raft::recorded_members(state.view().applied_state())?;
    let names: Vec<_> = members.iter().map(|member| (member.id, &*member.name)).collect();
    if let Some(was) = check_name_among(config, own_id, &names)? {
        tracing::warn!(was, name = config.name, "renaming the member of this data directory");
    }
    Ok(())
}
