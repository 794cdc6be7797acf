//! Why a take-over is refused or fails. Each message says what to do.

use std::path::PathBuf;

use instar_api::ServeError;
use instar_config::Unsupported;
use instar_etcd::member::MemberError;
use instar_raft::RepairError;

use crate::startup::StartupError;

const FOR_A_COPY: &str = "to try Instar, run `instarctl rehearse` on the host where etcd runs; to \
    serve a copy as a separate cluster, add --force-new-cluster";

#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(transparent)]
    Startup(StartupError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error("cannot take over etcd's data: {0}")]
    Etcd(#[from] MemberError),
    #[error(
        "cannot take over etcd's data: it has keys of the v2 API, which Instar does not serve; copy \
         them to the v3 API, and then agree to drop them with --v2-deprecation=write-only-drop-data"
    )]
    V2Keys,
    #[error(
        "cannot take over etcd's data: it needs {needed_mib} MiB of free disk space in {path}, \
         which has {free_mib} MiB; free some space, or start etcd again and compact its history"
    )]
    NoSpace { path: PathBuf, needed_mib: u64, free_mib: u64 },
    #[error(
        "cannot take over etcd's data: it is a copy, and its member still runs at {0}; {FOR_A_COPY}"
    )]
    OriginalRuns(String),
    #[error(
        "cannot take over etcd's data: its member has the peer URL {0}, which does not lead to this \
         process; to replace that member, keep its host, flags and certificates; if the member has moved, \
         run `member update`; {FOR_A_COPY}"
    )]
    OtherAddress(String),
    #[error(
        "cannot take over etcd's data: --force-new-cluster is set, and would split this member \
         from the other voters ({others}); remove the flag, or if those voters are lost for good, \
         first start etcd once with that flag"
    )]
    Forced { others: usize },
    #[error(
        "cannot take over etcd's data: {0} belongs to RKE2 or k3s, which read etcd's database file \
         themselves and would not start again; run Instar as a separate cluster (see docs/deployment.md)"
    )]
    Rancher(PathBuf),
    #[error("{0} is in use; stop etcd first, or give this member another --wal-dir")]
    WalInUse(PathBuf),
    #[error("--wal-dir is unusable: {0}")]
    WalUnreadable(MemberError),
    #[error("cannot join the members that took over from etcd: {0}")]
    Unsupported(#[from] Unsupported),
    #[error("cannot join the members that took over from etcd: {0}")]
    Join(RepairError),
    #[error(
        "cannot join the members that took over from etcd: they count most of etcd's voters as \
         learners. Instar therefore took over without a majority, and both \
         etcd and Instar may have accepted writes; start etcd here again, stop the members that \
         run Instar, and go back to etcd on them (see docs/takeover.md)"
    )]
    Split,
    #[error(
        "cannot take over etcd's data: the state machine failed ({0}); check the system's limits \
         on memory and address space"
    )]
    Machine(String),
}

impl<E> From<E> for TakeoverError
where
    StartupError: From<E>,
{
    fn from(error: E) -> Self {
        Self::Startup(error.into())
    }
}
