//! Starts a node: the apply thread, consensus and the background tasks, in that order.

use std::io;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use instar_config::limits;
use instar_storage::{Log, LogState};
use tokio::sync::mpsc;

use super::leader_tasks::Upkeep;
use super::local_queries::LocalQueries;
use super::peer_handler::NodePeerHandler;
use super::prepare::MachineKeeper;
use super::upgrade::Upgrade;
use super::{Node, NodeOptions, lease_queries};
use crate::apply::active::{ActiveComponents, RecoveredState};
use crate::apply::digests::{Digest, DigestHistory};
use crate::apply::events::feed::EventFeed;
use crate::apply::machine::auto_rollback;
use crate::apply::machine::shadow::ShadowSlot;
use crate::apply::machine::upload_views::Arrivals;
use crate::apply::{Applier, ApplyThread, Observer};
use crate::raft::builder::Shared;
use crate::raft::{ConsensusBuilder, PeerListener, StartError};
use crate::runtime::Outcome;

/// The apply thread, and what it shares with the node.
struct Applying {
    apply: ApplyThread,
    thread: JoinHandle<()>,
    digests: Arc<DigestHistory>,
    feed: Arc<EventFeed>,
    shadows: Arc<ShadowSlot>,
    arrivals: Arc<Arrivals>,
}

impl Node {
    /// Starts the member and serves its peers. Must be called on the Raft runtime.
    pub async fn start(
        options: NodeOptions,
        log: (Log, LogState),
        replica: RecoveredState,
        observers: Vec<Arc<dyn Observer>>,
        peer_listeners: Vec<PeerListener>,
    ) -> Result<Arc<Self>, StartError> {
        let (views, machines, log_state) =
            (replica.views(), replica.machines.clone(), log.1.clone());
        let (builder, log_thread) = ConsensusBuilder::new(options.raft, log, views.clone())?;
        let shared = builder.shared();
        let (progress, shards, log) =
            (shared.progress.clone(), shared.shards.clone(), shared.log.clone());
        let upgrade = Upgrade::start(builder.options(), shared, &views, &log_state);
        let Applying { apply, thread, digests, feed, shadows, arrivals } =
            start_applying(shared, options.slow_apply, replica, observers)?;

        let (peer_lease_sender, peer_lease_rounds) = mpsc::channel(limits::PEER_LEASE_ROUNDS);
        let handler = NodePeerHandler {
            digests: digests.clone(),
            views: views.clone(),
            reader: Mutex::new(machines.reader()),
            local_queries: LocalQueries::new(views.clone(), machines.clone(), progress.clone()),
            lease_rounds: peer_lease_sender,
            first_machine: machines.first().unwrap_or_default(),
            upgrade: upgrade.clone(),
        };
        let raft =
            builder.start(Arc::new(apply.clone()), Arc::new(handler), peer_listeners).await?;

        let (lease_rounds, lease_requests) = mpsc::channel(limits::READ_ROUNDS);
        let (leader, timeout) = (raft.leader_client(), raft.request_timeout());
        tokio::spawn(lease_queries::make_rounds(leader, timeout, lease_requests));
        let (shard, reader) = (shards.own(), machines.reader());
        tokio::spawn(auto_rollback::mind_queries(machines.clone(), shard.clone()));
        let keeper = MachineKeeper {
            own_id: raft.member_id(),
            machines,
            views: views.clone(),
            progress: progress.clone(),
            shard: shard.clone(),
            arrivals,
            log,
        };
        tokio::spawn(keeper.run());
        tokio::spawn(Upkeep { reader, views, progress: progress.clone(), shard }.run());

        Ok(Arc::new(Self {
            raft,
            progress,
            apply: Mutex::new(Some(apply)),
            digests,
            defragmenting: tokio::sync::Mutex::new(()),
            feed,
            shadows,
            upgrade,
            shards,
            threads: Mutex::new(vec![log_thread, thread]),
            lease_rounds,
            peer_lease_rounds: Mutex::new(Some(peer_lease_rounds)),
        }))
    }
}

fn start_applying(
    shared: &Shared<Outcome>,
    slow_apply: Duration,
    replica: RecoveredState,
    observers: Vec<Arc<dyn Observer>>,
) -> io::Result<Applying> {
    let RecoveredState { state, machines, running, stall } = replica;
    let ActiveComponents { machine, slots, modules } = running;
    let (stall, reason) = stall.unzip();
    shared.progress.set_stalled(reason);
    let mark = state.view().mark().clone();
    let digests = Arc::<DigestHistory>::default();
    digests.restart_from(Digest { index: mark.applied_index(), digest: mark.digest });
    let feed = Arc::new(EventFeed::new(mark.revision, shared.shards.of_clients()));
    let (shadows, arrivals) = (Arc::<ShadowSlot>::default(), Arc::<Arrivals>::default());
    let log = shared.log.clone();
    let (apply, thread) = ApplyThread::start(Applier {
        own_id: shared.peers.own_id(),
        slow_apply,
        state,
        machine,
        modules,
        machines,
        slots,
        shards: shared.shards.clone(),
        progress: shared.progress.clone(),
        clock: shared.clock.clone(),
        feed: feed.clone(),
        durable_applied_index: shared.durable_applied_index.clone(),
        log_pace: shared.log_pace.clone(),
        observers,
        digests: digests.clone(),
        shadows: shadows.clone(),
        arrivals: arrivals.clone(),
        passed_over_index: 0,
        stall,
        backlog: Box::new(move |first, last| log.portion(first, last)),
    })?;
    Ok(Applying { apply, thread, digests, feed, shadows, arrivals })
}
