//! Finds a new member's initial cluster by discovery.

use std::ops::ControlFlow;

use instar_config::{Config, Discovery, InitialCluster};
use instar_env::{Runtime, StopSignals};
use instar_net::discovery;
use instar_storage::{DataDir, LogState};

use super::error::ServerError;

/// Runs discovery if it is configured and the member is new: it has no data directory, or its first
/// start ended before Raft wrote to `log`. Returns `Break` on a stop signal.
pub(super) fn discover(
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
