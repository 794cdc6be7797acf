//! Prints responses in each of etcdctl's output formats.

mod fields;
mod json;
mod machines;
mod modules;
mod protobuf;
pub mod shadow;
mod simple;
mod table;

use std::io::Write as _;
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::instar::v1::{
    Machines, Modules, PutModuleResponse, PutResponse as PutMachineResponse, ShadowReport,
};

pub use json::{Object, array};
pub use machines::{digest_name, migrating};
pub use modules::{policy_name, result_json};

use crate::failure::{self, Failure};
use crate::go;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub fn parse(name: &str) -> Result<Self, Failure> {
        Ok(match name {
            "simple" => Self::Simple,
            "fields" => Self::Fields,
            "json" => Self::Json,
            "protobuf" => Self::Protobuf,
            "table" => Self::Table,
            _ => return Err(Failure::new(failure::BAD_FEATURE, "unsupported output format")),
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Simple => "simple",
            Self::Fields => "fields",
            Self::Json => "json",
            Self::Protobuf => "protobuf",
            Self::Table => "table",
        }
    }

    pub fn unsupported(self) -> Failure {
        let message = format!("{} not supported as output format", self.name());
        Failure::new(failure::BAD_FEATURE, message)
    }
}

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
    fn took(&self) -> String {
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
    MemberAdd(pb::MemberAddResponse),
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

/// Prints to stdout in one format.
#[derive(Clone, Debug)]
pub struct Output {
    pub format: Format,
    pub hex: bool,
    /// In the `simple` format, prints values without keys.
    pub value_only: bool,
}

impl Output {
    pub fn new(format: Format, hex: bool) -> Self {
        Self { format, hex, value_only: false }
    }

    pub fn print(&self, reply: &Reply) -> Result<(), Failure> {
        let bytes = match self.format {
            Format::Simple => simple::render(reply, self),
            Format::Fields => fields::render(reply, self.hex)?.into_bytes(),
            Format::Json => json::render(reply, self.hex).into_bytes(),
            Format::Protobuf => protobuf::render(reply)?,
            Format::Table => table::render(reply)?.into_bytes(),
        };
        write_out(&bytes)
    }
}

/// Writes to stdout. A closed pipe ends the command without a message.
pub fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = out.write_all(bytes).and_then(|()| out.flush());
    match written {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            Err(Failure::silent(failure::ERROR))
        }
        written => Ok(written?),
    }
}

/// Joins lines, escaping control characters so that text from a state machine or module cannot add
/// lines.
pub fn joined(lines: &[String]) -> String {
    lines.iter().map(|line| instar_config::logging::one_line(line)).collect::<Vec<_>>().join("\n")
}

/// Writes a line to stdout.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    write_out(format!("{}\n", text.as_ref()).as_bytes())
}
