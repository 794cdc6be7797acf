//! Temporary process and network faults of a single member.

use anyhow::Result;

use super::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL. Recovery restarts the member.
    Dies,
    /// SIGSTOP. Recovery resumes the member.
    Sleeps,
    /// Blocks peer traffic in both directions. This and the following faults require
    /// `ClusterSpec::with_links`.
    IsCutOff,
    /// Blocks traffic from the peers to the member.
    IsDeaf,
    /// Blocks traffic from the member to its peers.
    IsMute,
}

impl Fault {
    /// All network faults.
    pub const PARTITIONS: [Self; 3] = [Self::IsCutOff, Self::IsDeaf, Self::IsMute];
}

impl Cluster {
    /// Injects a fault into the member at index `at`.
    pub fn strike(&mut self, at: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Dies => {
                self.members[at].kill();
                Ok(())
            }
            Fault::Sleeps => self.members[at].pause(),
            Fault::IsCutOff => self.isolate(at),
            Fault::IsDeaf => self.block_inbound(at),
            Fault::IsMute => self.block_outbound(at),
        }
    }

    /// Ends a fault. After a kill, waits until the restarted member is ready. After a partition,
    /// heals all links in the cluster.
    pub async fn recover(&mut self, at: usize, fault: Fault) -> Result<()> {
        match fault {
            Fault::Dies => self.members[at].start().await,
            Fault::Sleeps => self.members[at].resume(),
            Fault::IsCutOff | Fault::IsDeaf | Fault::IsMute => self.heal(),
        }
    }
}
