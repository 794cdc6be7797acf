//! Tests of snapshot transfers that are interrupted. The relay between the members counts the bytes.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use instar_storage::files;
use instar_storage::snapshot::Progress;
use rand::distr::{Alphanumeric, SampleString};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program, Shape, free_port};
use tests::wait::{Wait, until};

use super::{burst, first_log_index, roles, with_short_log, write_until_purged};
use crate::metrics::metric;

const VALUE_BYTES: u64 = 50_000;
const VALUES: u64 = 400;
const STATE_BYTES: u64 = VALUES * VALUE_BYTES;

async fn put_values(client: &Client, prefix: &str, count: u64) -> Result<()> {
    let value = Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES as usize);
    for first in (0..count).step_by(20) {
        let keys = Vec::from_iter((first..first + 20).map(|number| format!("{prefix}{number}")));
        futures_util::future::try_join_all(keys.iter().map(|key| client.put(key, &value))).await?;
    }
    Ok(())
}

/// Stops a member, and writes a state that it can get only from a snapshot.
async fn leave_behind(cluster: &mut Cluster, leader: usize, receiver: usize) -> Result<()> {
    cluster.members[receiver].kill();
    let client = cluster.client(leader);
    put_values(&client, "large/", VALUES).await?;
    write_until_purged(cluster, leader, client.status().await?.raft_index).await
}

/// A member that is being sent a snapshot by the leader, which is the only source that it can reach.
struct Transfer {
    cluster: Cluster,
    leader: usize,
    receiver: usize,
    /// What the link had carried before the transfer.
    earlier_bytes: u64,
}

impl Transfer {
    /// Like `begin`, for a follower in a new cluster of three.
    async fn stopped_halfway(ctx: &TestContext) -> Result<Self> {
        let mut cluster = with_short_log(ctx).with_links().start().await?;
        let [leader, receiver, other] = roles(&cluster).await?;
        leave_behind(&mut cluster, leader, receiver).await?;
        cluster.set_cut(receiver, other, true)?;
        Self::begin(cluster, leader, receiver).await
    }

    /// Starts the receiver. Returns when half of the snapshot has arrived, and the link carries nothing more.
    async fn begin(mut cluster: Cluster, leader: usize, receiver: usize) -> Result<Self> {
        // An unlimited link would have megabytes in flight, which is much of so small a state.
        cluster.shape_link(leader, receiver, Shape::throttled(STATE_BYTES))?;
        let earlier_bytes = cluster.carried_bytes(leader, receiver)?;
        let cut = cluster.cut_after(leader, receiver, STATE_BYTES / 2)?;
        cluster.members[receiver].spawn()?;
        cut.await?;
        let transfer = Self { cluster, leader, receiver, earlier_bytes };
        Wait::new("the receiver has stored what has arrived")
            .eventually(async || {
                let path = transfer.files()?.pop().context("there is no file")?;
                let progress = Progress::of(&path, &files())?.context("there is no progress")?;
                let offset = progress.position.offset();
                ensure!(offset > STATE_BYTES * 47 / 100, "it has {offset} bytes");
                Ok(())
            })
            .await?;
        Ok(transfer)
    }

    fn files(&self) -> Result<Vec<PathBuf>> {
        let directory = self.cluster.members[self.receiver].data_directory.join("member/snapshot");
        std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    }

    /// Closes the connections of the link, and lets new ones through.
    fn reconnect(&self) -> Result<()> {
        self.cluster.reset_link(self.leader, self.receiver)?;
        self.cluster.set_cut(self.leader, self.receiver, false)
    }

    /// Waits until the receiver has caught up with one snapshot, and without rebuilding the index.
    async fn finish(&mut self) -> Result<()> {
        self.cluster.members[self.receiver].wait_logged("applied a snapshot").await?;
        self.cluster.heal()?;
        self.cluster.wait_equal().await?;
        let log = self.cluster.members[self.receiver].log();
        let (_, resumed) = log.split_once("resumed receiving").context("it has not resumed")?;
        ensure!(resumed.matches("applied a snapshot").count() == 1, "it needed another snapshot");
        ensure!(resumed.contains("loaded the saved key index"), "it has rebuilt the index");
        until("no file is left", async || Ok(self.files()?.is_empty())).await
    }

    /// Also counts heartbeats and the framing of HTTP/2 as repeated.
    async fn expect_few_repeated_bytes(&mut self) -> Result<Verdict> {
        self.finish().await?;
        let carried = self.cluster.carried_bytes(self.leader, self.receiver)? - self.earlier_bytes;
        let percent = (carried as f64 / STATE_BYTES as f64 - 1.0) * 100.0;
        ensure!((0.0..5.0).contains(&percent), "the link has repeated {percent:.1} %");
        Ok(Verdict::Passed)
    }
}

pub async fn cut_connection_repeats_little(ctx: TestContext) -> Result<Verdict> {
    let mut transfer = Transfer::stopped_halfway(&ctx).await?;
    transfer.reconnect()?;
    transfer.expect_few_repeated_bytes().await
}

pub async fn killed_receiver_repeats_little(ctx: TestContext) -> Result<Verdict> {
    let mut transfer = Transfer::stopped_halfway(&ctx).await?;
    transfer.cluster.members[transfer.receiver].kill();
    transfer.reconnect()?;
    transfer.cluster.members[transfer.receiver].spawn()?;
    transfer.expect_few_repeated_bytes().await
}

/// The leader listens at another port than it advertises, so it must send the snapshot on its own connection.
pub async fn receiver_that_cannot_dial_repeats_little(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory).with_links();
    let spec = spec.flag("snapshot-count", 100).flag("snapshot-catchup-entries", 100);
    let mut cluster = spec.start().await?;
    let receiver = cluster.add_replica(0, "").await?;
    cluster.members[receiver].start().await?;
    leave_behind(&mut cluster, 0, receiver).await?;
    cluster.members[0].kill();
    cluster.members[0].set_flag("listen-peer-urls", &format!("http://127.0.0.1:{}", free_port()));
    cluster.members[0].start().await?;
    let mut transfer = Transfer::begin(cluster, 0, receiver).await?;
    transfer.cluster.members[receiver].kill();
    transfer.reconnect()?;
    transfer.cluster.members[receiver].spawn()?;
    transfer.expect_few_repeated_bytes().await
}

/// While the receiver is down, the log grows by more than the state, and the other follower purges it.
pub async fn transfer_ends_although_the_log_grows_quickly(ctx: TestContext) -> Result<Verdict> {
    let mut transfer = Transfer::stopped_halfway(&ctx).await?;
    let Transfer { leader, receiver, .. } = transfer;
    let other = (receiver + 1) % 3;
    transfer.cluster.members[receiver].kill();
    let client = transfer.cluster.client(leader);
    put_values(&client, "large/", VALUES + VALUES / 4).await?;
    let index = client.status().await?.raft_index;
    write_until_purged(&transfer.cluster, other, index).await?;
    ensure!(first_log_index(&transfer.cluster, leader).await? < index, "the log was not held");

    transfer.reconnect()?;
    transfer.cluster.members[receiver].spawn()?;
    let (cluster, address) = (&transfer.cluster, &transfer.cluster.members[leader].address);
    until("the snapshot is sent while clients write", async || {
        burst(cluster, leader).await?;
        Ok(metric(address, "etcd_network_snapshot_send_success{").await? > 0.0)
    })
    .await?;
    transfer.finish().await?;
    write_until_purged(&transfer.cluster, leader, index).await?;
    Ok(Verdict::Passed)
}

/// The snapshot ends with the process that keeps it, and its part on the receiver is replaced.
pub async fn lost_source_is_replaced(ctx: TestContext) -> Result<Verdict> {
    let mut transfer = Transfer::stopped_halfway(&ctx).await?;
    transfer.cluster.members[transfer.leader].kill();
    transfer.reconnect()?;
    transfer.cluster.heal()?;
    transfer.cluster.members[transfer.leader].start().await?;
    transfer.cluster.members[transfer.receiver].wait_logged("applied a snapshot").await?;
    transfer.cluster.wait_equal().await?;
    until("no file is left", async || Ok(transfer.files()?.is_empty())).await?;
    Ok(Verdict::Passed)
}
