//! The checks that precede a take-over. They run when the member starts, while etcd usually still has its quorum.
//! `rehearse` and `doctor` run the same functions while the etcd member is still running.
//!
//! Invariant: any setting or data that would make the normal start fail after the take-over is refused here or by
//! the dry run, while etcd can still be started again. Once etcd's files are fenced, only the disk or the operating
//! system can fail. Ports, certificates and tokens are checked earlier, before the data directory is read, and
//! `TakeoverDir::lock` checks what fencing itself needs.

use std::io;
use std::path::Path;

use instar_api::ServeError;
use instar_config::Config;
use instar_etcd::member::EtcdMember;
use instar_runtime::Runtime;
use instar_storage::Identity;
use instar_storage::takeover::TakeoverDir;

use super::error::TakeoverError;
use crate::limits;
use crate::startup::StartupError;
use crate::startup::checks::{check_cluster, check_name_among};
use crate::startup::process::lock_memory;

/// Returns the free space on a directory's disk.
pub type FreeBytes<'a> = &'a dyn Fn(&Path) -> io::Result<u64>;

/// `snap` is etcd's directory of that name. Changes no file.
pub fn check(
    config: &Config,
    snap: &Path,
    etcd: &EtcdMember,
    free_bytes: FreeBytes,
) -> Result<(), TakeoverError> {
    check_set_up(config, etcd)?;
    check_rows_and_space(config, snap, etcd, free_bytes)
}

/// The checks that do not read the database's rows.
pub fn check_set_up(config: &Config, etcd: &EtcdMember) -> Result<(), TakeoverError> {
    if is_ranchers(&config.data_dir) {
        return Err(TakeoverError::Rancher(config.data_dir.clone()));
    }
    if etcd.has_v2_keys && !config.drops_v2_keys {
        return Err(TakeoverError::V2Keys);
    }
    TakeoverDir::inspect(&config.data_dir, config.wal_dir.as_deref())?;
    let EtcdMember { cluster_id, member_id, .. } = *etcd;
    check_cluster(config, &Identity { cluster_id, member_id, incarnation: [0; 16] }, true)?;
    let names: Vec<_> = etcd.members.present.values().map(|it| (it.id, &*it.name)).collect();
    check_name_among(config, member_id, &names)?;
    if let Some(tracing) = &config.grpc.tracing {
        instar_api::check_tracing(tracing).map_err(ServeError::from)?;
    }
    check_memory(config)
}

/// RKE2 and k3s keep etcd's data in this subdirectory of their own, with the member's name in a file.
fn is_ranchers(data_dir: &Path) -> bool {
    data_dir.ends_with("server/db/etcd") && data_dir.join("name").is_file()
}

/// Refuses `--force-new-cluster` if there are other voters. Call it for a process that has replaced
/// its member, not for one on a copy. The flag may be a leftover with which etcd kept running, and
/// the other voters may be down only for their own take-over, so forcing could split the cluster.
pub fn check_not_forced(config: &Config, etcd: &EtcdMember) -> Result<(), TakeoverError> {
    let others = etcd.members.voter_ids().into_iter().filter(|id| *id != etcd.member_id).count();
    if config.force_new_cluster && others > 0 {
        return Err(TakeoverError::Forced { others });
    }
    Ok(())
}

/// Checks that the engine can start and lock its memory. A member that joins a running cluster
/// skips the dry run, which would otherwise detect this.
fn check_memory(config: &Config) -> Result<(), TakeoverError> {
    // It reserves its address space, which counts towards the limit on locked memory.
    let _engine = Runtime::new(None)?;
    if config.mlock {
        let tried = lock_memory().and_then(|()| Ok(rustix::mm::munlockall()?));
        tried.map_err(StartupError::LockMemory)?;
    }
    Ok(())
}

fn check_rows_and_space(
    config: &Config,
    snap: &Path,
    etcd: &EtcdMember,
    free_bytes: FreeBytes,
) -> Result<(), TakeoverError> {
    let mut row_bytes = 0;
    etcd.rows(&mut |_, key, value| {
        row_bytes += (key.len() + value.len()) as u64;
        Ok(())
    })?;
    let require = |on: &Path, path: &Path, needed: u64| {
        let free = free_bytes(on)?;
        if free >= needed {
            return Ok(());
        }
        Err(TakeoverError::NoSpace {
            path: path.to_owned(),
            needed_mib: needed.div_ceil(1 << 20),
            free_mib: free >> 20,
        })
    };
    let reserve = limits::TAKEOVER_DISK_RESERVE_BYTES;
    require(snap, &config.data_dir, row_bytes * limits::TAKEOVER_DISK_PERCENT / 100 + reserve)?;
    config.wal_dir.as_deref().map_or(Ok(()), |wal| require(wal, wal, reserve))
}
