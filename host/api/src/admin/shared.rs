//! The state that the backends of all worker threads share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_config::Environment;
use instar_node::Node;
use instar_node::archive::Progress;
use instar_node::backup::LastBackup;
use instar_node::history_size::LiveBytesMeter;
use instar_node::scheduler::Scheduler;
use instar_runtime::{CallError, ComponentRegistry, Fault, LocalFailure, QueryError};
use instar_storage::{StorageError, Views};
use proto::instar::v1::ModuleContents;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::error::RequestError;
use crate::limits::QUERY_RESPONSE_BYTES;

#[derive(Clone)]
pub struct Shared {
    pub node: Arc<Node>,
    pub archive: Option<Arc<Progress>>,
    pub last_backup: Arc<LastBackup>,
    pub live_bytes: Arc<LiveBytesMeter>,
    pub views: Views,
    pub scheduler: Arc<Scheduler>,
    pub machines: Arc<ComponentRegistry>,
    pub module_meter: Arc<ModuleMeter>,
    /// The directory with the member's data files.
    pub files: PathBuf,
    pub dry_run_request: Arc<parking_lot::Mutex<Option<DryRunRequest>>>,
    pub max_txn_ops: u32,
    pub request_timeout: Duration,
}

/// The last dry run that `finalise` has asked for on this member.
#[derive(Clone, Copy)]
pub struct DryRunRequest {
    pub(crate) digest: instar_apply::MachineDigest,
    /// The log index that the dry run's state must have reached for its report to count.
    pub(crate) index: u64,
    pub(crate) at: Instant,
}

/// The state of `module_usage`.
#[derive(Default)]
pub struct ModuleMeter {
    pub(crate) latest: watch::Sender<BTreeMap<String, ModuleContents>>,
    /// When the next measurement may begin. The task that makes it holds the lock.
    pub(crate) turn: Arc<Mutex<Option<Instant>>>,
}

impl Shared {
    /// Until then, a member of the previous release would reject this release's new commands, and diverge.
    pub(crate) fn is_upgrade_finalised(&self) -> Result<bool, RequestError> {
        let slots = instar_apply::slots(&*self.views.latest());
        let slots = slots.map_err(|error| self.storage_error(&error))?;
        Ok(Environment::parse(&slots.environment) == Some(Environment::NEWEST))
    }

    /// Converts a query error. After a storage error the member stops, or goes out of service until
    /// it is repaired.
    pub(crate) fn query_error(&self, error: QueryError) -> RequestError {
        match error {
            QueryError::Rejected(rejection) => RequestError::Rejected(rejection),
            QueryError::Failed(CallError::Local(LocalFailure::Storage(error))) => {
                self.storage_error(&error)
            }
            QueryError::Failed(CallError::Fault(fault)) => {
                match instar_apply::slots(&*self.views.latest()) {
                    // The rollback that the fault causes may be applied already.
                    Ok(slots) => {
                        fault_error(fault, slots.on_probation || slots.rolled_back.is_some())
                    }
                    Err(error) => self.storage_error(&error),
                }
            }
            other => RequestError::Unavailable(other.to_string()),
        }
    }

    pub(crate) fn storage_error(&self, error: &StorageError) -> RequestError {
        self.node.status.exit.storage_failed(error);
        if error.is_damage() {
            RequestError::Unavailable(error.to_string())
        } else {
            RequestError::Stopped
        }
    }
}

/// A fault is the same on every member, so a retry helps only if another state machine takes over.
fn fault_error(fault: Fault, may_roll_back: bool) -> RequestError {
    let cause = if fault.is_answer_too_long() {
        format!("the response would exceed {} MiB", QUERY_RESPONSE_BYTES >> 20)
    } else if fault.is_out_of_memory() {
        // A transaction's response is built in the state machine's memory.
        "the read needs more memory than the state machine has".to_owned()
    } else if may_roll_back {
        return RequestError::Unavailable(CallError::Fault(fault).to_string());
    } else {
        return RequestError::Internal(CallError::Fault(fault).to_string());
    };
    RequestError::read_too_large(&cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_retried_only_if_a_rollback_may_cure_it() {
        let RequestError::Rejected(rejection) = fault_error(Fault::answer_too_long(), true) else {
            panic!("clients would retry the read");
        };
        let message = "instar: the response would exceed 512 MiB; set a limit and read in pages, \
                       or use RangeStream";
        assert_eq!((rejection.code, rejection.message.as_str()), (8, message));
        assert!(matches!(fault_error(Fault::new("another"), true), RequestError::Unavailable(_)));
        assert!(matches!(fault_error(Fault::new("another"), false), RequestError::Internal(_)));
    }
}
