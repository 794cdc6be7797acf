//! One member of the cluster: puts the parts together, and takes them apart again.

pub(crate) mod auto_compaction;
pub(crate) mod defragment;
pub(crate) mod integrity;
pub(crate) mod kv_requests;
pub(crate) mod leader_tasks;
pub(crate) mod lease_queries;
pub(crate) mod local_queries;
mod peer_handler;
pub(crate) mod prepare;
pub(crate) mod stall_alarm;
pub(crate) mod start;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;

pub use lease_queries::{PeerTtlBatch, Ttl, TtlBatch, TtlRequest, TtlResponse, Ttls};
pub use local_queries::LocalQueries;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use instar_config::logging;
use tokio::sync::mpsc;

use self::upgrade::Upgrade;
use crate::apply::ApplyThread;
use crate::apply::digests::DigestHistory;
use crate::apply::events::feed::EventFeed;
use crate::apply::handles::{Handle, Handles};
use crate::apply::machine::shadow::ShadowSlot;
use crate::raft::{Consensus, MemberStatus, RaftOptions};

/// What a member is started with.
pub struct NodeOptions {
    pub raft: RaftOptions,
    /// Entries that take longer than this to apply are logged.
    pub slow_apply: Duration,
}

/// A running member: consensus, the apply thread and the background tasks.
pub struct Node {
    pub raft: Arc<Consensus>,
    pub progress: Arc<MemberStatus>,
    /// The events of applied entries.
    pub feed: Arc<EventFeed>,
    pub shadows: Arc<ShadowSlot>,
    pub upgrade: Arc<Upgrade>,
    /// Taken when the member stops, which ends the thread.
    apply: Mutex<Option<ApplyThread>>,
    digests: Arc<DigestHistory>,
    /// Held while the state is defragmented.
    defragmenting: tokio::sync::Mutex<()>,
    shards: Arc<Handles>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    lease_rounds: mpsc::Sender<TtlBatch>,
    peer_lease_rounds: Mutex<Option<mpsc::Receiver<PeerTtlBatch>>>,
}

impl Node {
    /// The shard of a client runtime.
    pub fn shard(&self, number: usize) -> Option<Arc<Handle>> {
        self.shards.get(number)
    }

    /// How many client runtimes there are.
    pub fn shard_count(&self) -> usize {
        self.shards.of_clients()
    }

    /// For what this member asks of itself; its runtime is raft's.
    pub fn own_shard(&self) -> Arc<Handle> {
        self.shards.own()
    }

    /// Proposes a command for this member itself, and does not wait for what becomes of it.
    pub fn propose_unattended(&self, command: Bytes) {
        let shard = self.own_shard();
        tokio::spawn(async move {
            if let Err(error) = shard.propose(command).await {
                logging::debug!(error = %error, "a proposal of this member has no known outcome");
            }
        });
    }

    /// Where the leader is asked for the time of leases.
    pub fn lease_rounds(&self) -> mpsc::Sender<TtlBatch> {
        self.lease_rounds.clone()
    }

    /// What peers ask this member for while it leads. There is one receiver: later calls give none.
    pub fn peer_lease_rounds(&self) -> Option<mpsc::Receiver<PeerTtlBatch>> {
        self.peer_lease_rounds.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Waits until this member can serve: a leader has confirmed that it leads, and the membership says of this member
    /// what it says of itself (etcd is ready at the same point).
    pub async fn ready(&self) {
        let shard = self.own_shard();
        while shard.read_index().await.is_err() {}
        self.raft.wait_published().await;
        self.upgrade.started().await;
    }

    /// A way to the apply thread, unless the member is stopping.
    pub(crate) fn apply(&self) -> io::Result<ApplyThread> {
        let apply = self.apply.lock().unwrap_or_else(PoisonError::into_inner).clone();
        apply.ok_or_else(|| io::Error::other("this member is stopping"))
    }

    pub fn member_id(&self) -> u64 {
        self.raft.member_id()
    }

    /// Waits for the log and apply threads. To be called when the raft runtime is gone, and with it their handles.
    pub fn join_threads(&self) {
        drop(self.apply.lock().unwrap_or_else(PoisonError::into_inner).take());
        let threads =
            std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a thread of raft has panicked");
            }
        }
    }
}
