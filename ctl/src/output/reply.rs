//! `Reply`: everything that a command can print in the format of `--write-out`.

use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::instar::v1::{
    Machines, Modules, PutModuleResponse, PutResponse as PutMachineResponse, ShadowReport,
};

use crate::go;

/// The result of an endpoint health check.
#[derive(Clone, Debug)]
pub struct Health {
    pub endpoint: String,
    pub is_healthy: bool,
    /// `None` if no request was sent.
    pub took: Option<Duration>,
    pub error: String,
}

impl Health {
    pub(super) fn took(&self) -> String {
        self.took.map(go::duration).unwrap_or_default()
    }
}

/// The result of `snapshot status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    pub hash: u32,
    pub revision: i64,
    pub keys: u64,
    pub bytes: u64,
    pub version: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileHash {
    pub hash: u32,
    pub revision: i64,
    pub compact_revision: i64,
}

/// A response, with any context needed to print it.
#[derive(Clone, Debug)]
pub enum Reply {
    /// A response that has only a header, with the message to print for it.
    Done {
        text: String,
        header: Option<pb::ResponseHeader>,
    },
    Get(pb::RangeResponse),
    Put(pb::PutResponse),
    Delete(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Watch(pb::WatchResponse),
    Grant(pb::LeaseGrantResponse),
    KeepAlive(pb::LeaseKeepAliveResponse),
    TimeToLive {
        response: pb::LeaseTimeToLiveResponse,
        keys: bool,
    },
    Leases(pb::LeaseLeasesResponse),
    MemberAdd {
        response: pb::MemberAddResponse,
        is_replica: bool,
    },
    /// The member list after a change, with a message that describes the change.
    MembersChanged {
        text: String,
        response: pb::MemberListResponse,
    },
    MemberList(pb::MemberListResponse),
    Health(Vec<Health>),
    Status(Vec<(String, pb::StatusResponse)>),
    HashKv(Vec<(String, pb::HashKvResponse)>),
    MoveLeader {
        from: u64,
        to: u64,
        response: pb::MoveLeaderResponse,
    },
    Downgrade {
        action: &'static str,
        response: pb::DowngradeResponse,
    },
    Alarm(pb::AlarmResponse),
    Machines(Machines),
    PutMachine(PutMachineResponse),
    Shadow(ShadowReport),
    Modules(Modules),
    PutModule(PutModuleResponse),
    RoleGet {
        role: String,
        response: pb::AuthRoleGetResponse,
    },
    RoleList(pb::AuthRoleListResponse),
    UserGet {
        user: String,
        response: pb::AuthUserGetResponse,
    },
    UserList(pb::AuthUserListResponse),
    AuthStatus(pb::AuthStatusResponse),
    SnapshotStatus(SnapshotStatus),
    FileHash(FileHash),
}

impl Reply {
    pub fn done(text: impl Into<String>, header: Option<pb::ResponseHeader>) -> Self {
        Self::Done { text: text.into(), header }
    }
}
