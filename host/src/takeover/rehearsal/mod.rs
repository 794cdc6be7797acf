//! The server's part of `instarctl rehearse` and `doctor`: makes the checks of a start, converts a snapshot of a running
//! etcd member, and replays its WAL from there (`comparison`).
//!
//! Invariant: it listens on no port, and writes only in the job's scratch directory.

mod comparison;

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use instar_config::{Config, Environment, OwnCertificate, TransportSecurity, logging};
use instar_env::Runtime;
use instar_etcd::member::{EtcdMember, Flags, MemberError};
use instar_etcd::rehearsal::{Job, Reply, Task};
use instar_net::tls::{Acceptor, CertificateFile, Connector};
use instar_raft::PeerConnector;

use self::comparison::Comparison;
use super::error::TakeoverError;
use super::forward::EtcdPeers;
use super::replay::Replay;
use super::{own_address, preflight};

/// Reads a job and its rounds, and replies to each.
pub fn run(input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let mut lines = input.lines();
    let job: Job = serde_json::from_str(&lines.next().transpose()?.unwrap_or_default())?;
    let mut send = |reply: Reply| {
        writeln!(output, "{}", serde_json::to_string(&reply)?).and_then(|()| output.flush())
    };
    let mut comparison = match prepare(&job) {
        Ok(Some(comparison)) => comparison,
        Ok(None) => return send(Reply::Checked),
        Err(reply) => return send(reply),
    };
    send(Reply::Converted { revision: comparison.revision() })?;
    for line in lines {
        match comparison.replay(serde_json::from_str(&line?)?) {
            Ok(requests) => send(Reply::Replayed { requests })?,
            Err(reply) => return send(reply),
        }
    }
    Ok(())
}

/// Returns `None` if the job has no snapshot to convert.
fn prepare(job: &Job) -> Result<Option<Comparison>, Reply> {
    let config = job.flags.config().map_err(refused)?;
    let mut config = config.ok_or_else(|| refused("the flags start no server"))?;
    config.machine_cache_dir = Some(job.scratch.join("machines"));
    logging::announce(&config);
    check_start(&config)?;

    let snap = config.data_dir.join("member/snap");
    let wal = config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join("member/wal"));
    let flags = Flags { max_learners: config.max_learners, force_new_cluster: false };
    let Task::Convert { member_id, machine } = &job.task else {
        let etcd = EtcdMember::read_unlocked(&snap, &snap, &wal, flags).map_err(unreadable)?;
        preflight::check_set_up(&config, &etcd).map_err(refused)?;
        return check_place(&config, &etcd).map(|()| None);
    };
    let mut etcd =
        EtcdMember::read_unlocked(&job.scratch, &snap, &wal, flags).map_err(unreadable)?;
    if etcd.member_id != *member_id {
        return Err(Reply::Failed(format!(
            "the files are those of member {:x}, and the endpoint is member {member_id:x}; pass the \
             member's own client URL in --endpoints",
            etcd.member_id
        )));
    }
    // Some of them may be uncommitted.
    etcd.writes = Vec::new();
    let tail = etcd.tail(&wal).map_err(comparison::failed)?;
    let free_bytes = |it: &Path| Ok(instar_storage::free_bytes(it)?.unwrap_or(u64::MAX));
    preflight::check(&config, &snap, &etcd, &free_bytes).map_err(refused)?;
    check_place(&config, &etcd)?;
    if config.force_new_cluster {
        tracing::warn!("--force-new-cluster is still set; remove it before you add a member");
    }

    let machine = machine.as_ref().map(fs::read).transpose();
    let machine =
        machine.map_err(|error| Reply::Failed(format!("cannot read --machine: {error}")))?;
    let replay = Replay::new(&config, etcd);
    let converted =
        replay.convert(&job.scratch.join("data"), Environment::NEWEST, machine.as_deref());
    let converted = converted.map_err(|error| match error {
        TakeoverError::Machine(_) => refused(error),
        // The rows have passed their checks.
        _ => Reply::Failed(format!("in --scratch-dir: {error}")),
    })?;
    let used_bytes = converted.state.view().size().in_use_bytes();
    if let Some(quota_bytes) = config.quota_bytes().filter(|quota| *quota <= used_bytes) {
        return Err(Reply::Failed(format!(
            "the data has {used_bytes} bytes, and --quota-backend-bytes is {quota_bytes}, so the first \
             put after the take-over would raise NOSPACE; raise the quota, or compact"
        )));
    }
    fs::remove_file(job.scratch.join("db")).map_err(comparison::failed)?;
    Ok(Some(Comparison::new(converted, tail, replay.minimum_ttl_s)))
}

fn check_place(config: &Config, etcd: &EtcdMember) -> Result<(), Reply> {
    let timeout = config.election_timeout();
    let connector = PeerConnector::new(&without_new_files(&config.security.peers), None, timeout)
        .map_err(refused)?;
    let peers = EtcdPeers { connector: Arc::new(connector), cluster_id: etcd.cluster_id };
    let runtime = Runtime::new().map_err(comparison::failed)?;
    let checked = runtime.block_on(own_address::predict(config, etcd, &peers));
    runtime.shutdown_background();
    checked.map_err(refused)
}

/// What a start checks before it reads the data directory, except for the ports.
fn check_start(config: &Config) -> Result<(), Reply> {
    instar_runtime::check_host().map_err(refused)?;
    instar_api::check_tokens(&config.auth).map_err(refused)?;
    for (security, side) in [(&config.security.clients, "client"), (&config.security.peers, "peer")]
    {
        let security = without_new_files(security);
        Acceptor::new(&security, side).map_err(refused)?;
        Connector::new(&security).map_err(refused)?;
        // etcd's open connections outlive a certificate, and the switch closes them all.
        let now = instar_archive::clock::now_ms() / 1_000;
        for file in CertificateFile::all_of(&security) {
            if file.expiry().is_some_and(|expiry| expiry <= now.cast_signed()) {
                let path = file.path().display();
                return Err(refused(format!(
                    "the {side} certificate {path} has expired: replace it"
                )));
            }
        }
    }
    Ok(())
}

/// Leaves out a missing self-signed certificate, which would be generated in etcd's directory.
fn without_new_files(security: &TransportSecurity) -> TransportSecurity {
    let mut security = security.clone();
    if let OwnCertificate::SelfSigned(wanted) = &security.certificate
        && !["cert.pem", "key.pem"].iter().all(|name| wanted.directory.join(name).exists())
    {
        security.certificate = OwnCertificate::None;
    }
    security
}

/// A file that this user cannot read says nothing about the take-over.
fn unreadable(error: MemberError) -> Reply {
    match error {
        MemberError::Io { .. } => Reply::Failed(error.to_string()),
        _ => refused(error),
    }
}

fn refused(error: impl ToString) -> Reply {
    Reply::Refused(error.to_string())
}
