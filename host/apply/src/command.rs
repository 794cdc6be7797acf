//! The context, rejections and argument checks that all host commands share.
//!
//! In environment version 3, rejection texts are hashed into the state digest. Changing one makes
//! members with different binaries diverge.

use instar_runtime::{Description, Rejection};
use instar_storage::host_table::digest_name;
use instar_storage::{StorageError, Tables};
use proto::instar::log as pb;

use super::host_table::{MachineDigest, blob, is_whole};

/// gRPC status codes.
pub(crate) const INVALID_ARGUMENT: u32 = 3;
pub(crate) const NOT_FOUND: u32 = 5;
pub(crate) const PERMISSION_DENIED: u32 = 7;
pub const RESOURCE_EXHAUSTED: u32 = 8;
pub const FAILED_PRECONDITION: u32 = 9;
pub(crate) const ABORTED: u32 = 10;
pub(crate) const INTERNAL: u32 = 13;

/// etcd's message for a write that does not fit.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// The facts about the cluster that a host command needs. They are the same on every member.
pub struct CommandContext<'a> {
    pub active: MachineDigest,
    pub description: &'a Description,
    pub voters: Vec<u64>,
    /// The execution environments that all voters support.
    pub environments: Vec<String>,
}

/// A host command failed: it was rejected, or storage failed.
pub enum Failed {
    Rejected(Rejection),
    Storage(StorageError),
}

impl From<StorageError> for Failed {
    fn from(error: StorageError) -> Self {
        Failed::Storage(error)
    }
}

impl From<Rejection> for Failed {
    fn from(rejection: Rejection) -> Self {
        Failed::Rejected(rejection)
    }
}

/// Builds the rejection of a host command. The message should say what to do.
pub fn reject(code: u32, message: impl Into<String>) -> Rejection {
    Rejection { code, message: format!("instar: {}", message.into()) }
}

/// The rejection of a command that this binary, or the cluster's environment, does not have.
pub(crate) fn unknown_command() -> Rejection {
    reject(INVALID_ARGUMENT, "this is no command that this version knows")
}

/// Rejects the command unless `expected` is the active machine.
pub(crate) fn expect_active(
    expected: &[u8],
    context: &CommandContext<'_>,
) -> Result<(), Rejection> {
    if expected == context.active {
        return Ok(());
    }
    let active = digest_name(&context.active);
    Err(reject(
        FAILED_PRECONDITION,
        format!(
            "{active} is active, and not the machine that was expected: list them, and decide again"
        ),
    ))
}

pub(crate) fn digest_of(bytes: &[u8]) -> Result<MachineDigest, Rejection> {
    bytes.try_into().map_err(|_| reject(INVALID_ARGUMENT, "a machine's digest has 32 bytes"))
}

/// The record of a fully uploaded machine or module. Rejects the command if there is none.
pub(crate) fn whole(
    tables: &impl Tables,
    digest: &MachineDigest,
    for_module: bool,
) -> Result<pb::Blob, Failed> {
    match blob(tables, digest)? {
        Some(blob) if is_whole(&blob) && blob.for_module == for_module => Ok(blob),
        _ => {
            let (what, name) = (if for_module { "the module " } else { "" }, digest_name(digest));
            let message = format!("{what}{name} is not there, or not whole: put it first");
            Err(reject(NOT_FOUND, message).into())
        }
    }
}
