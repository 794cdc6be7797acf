//! Decides when a damaged state is replaced with a peer's, and when the member gives up. The
//! transfer itself is in `raft`.
//!
//! No alarm is raised, because the rest of the cluster is not affected. A running member retries
//! for as long as it has peers, and keeps voting meanwhile. A starting member cannot vote, and
//! exits after `limits::REPAIR_AT_START`.
//!
//! A state with writes that the cluster has lost is replaced too, but only after it is saved as a backup.

use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_apply::RecoveredState;
use instar_config::Config;
use instar_env::{RarePath, Runtime, StopSignals};
use instar_metrics::metrics;
use instar_node::Node;
use instar_node::backup::replaced;
use instar_node::open_state::{self, OpenError};
use instar_raft::{PeerConnector, RepairError, StartRepair};
use instar_storage::{
    AppliedState, DataDir, Log, LogState, State, StorageError, files, set_unreported_writes,
};
use proto::LOST_WRITES_ADVICE;

use super::error::ServerError;
use crate::limits;
use crate::startup::settings::local_identity;

const DETECTED: &str = "the state is damaged; this member serves nothing until it has fetched the \
    state from a peer";
const FAILED: &str = "the damaged state is not repaired yet; retrying";

/// Exponential backoff between attempts.
struct Backoff(Duration);

impl Backoff {
    const FIRST: Duration = Duration::from_millis(250);
    const LONGEST: Duration = Duration::from_secs(10);

    async fn wait(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 2).min(Self::LONGEST);
    }
}

/// Repairs damage found while the member runs. Lives as long as Raft's runtime.
pub async fn run(node: Arc<Node>) {
    loop {
        let damage = node.status.service.wait_damaged().await;
        tracing::error!(error = %damage, "{DETECTED}");
        node.raft.start_leadership_transfer().await;
        let mut backoff = Backoff(Backoff::FIRST);
        while node.status.service.is_damaged() {
            let repaired = tokio::select! {
                repaired = node.repair() => repaired,
                // The leader may send a snapshot unasked.
                () = node.status.service.wait_repaired() => Ok(()),
            };
            match repaired {
                Ok(()) => break,
                Err(alone @ RepairError::Alone) => {
                    return node.status.exit.fail(format!("{damage}; {alone}"));
                }
                Err(error) => tracing::warn!(%error, "{FAILED}"),
            }
            backoff.wait().await;
        }
    }
}

/// What a starting member needs to repair its state.
pub struct Repair<'a> {
    pub config: &'a Config,
    pub data: &'a DataDir,
    pub connector: &'a Arc<PeerConnector>,
    pub signals: &'a mut StopSignals,
    pub is_forced: bool,
}

impl Repair<'_> {
    /// Ensures that the state file can be opened. `None` if a stop signal arrived meanwhile.
    pub fn check(&mut self, log: &mut (Log, LogState)) -> Result<Option<()>, ServerError> {
        match self.data.check_state() {
            Err(damage) if damage.is_damage() => self.replace(damage, log, None),
            checked => Ok(Some(checked?)),
        }
    }

    /// Loads the state, which reads much of it and may find damage. `None` if a stop signal arrived
    /// meanwhile.
    pub fn open_replica(
        &mut self,
        log: &mut (Log, LogState),
    ) -> Result<Option<RecoveredState>, ServerError> {
        let damage = match self.load(log) {
            Err(OpenError::Storage(damage)) if damage.is_damage() => damage,
            loaded => return Ok(Some(loaded?)),
        };
        // Opened only for the peers' addresses. The log or the flags may also have them.
        let state = State::open(
            self.data.files(),
            &files(),
            &instar_storage::host_table::with_host_tables(&[]),
        );
        let applied_state = state.ok().map(|state| state.view().applied_state().clone());
        let Some(()) = self.replace(damage, log, applied_state.as_ref())? else { return Ok(None) };
        Ok(Some(self.load(log)?))
    }

    fn load(&self, (log, log_state): &(Log, LogState)) -> Result<RecoveredState, OpenError> {
        let Config { machine_cache_dir, caches, .. } = self.config;
        let replica =
            open_state::open(self.data, machine_cache_dir.clone(), caches, log.budget().clone())?;
        let applied = replica.state.view().applied_state().applied.map(|applied| applied.index);
        // One bit in redb's header selects which of two commits is current, and no checksum covers
        // it.
        match log_state.purged {
            Some((purged, _)) if applied < Some(purged) => {
                let reason =
                    format!("it lacks entries up to {purged}, which the log no longer has");
                Err(StorageError::Damaged { file: "state.redb".to_owned(), reason }.into())
            }
            _ => Ok(replica),
        }
    }

    fn replace(
        &mut self,
        damage: StorageError,
        log: &mut (Log, LogState),
        applied_state: Option<&AppliedState>,
    ) -> Result<Option<()>, ServerError> {
        let unrepaired = |failure| ServerError::Unrepaired { damage: damage.clone(), failure };
        if self.is_forced {
            return Err(unrepaired(RepairError::Alone));
        }
        let repair = self.prepare(&log.0, applied_state).map_err(unrepaired)?;
        tracing::error!(error = %damage, "{DETECTED}");
        metrics().maintenance.damage.detected.inc();
        let directory = self.data.files();
        let Some(repaired) = self.retry(async || repair.attempt(directory, log).await)? else {
            return Ok(None);
        };
        let index = repaired.map_err(unrepaired)?;
        RarePath::StateRepairedAtStart.reached();
        metrics().maintenance.damage.repairs.inc();
        tracing::info!(index, "repaired the damaged state from a peer");
        Ok(Some(()))
    }

    /// Saves a state with writes that the cluster has lost, and replaces it and the log. The new state has
    /// applied `min_index`. `None` if a stop signal arrived meanwhile.
    pub fn save_lost_writes(
        &mut self,
        replica: RecoveredState,
        log: &(Log, LogState),
        min_index: u64,
    ) -> Result<Option<()>, ServerError> {
        let (directory, view) = (self.data.files(), replica.state.view());
        let applied_state = view.applied_state().clone();
        let saved = replaced::save(directory, view, replica.machines.first())
            .and_then(|path| Ok(set_unreported_writes(directory, true).map(|()| path)?));
        let path = saved.map_err(ServerError::LostWritesNotSaved)?;
        drop(replica);
        tracing::error!(
            backup = %path.display(),
            "the cluster has lost acknowledged writes that this member has, probably because another \
             member was started on an old copy of its data; {LOST_WRITES_ADVICE}"
        );
        let repair =
            self.prepare(&log.0, Some(&applied_state)).map_err(ServerError::NotReplaced)?;
        let attempt = async || repair.attempt_with_new_log(directory, log, min_index).await;
        self.retry(attempt)?
            .map(|ended| ended.map(drop))
            .transpose()
            .map_err(ServerError::NotReplaced)
    }

    fn prepare(
        &self,
        log: &Log,
        applied_state: Option<&AppliedState>,
    ) -> Result<StartRepair, RepairError> {
        let config = self.config;
        let others = config.initial_cluster.members.iter().filter(|it| it.name != config.name);
        let urls = others.flat_map(|member| member.peer_urls.clone()).collect();
        StartRepair::new(
            local_identity(self.data),
            log,
            applied_state,
            urls,
            Duration::from_millis(config.election_timeout_ms.into()),
            self.data.snapshots(),
            self.connector.clone(),
        )
    }

    /// Repeats an attempt while no peer can send its state. `None` if a stop signal arrived meanwhile.
    fn retry(
        &mut self,
        mut attempt: impl AsyncFnMut() -> Result<u64, RepairError>,
    ) -> Result<Option<Result<u64, RepairError>>, ServerError> {
        let attempts = async {
            let began = Instant::now();
            let mut backoff = Backoff(Backoff::FIRST);
            loop {
                match attempt().await {
                    Err(error @ RepairError::NoPeer(_))
                        if began.elapsed() < limits::REPAIR_AT_START =>
                    {
                        tracing::warn!(%error, "{FAILED}");
                    }
                    ended => return ended,
                }
                backoff.wait().await;
            }
        };
        let runtime = Runtime::new()?;
        let ended = runtime.block_on(async {
            let stop_signal = self.signals.listen()?;
            tokio::select! {
                ended = attempts => Ok(Some(ended)),
                () = stop_signal => Ok(None),
            }
        });
        // A name lookup may still be running.
        runtime.shutdown_background();
        ended
    }
}
