//! Takes over etcd's data directory in place, before the member starts as usual.
//!
//! ```text
//! waiting   etcd's files are read and checked; clients are forwarded to etcd (`forward`)
//!    │ a majority of the voters runs Instar
//! checked   the dry run has built a state from this member's files
//!    │ a majority has passed the dry run, and no member that runs etcd contradicts it
//! fenced    etcd cannot run here; the members agree on one state (`agreement`)
//! ```
//!
//! To *fence* a member is to move etcd's files aside, and durably prevent etcd from starting on
//! this directory. Until then, the operator can start etcd again. The take-over's *record* is a
//! file with this member's vote and the state that it has accepted.
//!
//! `rehearsal` runs the same checks and the same conversion on a copy, while the etcd member keeps running.
//!
//! A member that finds a peer which has already finished the take-over copies that peer's state,
//! and is fenced afterwards.
//!
//! `instarctl` reads the same files, so lower crates define their formats: `instar-etcd` those of
//! etcd, and `instar-storage` the take-over's directory and record.
//!
//! Invariants:
//! - A waiting member changes no file, and a refusal before the fence leaves nothing behind.
//! - The record is on disk before a peer learns its content, and never refers to a partly written state.
//!
//! A member also refuses if most of the voters in the member list of the remaining etcd members do not run Instar. Only
//! a copy of a data directory that is started with `--force-new-cluster` skips the check that etcd has lost its quorum.

mod agreement;
mod error;
mod forward;
mod member;
mod notice;
mod own_address;
pub mod parsers;
mod preflight;
pub mod rehearsal;
mod remaining;
mod replay;
mod survey;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use instar_api::Listeners;
use instar_config::Config;
use instar_env::{Runtime, StopSignals};
use instar_etcd::member::{EtcdMember, Flags, MemberError, check_unused};
use instar_raft::PeerConnector;
use instar_storage::takeover::TakeoverDir;

pub use self::error::TakeoverError;
pub(crate) use self::forward::EtcdPeers;
use self::member::Member;
use self::preflight::FreeBytes;
pub(crate) use self::remaining::watch as watch_remaining;

/// Runs the take-over if the data directory is etcd's. Otherwise it only refuses a `--wal-dir` that
/// a running etcd uses. Returns `Break` on a stop signal.
pub(crate) fn run(
    config: &Config,
    clients: &Listeners,
    peers: &Listeners,
    connector: &Arc<PeerConnector>,
    signals: &mut StopSignals,
) -> Result<ControlFlow<()>, TakeoverError> {
    let free_bytes = |it: &std::path::Path| Ok(instar_storage::free_bytes(it)?.unwrap_or(u64::MAX));
    run_with(config, clients, peers, connector, signals, &free_bytes)
}

fn run_with(
    config: &Config,
    clients: &Listeners,
    peers: &Listeners,
    connector: &Arc<PeerConnector>,
    signals: &mut StopSignals,
    free_bytes: FreeBytes,
) -> Result<ControlFlow<()>, TakeoverError> {
    if let Some(wal_dir) = &config.wal_dir {
        match check_unused(wal_dir) {
            Ok(()) => {}
            Err(MemberError::InUse(file)) => return Err(TakeoverError::WalInUse(file)),
            Err(error) => return Err(TakeoverError::WalUnreadable(error)),
        }
    }
    if !TakeoverDir::is_needed(&config.data_dir, config.wal_dir.as_deref()) {
        return Ok(ControlFlow::Continue(()));
    }
    let started = Instant::now();
    let directory = TakeoverDir::lock(&config.data_dir, config.wal_dir.as_deref())?;
    let mut record = directory.record()?;
    if !record.is_chosen {
        if config.force_new_cluster && !directory.is_fenced() {
            let (snap, wal) = directory.etcd_directories();
            let flags = Flags { max_learners: config.max_learners, force_new_cluster: false };
            let etcd = EtcdMember::read(&snap, &wal, flags)?;
            if check_own_address(config, &etcd, peers, connector, signals)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        let etcd = read(config, &directory, free_bytes)?;
        if !config.force_new_cluster
            && !directory.is_fenced()
            && check_own_address(config, &etcd, peers, connector, signals)?.is_break()
        {
            return Ok(ControlFlow::Break(()));
        }
        let runtime = Runtime::new()?;
        let chosen: Result<_, TakeoverError> = runtime.block_on(async {
            let stop_signal = signals.listen()?;
            let clients = clients.try_clone()?;
            let peers = peers.try_clone()?;
            let member = Member::start(config, &directory, etcd, clients, peers, connector)?;
            tokio::select! {
                chosen = member.run() => chosen.map(Some),
                () = stop_signal => Ok(None),
            }
        });
        // This also ends a transfer of the state file, which is about to change.
        runtime.shutdown_background();
        if chosen.is_err()
            && let Err(error) = directory.abandon()
        {
            tracing::warn!(%error, "cannot delete the files of the dry run");
        }
        let Some(chosen) = chosen? else { return Ok(ControlFlow::Break(())) };
        record = chosen;
    }
    let backup = directory.backup();
    directory.finish(&record)?;
    tracing::info!(backup = %backup.display(), took = ?started.elapsed(), "took over from etcd");
    Ok(ControlFlow::Continue(()))
}

fn check_own_address(
    config: &Config,
    etcd: &EtcdMember,
    listeners: &Listeners,
    connector: &Arc<PeerConnector>,
    signals: &mut StopSignals,
) -> Result<ControlFlow<()>, TakeoverError> {
    let peers = EtcdPeers { connector: connector.clone(), cluster_id: etcd.cluster_id };
    let runtime = Runtime::new()?;
    let checked = runtime.block_on(async {
        let stop_signal = signals.listen()?;
        let listeners = listeners.try_clone()?;
        let check = async {
            if config.force_new_cluster {
                own_address::check_may_force(config, etcd, listeners, &peers).await
            } else {
                own_address::check(config, etcd, listeners, &peers).await
            }
        };
        tokio::select! {
            checked = check => checked.map(ControlFlow::Continue),
            () = stop_signal => Ok(ControlFlow::Break(())),
        }
    });
    runtime.shutdown_background();
    checked
}

/// Reads etcd's files. Until they are fenced, also makes the checks of `preflight`.
fn read(
    config: &Config,
    directory: &TakeoverDir,
    free_bytes: FreeBytes,
) -> Result<EtcdMember, TakeoverError> {
    let (snap, wal) = directory.etcd_directories();
    let flags =
        Flags { max_learners: config.max_learners, force_new_cluster: config.force_new_cluster };
    let etcd = EtcdMember::read(&snap, &wal, flags)?;
    tracing::info!(
        member = format!("{:x}", etcd.member_id),
        cluster = format!("{:x}", etcd.cluster_id),
        term = etcd.last.term,
        index = etcd.last.index,
        entries_to_replay = etcd.writes.len(),
        "found etcd's data directory"
    );
    if directory.is_fenced() {
        return Ok(etcd);
    }
    // An earlier start may have been killed during its dry run.
    directory.abandon()?;
    preflight::check(config, &snap, &etcd, free_bytes)?;
    Ok(etcd)
}
