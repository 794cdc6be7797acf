//! Carries out one member's steps of a take-over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_api::Listeners;
use instar_config::{Config, Environment, check_support};
use instar_env::thread::spawn_blocking;
use instar_etcd::majority::{Count, label};
use instar_etcd::member::{EtcdMember, MemberError};
use instar_raft::log::begin::begin_log;
use instar_raft::{PeerConnector, RepairError, StartRepair};
use instar_storage::takeover::TakeoverDir;
use instar_storage::{DataDir, Log, files};
use proto::instar::peer::takeover_status::Phase;
use proto::instar::peer::{AcceptedState, MembersResponse, TakeoverRecord, TakeoverStatus};
use tokio::sync::watch;
use tokio::time::sleep;

use super::error::TakeoverError;
use super::forward::{EtcdCluster, EtcdPeers, Forwarder};
use super::notice::Notice;
use super::own_address::peer_urls;
use super::replay::Replay;
use super::survey::{Survey, client_urls};
use crate::limits;
use crate::startup::checks::check_name_among;
use crate::startup::settings::{local_identity, urls};
use crate::startup::systemd;
use crate::takeover::agreement::{Exchange, RunningPeer, Step, TransferError, next_step};

pub struct Member<'a> {
    config: &'a Config,
    directory: &'a TakeoverDir,
    connector: &'a Arc<PeerConnector>,
    replay: Replay,
    exchange: Arc<Exchange>,
    survey: Arc<Survey>,
    forwarder: Forwarder,
    phase: Phase,
    record: TakeoverRecord,
    /// Set if the spare directory holds the replay of this member's log.
    replayed_in: Option<Environment>,
    waiting: Notice,
    unreachable: Notice,
    contradicted: Notice,
}

impl<'a> Member<'a> {
    /// Starts to serve peers and clients. Must be called on the runtime.
    pub fn start(
        config: &'a Config,
        directory: &'a TakeoverDir,
        etcd: EtcdMember,
        clients: Listeners,
        peers: Listeners,
        connector: &'a Arc<PeerConnector>,
    ) -> Result<Self, TakeoverError> {
        let peer_urls = peer_urls(config, &etcd);
        let (phase, record) = if directory.is_fenced() {
            (Phase::Fenced, directory.record()?)
        } else {
            (Phase::Waiting, TakeoverRecord::default())
        };
        let (cluster_id, member_id) = (etcd.cluster_id, etcd.member_id);
        let client_urls = client_urls(&etcd.members, member_id);
        let (cluster, known) = watch::channel(EtcdCluster { client_urls, has_quorum: None });
        let voters = etcd.members.voter_ids();
        let forwarder = Forwarder::start(clients, known, cluster_id, &voters, config)?;
        if phase == Phase::Fenced {
            forwarder.stop_forwarding();
        }
        // A member that leaves its cluster must not count towards a quorum there.
        let (peer_urls, peers) = if config.force_new_cluster {
            (Vec::new(), Vec::new())
        } else {
            (peer_urls, peers.into_peer_listeners())
        };
        let status = status(config, &etcd, phase, &record);
        let exchange = Exchange::start(status, &peer_urls, peers, connector.clone())?;
        let peers = EtcdPeers { connector: connector.clone(), cluster_id };
        let survey = Arc::new(Survey { peers, exchange: exchange.clone() });
        tokio::spawn(survey.clone().follow(member_id, etcd.members.clone(), cluster));
        let replay = Replay::new(config, etcd);
        Ok(Self {
            config,
            directory,
            connector,
            replay,
            exchange,
            survey,
            forwarder,
            phase,
            record,
            replayed_in: None,
            waiting: Notice::default(),
            unreachable: Notice::default(),
            contradicted: Notice::default(),
        })
    }

    /// Returns the record once it names the state that the cluster starts from.
    pub async fn run(mut self) -> Result<TakeoverRecord, TakeoverError> {
        while !self.record.is_chosen {
            let own = self.publish();
            let changed = self.exchange.changed();
            match (self.next_step(&own), self.exchange.running_peer()) {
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
                (Step::Fence, _) => {
                    if !self.is_contradicted(self.count()).await {
                        self.fence()?;
                    }
                }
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

    fn next_step(&mut self, own: &TakeoverStatus) -> Step {
        let peers = self.exchange.peers();
        let step = next_step(own, &peers);
        let (reached, others): (Vec<_>, Vec<_>) =
            peers.into_iter().partition(|peer| self.exchange.reaches(peer));
        let urls =
            others.iter().flat_map(|peer| peer.peer_urls.clone()).collect::<Vec<_>>().join(",");
        if self.unreachable.is_due(&urls) {
            tracing::warn!(
                urls,
                "members that run Instar do not respond at their peer URLs; check the network, the \
                 certificates and `member list`"
            );
        }
        match step {
            // Otherwise this member could be fenced, and then be unable to copy the winner's state.
            Step::DryRun | Step::Fence if next_step(own, &reached) != step => Step::Wait,
            step => step,
        }
    }

    fn count(&self) -> Count {
        let peers = self.exchange.peers().into_iter().map(|peer| peer.member_id);
        let on_instar = peers.chain([self.replay.identity.member_id]).collect();
        Count::new(self.replay.etcd.members.voter_ids(), on_instar)
    }

    /// Asks the members that still run etcd whether `count`, this member's view of the voters and of which ones run
    /// Instar, is wrong. If it is, two clusters could accept writes, and this returns true after a delay.
    async fn is_contradicted(&mut self, count: Count) -> bool {
        let reports = self.survey.reports().await;
        let Some(found) = Count { takes_over: true, ..count }.contradiction(&reports) else {
            return false;
        };
        if self.contradicted.is_due("contradicted") {
            tracing::error!(
                "refusing to take over, because two clusters could accept writes: {found}; replace \
                 the other members, or start etcd here again"
            );
        }
        self.remind();
        sleep(limits::ETCD_POLL_INTERVAL).await;
        true
    }

    fn remind(&mut self) {
        let count = self.count();
        let members = self.replay.etcd.members.present.values();
        let on_etcd = members.filter(|member| !count.on_instar.contains(&member.id));
        let names: Vec<String> = on_etcd.map(|member| label(member.id, &member.name)).collect();
        let condition = match self.phase {
            Phase::Fenced => "etcd's files are fenced, and this member waits for a majority",
            _ => "this member does not vote, and etcd can be started here again",
        };
        let text = if count.takes_over {
            condition.to_owned()
        } else {
            format!("{condition}; to go on, {}", count.next_step(&names))
        };
        if !self.waiting.is_due(&text) {
            return;
        }
        tracing::warn!(voters = count.voters.len(), on_instar = count.replaced(), "{text}");
        if self.phase != Phase::Fenced {
            // Entrypoint scripts wait for this line of etcd's before they go on.
            tracing::info!("established TCP streaming connection with remote peer, or forwarding");
            systemd::notify_ready();
        }
    }

    /// The number of the staged directory that the record does not name.
    fn spare(&self) -> u64 {
        self.record.directory + 1
    }

    fn clear_spare(&mut self) -> Result<(), TakeoverError> {
        self.replayed_in = None;
        Ok(self.directory.keep_staged(&[self.record.directory])?)
    }

    fn save(&mut self, record: TakeoverRecord) -> Result<(), TakeoverError> {
        self.directory.save(&record)?;
        self.record = record;
        Ok(())
    }

    async fn replay(&mut self) -> Result<(), TakeoverError> {
        self.clear_spare()?;
        let replay = self.replay.clone();
        let staged = self.directory.staged(self.spare());
        let environment = self.exchange.environment();
        let started = Instant::now();
        let replayed = spawn_blocking(move || replay.run(&staged, environment));
        replayed.await.map_err(std::io::Error::other)??;
        tracing::info!(took = ?started.elapsed(), "replayed etcd's database and log");
        self.replayed_in = Some(environment);
        Ok(())
    }

    fn fence(&mut self) -> Result<(), TakeoverError> {
        self.forwarder.stop_forwarding();
        self.directory.fence()?;
        self.phase = Phase::Fenced;
        tracing::info!(backup = %self.directory.backup().display(), "fenced etcd's files");
        Ok(())
    }

    async fn vote(&mut self, term: u64, voted_for: u64) -> Result<(), TakeoverError> {
        // Members that see different peers may both campaign. A random delay lets one of them win.
        if voted_for == self.replay.identity.member_id && self.record.term > 0 {
            sleep(limits::TAKEOVER_POLL_INTERVAL.mul_f64(rand::random())).await;
        }
        self.save(TakeoverRecord { term, voted_for, ..self.record.clone() })
    }

    async fn propose(&mut self, state: AcceptedState) -> Result<(), TakeoverError> {
        tracing::info!(term = state.term, index = state.last_index, "won the take-over election");
        if self.record.accepted.is_some() {
            return self.save(TakeoverRecord { accepted: Some(state), ..self.record.clone() });
        }
        if self.replayed_in != Some(self.exchange.environment()) {
            self.replay().await?;
        }
        self.accept_spare(state)
    }

    async fn fetch(&mut self, winner: u64, state: AcceptedState) -> Result<(), TakeoverError> {
        self.clear_spare()?;
        let staged = self.directory.staged(self.spare());
        let started = Instant::now();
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

    fn accept_spare(&mut self, state: AcceptedState) -> Result<(), TakeoverError> {
        let accepted = Some(state);
        let directory = self.spare();
        self.save(TakeoverRecord { accepted, directory, ..self.record.clone() })?;
        self.clear_spare()
    }

    async fn finish(&mut self) -> Result<(), TakeoverError> {
        let state = self.record.accepted.as_ref().expect("only an accepted state is chosen");
        begin_log(&self.directory.staged(self.record.directory).files(), state)?;
        self.save(TakeoverRecord { is_chosen: true, ..self.record.clone() })?;
        self.publish();
        self.exchange.announce().await;
        Ok(())
    }

    /// Copies the state of a cluster that is already running, and forwards clients meanwhile.
    async fn join(
        &mut self,
        RunningPeer { url, cluster }: RunningPeer,
    ) -> Result<(), TakeoverError> {
        let identity = self.replay.identity;
        self.check_joinable(&cluster)?;
        let voters = cluster.members.iter().filter(|member| !member.is_learner);
        let voters: BTreeSet<u64> = voters.map(|member| member.id).collect();
        // A voter without data has not run Instar yet, unless it takes part in the exchange.
        let running = cluster.members.iter().filter(|it| !it.data_incarnation.is_empty());
        let on_instar = running.map(|member| member.id).chain(self.count().on_instar).collect();
        if self.phase != Phase::Fenced && self.is_contradicted(Count::new(voters, on_instar)).await
        {
            return Ok(());
        }
        self.clear_spare()?;
        let staged = self.directory.staged(self.spare());
        let data = DataDir::begin(staged.path(), identity, &cluster.first_machine)?;
        let mut log = Log::open(data.files(), &files())?;
        let repair = StartRepair::new(
            local_identity(&data),
            &log.0,
            None,
            vec![url],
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
            Err(error) => return Err(TakeoverError::Join(error)),
        }
        drop((log, data));
        self.fence()?;
        self.save(TakeoverRecord { directory: self.spare(), is_chosen: true, ..Default::default() })
    }

    fn check_joinable(&self, cluster: &MembersResponse) -> Result<(), TakeoverError> {
        let own_id = self.replay.identity.member_id;
        check_support(&cluster.environment, &cluster.architecture)?;
        if cluster.members.iter().all(|member| member.id != own_id) {
            return Err(MemberError::Removed.into());
        }
        let names: Vec<_> = cluster.members.iter().map(|it| (it.id, &*it.name)).collect();
        check_name_among(self.config, own_id, &names)?;
        // A voter never becomes a learner again. But a member whose files are from before the
        // promotions takes voters for learners, and etcd may then have kept a quorum.
        let voters = self.replay.etcd.members.voter_ids();
        let demoted = cluster.members.iter().filter(|it| it.is_learner && voters.contains(&it.id));
        if demoted.count() > voters.len() / 2 {
            return Err(TakeoverError::Split);
        }
        Ok(())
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
