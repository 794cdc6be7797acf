//! Carries out one member's steps of a take-over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_config::{ARCHITECTURE, Config, Environment, Url, check_support, limits};
use instar_env::thread::spawn_blocking;
use instar_etcd::member::{EtcdMember, MemberError};
use instar_storage::takeover::TakeoverDir;
use instar_storage::{DataDir, Identity, Log, files};
use proto::instar::peer::takeover_status::Phase;
use proto::instar::peer::{AcceptedState, TakeoverRecord, TakeoverStatus};
use tokio::time::sleep;

use super::replay::Replay;
use crate::api::{Forwarder, Listeners};
use crate::raft::takeover::{self, Exchange, RunningPeer, Step, TransferError};
use crate::raft::{PeerConnector, RepairError, StartRepair};
use crate::server::error::ServerError;
use crate::server::options::{local_identity, minimum_lease_ttl_s, urls};
use crate::server::systemd;
use crate::server::takeover_error::TakeoverError;

/// How often a member that waits says so.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new member waits before it first says so, because the others may be starting too.
const FIRST_REMINDER: Duration = Duration::from_millis(500);

pub struct Member<'a> {
    config: &'a Config,
    directory: &'a TakeoverDir,
    connector: &'a Arc<PeerConnector>,
    replay: Replay,
    exchange: Arc<Exchange>,
    forwarder: Forwarder,
    phase: Phase,
    record: TakeoverRecord,
    /// Whether the spare directory holds the replay of this member's log.
    has_replay: bool,
    next_reminder: Instant,
}

impl<'a> Member<'a> {
    /// Starts to serve peers and clients. Must be called on the runtime.
    pub fn start(
        config: &'a Config,
        directory: &'a TakeoverDir,
        etcd: EtcdMember,
        (clients, peers): (Listeners, Listeners),
        connector: &'a Arc<PeerConnector>,
    ) -> Result<Self, ServerError> {
        let others = || etcd.members.present.values().filter(|it| it.id != etcd.member_id);
        // The flags may name members that were added after this one's last entry.
        let flagged = config.initial_cluster.members.iter().filter(|it| it.name != config.name);
        let mut peer_urls: Vec<String> = flagged.flat_map(|it| urls(&it.peer_urls)).collect();
        peer_urls.extend(others().flat_map(|member| member.peer_urls.clone()));
        let voters = others().filter(|member| !member.is_learner);
        let client_urls = voters.flat_map(|member| &member.client_urls);
        let upstreams = client_urls.filter_map(|url| Url::parse(url).ok()).collect();

        let (phase, record) = match directory.is_fenced() {
            true => (Phase::Fenced, directory.record()?),
            false => (Phase::Waiting, TakeoverRecord::default()),
        };
        let forwarder = Forwarder::start(clients, upstreams, etcd.cluster_id, config)?;
        if phase == Phase::Fenced {
            forwarder.stop_forwarding();
        }
        // A member that leaves its cluster must not count towards a quorum there.
        let (peer_urls, peers) = match config.force_new_cluster {
            true => (Vec::new(), Vec::new()),
            false => (peer_urls, peers.into_peer_listeners()),
        };
        let status = status(config, &etcd, phase, &record);
        let exchange = Exchange::start(status, &peer_urls, peers, connector.clone())?;
        let (cluster_id, member_id) = (etcd.cluster_id, etcd.member_id);
        let replay = Replay {
            etcd: Arc::new(etcd),
            identity: Identity { cluster_id, member_id, incarnation: rand::random() },
            machine_cache_dir: config.machine_cache_dir.clone(),
            caches: config.caches,
            minimum_ttl_s: minimum_lease_ttl_s(config),
        };
        let (has_replay, next_reminder) = (false, Instant::now() + FIRST_REMINDER);
        Ok(Self {
            config,
            directory,
            connector,
            replay,
            exchange,
            forwarder,
            phase,
            record,
            has_replay,
            next_reminder,
        })
    }

    /// Returns the record once it names the state that the cluster starts from.
    pub async fn run(mut self) -> Result<TakeoverRecord, ServerError> {
        while !self.record.is_chosen {
            let own = self.publish();
            let changed = self.exchange.changed();
            match (takeover::next_step(&own, &self.exchange.peers()), self.exchange.running_peer())
            {
                (Step::Finish, _) => self.finish().await?,
                (_, Some(peer)) => self.join(peer).await?,
                (Step::Wait, _) => {
                    self.remind();
                    changed.await;
                }
                (Step::DryRun, _) => {
                    tracing::info!("a majority of the voters runs Instar; starting the dry run");
                    self.replay().await?;
                    self.phase = Phase::Checked;
                }
                (Step::Fence, _) => self.fence()?,
                (Step::Vote { term, candidate }, _) => self.vote(term, candidate).await?,
                (Step::Propose(state), _) => self.propose(state).await?,
                (Step::Fetch { winner, state }, _) => self.fetch(winner, state).await?,
            }
        }
        Ok(self.record)
    }

    fn publish(&self) -> TakeoverStatus {
        let own = status(self.config, &self.replay.etcd, self.phase, &self.record);
        self.exchange.publish(own.clone(), self.directory.staged(self.record.directory));
        own
    }

    fn remind(&mut self) {
        if Instant::now() < self.next_reminder {
            return;
        }
        self.next_reminder = Instant::now() + REMINDER_INTERVAL;
        let voters = self.replay.etcd.members.voters().member_ids.len();
        let on_instar = self.exchange.peers().len() + 1;
        if self.phase == Phase::Fenced {
            let message =
                "etcd's files are fenced; waiting for a majority of the voters to run Instar";
            return tracing::warn!(voters, on_instar, "{message}");
        }
        tracing::warn!(
            voters,
            on_instar,
            "this member does not vote, and forwards its clients to etcd; replace the other \
             members, or start etcd here again"
        );
        // Entrypoint scripts wait for this line of etcd's before they go on.
        tracing::info!("established TCP streaming connection with remote peer, or forwarding");
        systemd::notify_ready();
    }

    /// The number of the staged directory that the record does not name.
    fn spare(&self) -> u64 {
        self.record.directory + 1
    }

    fn clear_spare(&mut self) -> Result<(), ServerError> {
        self.has_replay = false;
        Ok(self.directory.keep_staged(&[self.record.directory])?)
    }

    fn save(&mut self, record: TakeoverRecord) -> Result<(), ServerError> {
        self.directory.save(&record)?;
        self.record = record;
        Ok(())
    }

    async fn replay(&mut self) -> Result<(), ServerError> {
        self.clear_spare()?;
        let (replay, staged) = (self.replay.clone(), self.directory.staged(self.spare()));
        let started = Instant::now();
        let replayed = spawn_blocking(move || replay.run(&staged));
        replayed.await.map_err(std::io::Error::other)??;
        tracing::info!(took = ?started.elapsed(), "replayed etcd's database and log");
        self.has_replay = true;
        Ok(())
    }

    fn fence(&mut self) -> Result<(), ServerError> {
        self.forwarder.stop_forwarding();
        self.directory.fence()?;
        self.phase = Phase::Fenced;
        self.next_reminder = Instant::now() + limits::TAKEOVER_PEER_TIMEOUT;
        tracing::info!(backup = %self.directory.backup().display(), "fenced etcd's files");
        Ok(())
    }

    async fn vote(&mut self, term: u64, voted_for: u64) -> Result<(), ServerError> {
        // Members that see different peers may both campaign. A random delay lets one of them win.
        if voted_for == self.replay.identity.member_id && self.record.term > 0 {
            sleep(limits::TAKEOVER_POLL_INTERVAL.mul_f64(rand::random())).await;
        }
        self.save(TakeoverRecord { term, voted_for, ..self.record.clone() })
    }

    async fn propose(&mut self, state: AcceptedState) -> Result<(), ServerError> {
        tracing::info!(term = state.term, index = state.last_index, "won the take-over election");
        if self.record.accepted.is_some() {
            return self.save(TakeoverRecord { accepted: Some(state), ..self.record.clone() });
        }
        if !self.has_replay {
            self.replay().await?;
        }
        self.accept_spare(state)
    }

    async fn fetch(&mut self, winner: u64, state: AcceptedState) -> Result<(), ServerError> {
        self.clear_spare()?;
        let (staged, started) = (self.directory.staged(self.spare()), Instant::now());
        match self.exchange.fetch((winner, state.term), self.replay.identity, &staged).await {
            Ok(()) => {
                let winner = format!("{winner:x}");
                tracing::info!(winner, took = ?started.elapsed(), "copied the winner's state");
                self.accept_spare(state)
            }
            Err(TransferError::Local(error)) => Err(error.into()),
            Err(error @ TransferError::Peer(_)) => {
                tracing::warn!(%error, "retrying the take-over");
                sleep(limits::TAKEOVER_POLL_INTERVAL).await;
                Ok(())
            }
        }
    }

    fn accept_spare(&mut self, state: AcceptedState) -> Result<(), ServerError> {
        let (accepted, directory) = (Some(state), self.spare());
        self.save(TakeoverRecord { accepted, directory, ..self.record.clone() })?;
        self.clear_spare()
    }

    async fn finish(&mut self) -> Result<(), ServerError> {
        let state = self.record.accepted.as_ref().expect("only an accepted state is chosen");
        takeover::begin_log(&self.directory.staged(self.record.directory).files(), state)?;
        self.save(TakeoverRecord { is_chosen: true, ..self.record.clone() })?;
        self.publish();
        self.exchange.announce().await;
        Ok(())
    }

    /// Copies the state of a cluster that is already running, and forwards clients meanwhile.
    async fn join(&mut self, RunningPeer { url, cluster }: RunningPeer) -> Result<(), ServerError> {
        let identity = self.replay.identity;
        check_support(&cluster.environment, &cluster.architecture).map_err(TakeoverError::from)?;
        if cluster.members.iter().all(|member| member.id != identity.member_id) {
            return Err(TakeoverError::from(MemberError::Removed).into());
        }
        self.clear_spare()?;
        let staged = self.directory.staged(self.spare());
        let data = DataDir::begin(staged.path(), identity, &cluster.first_machine)?;
        let mut log = Log::open(data.files(), &files())?;
        let repair = StartRepair::new(
            local_identity(&data),
            (&log.0, None, vec![url]),
            Duration::from_millis(self.config.election_timeout_ms.into()),
            data.snapshots(),
            self.connector.clone(),
        );
        match async { repair?.attempt(data.files(), &mut log).await }.await {
            Ok(index) => tracing::info!(index, "copied the state of the running cluster"),
            Err(error @ RepairError::NoPeer(_)) => {
                tracing::warn!(%error, "cannot join the running cluster yet; retrying");
                sleep(limits::TAKEOVER_POLL_INTERVAL).await;
                return Ok(());
            }
            Err(error) => return Err(TakeoverError::Join(error).into()),
        }
        drop((log, data));
        self.fence()?;
        self.save(TakeoverRecord { directory: self.spare(), is_chosen: true, ..Default::default() })
    }
}

fn status(
    config: &Config,
    etcd: &EtcdMember,
    phase: Phase,
    record: &TakeoverRecord,
) -> TakeoverStatus {
    let status = TakeoverStatus {
        cluster_id: etcd.cluster_id,
        member_id: etcd.member_id,
        peer_urls: match etcd.members.present.get(&etcd.member_id) {
            Some(own) => own.peer_urls.clone(),
            None => urls(&config.advertise_peer_urls),
        },
        platform: format!("{} {ARCHITECTURE}", Environment::NEWEST),
        phase: phase.into(),
        configs: etcd.configs.clone(),
        commit_index: etcd.commit_index,
        config_index: etcd.config_index,
        ..TakeoverStatus::default()
    };
    match phase {
        Phase::Waiting | Phase::Checked => status,
        Phase::Fenced => TakeoverStatus {
            etcd_term: etcd.term,
            last_term: etcd.last.term,
            last_index: etcd.last.index,
            record: Some(record.clone()),
            ..status
        },
    }
}
