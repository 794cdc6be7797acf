//! Temporary process and network faults of a single member.

use anyhow::Result;

use super::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. Recovery restarts the member.
    Kill,
    /// SIGSTOP. Recovery resumes the member.
    Pause,
    /// Blocks peer traffic in both directions. This and the following faults require
    /// `ClusterSpec::with_links`.
    Isolate,
    /// Blocks traffic from the peers to the member.
    BlockInbound,
    /// Blocks traffic from the member to its peers.
    BlockOutbound,
}

impl Fault {
    /// All network faults.
    pub const PARTITIONS: [Self; 3] = [Self::Isolate, Self::BlockInbound, Self::BlockOutbound];
}

impl Cluster {
    /// Injects a fault into the member at index `at`.
    pub fn inject_fault(&mut self, at: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => {
                self.members[at].kill();
                Ok(())
            }
            Fault::Pause => self.members[at].pause(),
            Fault::Isolate => self.isolate(at),
            Fault::BlockInbound => self.block_inbound(at),
            Fault::BlockOutbound => self.block_outbound(at),
        }
    }

    /// Ends a fault. After a kill, waits until the restarted member is ready. After a partition,
    /// heals all links in the cluster.
    pub async fn recover(&mut self, at: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Kill => self.members[at].start().await,
            Fault::Pause => self.members[at].resume(),
            Fault::Isolate | Fault::BlockInbound | Fault::BlockOutbound => self.heal(),
        }
    }
}
