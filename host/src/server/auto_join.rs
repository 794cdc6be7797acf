//! Opens the data directory with `--auto-join`, and replaces it if it is empty or unusable.
//!
//! Invariant: unusable files are set aside only after the leader has given the member a new ID.
//! Without a quorum they may be the best data that is left, so they stay where they are.

use std::sync::Arc;
use std::time::Duration;

use instar_config::{AutoJoin, Config};
use instar_env::{RarePath, Runtime, StopSignals};
use instar_storage::{DataDir, Identity, Log, LogState, has_lost_identity, has_set_aside};
use tokio::sync::watch;
use tokio::time::Instant;

use super::bootstrap::open_log;
use super::error::ServerError;
use super::options::bootstraps_cluster;
use crate::api::{self, Listeners};
use crate::raft::PeerConnector;
use crate::raft::auto_join::applicant::{Applicant, Decision, Past};
use crate::raft::awaited::Awaited;
use crate::runtime::BUILT_IN;
use crate::startup::StartupError;
use crate::startup::settings::urls;

/// The shortest time between two log lines about the wait, and before the first.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Joining<'a> {
    pub config: &'a Config,
    pub settings: &'a AutoJoin,
    pub clients: &'a Listeners,
    pub peers: &'a Listeners,
    pub connector: &'a Arc<PeerConnector>,
    pub signals: &'a mut StopSignals,
}

type Files = (DataDir, (Log, LogState));

/// What a start finds in the data directory.
enum Found {
    Usable(Box<Files>),
    Nothing,
    Unusable(ServerError),
}

/// Whether a member with unusable data asks to be replaced. It does not if it has no other member to
/// ask, or if the operator wants a cluster from its data.
pub(super) fn can_rejoin(config: &Config) -> bool {
    config.auto_join.is_some()
        && config.initial_cluster.members.len() > 1
        && !config.force_new_cluster
}

impl Joining<'_> {
    /// `unusable` is why the last run could not go on with the directory, if there was one. Returns
    /// `None` if a stop signal arrived.
    pub fn open_files(
        mut self,
        unusable: Option<ServerError>,
    ) -> Result<Option<Files>, ServerError> {
        let config = self.config;
        let found = match unusable {
            Some(error) => Found::Unusable(error),
            None => self.inspect()?,
        };
        let unusable = match found {
            Found::Usable(files) => return Ok(Some(*files)),
            Found::Nothing => None,
            Found::Unusable(error) if !can_rejoin(config) => return Err(error),
            Found::Unusable(error) => Some(error),
        };
        let past = match &unusable {
            Some(error @ ServerError::RemovedByForce) => {
                tracing::warn!(%error, "asking the forced cluster to replace this member");
                Past::RemovedByForce
            }
            Some(error) => {
                tracing::warn!(%error, "the data directory is unusable; asking to be replaced");
                Past::Member
            }
            None if has_set_aside(&config.data_dir) => Past::SetAside,
            None => Past::Unknown,
        };
        let fresh = self.fresh_identity();
        let data = match self.apply(past, fresh.incarnation)? {
            None => return Ok(None),
            Some(Decision::Refused(refused)) => return Err(refused.into()),
            Some(Decision::Found) => {
                tracing::info!("no initial member has data; founding the cluster");
                DataDir::begin(&config.data_dir, fresh, BUILT_IN)?
            }
            Some(Decision::Joined(joined)) => {
                if past.has_files() {
                    RarePath::DataSetAside.reached();
                    let path = instar_storage::set_aside(&config.data_dir)?;
                    tracing::warn!(path = %path.display(), "set the old files aside; you may delete them");
                }
                tracing::info!(member = format!("{:x}", joined.member_id), "joined the cluster");
                joined.create_directory(&config.data_dir, fresh.incarnation, BUILT_IN)?
            }
        };
        let log = open_log(config, &data)?;
        Ok(Some((data, log)))
    }

    fn fresh_identity(&self) -> Identity {
        let cluster_id = self.config.initial_cluster.cluster_id;
        Identity { cluster_id, member_id: self.config.member_id, incarnation: rand::random() }
    }

    fn inspect(&self) -> Result<Found, ServerError> {
        let path = &self.config.data_dir;
        let lacks_identity = has_lost_identity(path);
        if !DataDir::exists(path) && !lacks_identity {
            DataDir::check_empty(path)?;
            return Ok(Found::Nothing);
        }
        let data = match DataDir::open_for_repair(path, self.fresh_identity()) {
            Ok(data) => data,
            Err(error) if lacks_identity || error.is_lost_data() => {
                return Ok(Found::Unusable(error.into()));
            }
            Err(error) => return Err(error.into()),
        };
        let log = match open_log(self.config, &data) {
            Ok(log) => log,
            Err(ServerError::Startup(StartupError::Storage(error))) if error.is_lost_data() => {
                return Ok(Found::Unusable(error.into()));
            }
            Err(error) => return Err(error),
        };
        // Such a member knows no peers, so it would never learn that it was replaced meanwhile.
        if log.1.is_untouched()
            && !bootstraps_cluster(self.config, data.identity())
            && can_rejoin(self.config)
        {
            return Ok(Found::Unusable(ServerError::NeverJoined));
        }
        Ok(Found::Usable(Box::new((data, log))))
    }

    /// Asks the initial members, and meanwhile tells clients and the log whom this member waits for.
    fn apply(
        &mut self,
        past: Past,
        incarnation: [u8; 16],
    ) -> Result<Option<Decision>, ServerError> {
        let config = self.config;
        let applicant = Applicant {
            settings: self.settings,
            cluster: &config.initial_cluster,
            name: &config.name,
            peer_urls: urls(&config.advertise_peer_urls),
            incarnation,
            past,
            election_timeout: Duration::from_millis(config.election_timeout_ms.into()),
            connector: self.connector,
        };
        let runtime = Runtime::new()?;
        let decision = runtime.block_on(async {
            let stop_signal = self.signals.listen()?;
            let (report, awaited) = watch::channel(String::new());
            api::serve_waiting(self.clients.try_clone()?, config.http.clone(), awaited)?;
            let (report_for_log, latest) = watch::channel(None);
            tokio::spawn(log_changes(latest));
            let report = |awaited: Awaited| {
                report.send_replace(awaited.to_string());
                report_for_log.send_replace(Some(awaited));
            };
            let peers = self.peers.try_clone()?.into_peer_listeners();
            tokio::select! {
                decision = applicant.run(peers, report) => decision.map(Some),
                () = stop_signal => Ok(None),
            }
        });
        // Its tasks must give up the ports. Do not wait for a pending DNS lookup.
        runtime.shutdown_last(Duration::ZERO);
        Ok(decision?)
    }
}

async fn log_changes(awaited: watch::Receiver<Option<Awaited>>) {
    let mut ticks = tokio::time::interval_at(Instant::now() + LOG_INTERVAL, LOG_INTERVAL);
    let mut logged = None;
    loop {
        ticks.tick().await;
        let Some(current) = awaited.borrow().clone() else { continue };
        if logged.as_ref().is_none_or(|logged| current.is_news(logged)) {
            tracing::warn!("{current}");
            logged = Some(current);
        }
    }
}
