//! Backups that are taken under faults. At the end of the run, the cluster is replaced by one that
//! is restored from the last. Checks that it holds exactly the keys of the backup's revision.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Result, ensure};
use instar_config::InitialCluster;
use instar_etcd::backup::{Backup, ExtraSelection};
use instar_etcd::restore::Restore;
use instar_storage::NewMember;
use proto::etcdserverpb as pb;
use rand::RngExt;
use sha2::{Digest, Sha256};
use tests::check::Timeline;
use tests::client::Client;
use tests::load::states;
use tokio::time::sleep;
use tonic::Status;

use super::membership::initial_cluster;
use super::{Actor, auth, operate};
use crate::plan::Work;
use crate::world::{libc_calls, world};

const FILE: &str = "backup.db";
const TOKEN: &str = "restored";

/// Returns the last complete backup.
pub async fn run(mut actor: Actor) -> Result<Option<Vec<u8>>> {
    let mut last = None;
    while actor.continues_after(Duration::from_secs(6)).await {
        if let Ok(bytes) = operate("take a backup", download(actor.any_client())).await {
            let parts = bytes.split_last_chunk::<32>();
            let is_whole = parts.is_some_and(|(file, sum)| Sha256::digest(file)[..] == sum[..]);
            ensure!(is_whole, "a backup that ended without an error has the wrong checksum");
            last = Some(bytes);
        }
    }
    Ok(last)
}

pub async fn download(mut client: Client) -> Result<Vec<u8>, Status> {
    let mut parts = client.maintenance.snapshot(pb::SnapshotRequest {}).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(part) = parts.message().await? {
        bytes.extend_from_slice(&part.blob);
    }
    Ok(bytes)
}

/// Replaces the cluster by a restored one.
pub async fn restore(actor: &mut Actor, backup: &[u8], timeline: &Timeline) -> Result<()> {
    world().trace.note(format_args!("the cluster is deleted, and restored from a backup"));
    world().members.iter().try_for_each(|member| member.retire())?;
    sleep(Duration::from_millis(100)).await;
    let hosts: Vec<_> = (0..actor.random.random_range(1..=3)).collect();
    let revision = write_members(actor, backup, &hosts, &hosts, TOKEN)?;
    let pairs = initial_cluster(hosts.iter().copied());
    let flags = [format!("--initial-cluster={pairs}"), format!("--initial-cluster-token={TOKEN}")];
    hosts.iter().for_each(|host| world().members[*host].deploy(flags.to_vec()));
    if world().plan.has(Work::Auth) {
        auth::log_in_as_root(actor).await?;
    }
    let read = async |client: Client| states(&client, revision..=revision).await;
    let restored = actor.retry("read the restored keys", read).await?;
    let is_same = restored.first() == timeline.at(revision);
    ensure!(is_same, "the restored keys are not those of the backup's revision, {revision}");
    world().count("work: restore a backup", 1);
    Ok(())
}

/// Writes the data directories of the hosts `restored`, for a cluster of `voters`. Returns the
/// backup's revision.
pub fn write_members(
    actor: &mut Actor,
    backup: &[u8],
    voters: &[usize],
    restored: &[usize],
    token: &str,
) -> Result<i64> {
    let cluster = InitialCluster::parse(&initial_cluster(voters.iter().copied()), token)?;
    let members = restored.iter().map(|host| &world().members[*host]);
    let directories: Vec<_> = members.map(|it| (it.name(), it.directory())).collect();
    let seed = actor.random.random();
    fs::write(FILE, backup)?;
    // A restore needs no server. It runs outside the simulation, on real threads.
    let restoring = std::thread::spawn(move || {
        libc_calls::simulate_entropy(seed);
        let id = |name| cluster.member(name).map_or(0, |member| member.id);
        let members =
            directories.iter().map(|(name, data_dir)| NewMember { data_dir, member_id: id(name) });
        write_directories(&cluster, &members.collect::<Vec<_>>())
    });
    restoring.join().expect("the restore does not panic")
}

/// Does what `instarctl snapshot restore` does without options. Returns the backup's revision.
fn write_directories(cluster: &InitialCluster, members: &[NewMember<'_>]) -> Result<i64> {
    let extra_buckets = ExtraSelection::Current;
    let restore =
        Restore { cluster, members, bump: None, bump_ms: 0, extra_buckets, confirm: &|| Ok(()) };
    Ok(i64::try_from(restore.run(Backup::open(File::open(FILE)?)?)?.revision)?)
}
