//! Background maintenance that the leader proposes step by step: schema migration, module and
//! component removal, and the machine's own tasks, such as compaction.
//!
//! One step is in flight at a time. A step of the machine also waits for the disk, so that
//! maintenance does not starve client requests.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use instar_storage::{StorageError, Views};
use proto::instar::log::host_command::Kind;

use crate::apply::component_gc;
use crate::apply::handles::Handle;
use crate::apply::machine::schema;
use crate::apply::module::removal;
use crate::raft::status::MemberStatus;
use crate::runtime::{ActiveQuerier, CallError, LocalFailure, QueryError};

/// The poll interval of an idle leader. An outcome with pending work wakes it at once.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// The longest wait for a checkpoint in progress, during which reads are slow. It is bounded
/// because the disk is never idle under constant writes.
const DISK_WAIT: Duration = Duration::from_millis(20);
/// How many steps may be taken per checkpoint. Each can dirty hundreds of pages, and applying would
/// block if the disk fell too far behind.
const MAX_STEPS_PER_CHECKPOINT: u32 = 16;

/// The task that proposes the steps. It runs on the Raft runtime.
pub struct LeaderTasks {
    reader: ActiveQuerier,
    views: Views,
    status: Arc<MemberStatus>,
    /// The node's own handle, on the Raft runtime.
    handle: Arc<Handle>,
}

/// Counts the steps since the last checkpoint.
#[derive(Default)]
struct DiskThrottle {
    persisted: u64,
    steps: u32,
}

impl DiskThrottle {
    /// Waits until another step is allowed.
    async fn step(&mut self, status: &MemberStatus) {
        let on_disk = status.wait_persisted();
        match self.steps < MAX_STEPS_PER_CHECKPOINT {
            true => drop(tokio::time::timeout(DISK_WAIT, on_disk).await),
            false => on_disk.await,
        }
        let persisted = status.persisted();
        if persisted != self.persisted {
            *self = Self { persisted, steps: 0 };
        }
        self.steps += 1;
    }
}

impl LeaderTasks {
    pub fn new(
        reader: ActiveQuerier,
        views: Views,
        status: Arc<MemberStatus>,
        handle: Arc<Handle>,
    ) -> Self {
        Self { reader, views, status, handle }
    }

    pub async fn run(mut self) {
        let mut throttle = DiskThrottle::default();
        let mut pending = self.status.subscribe_task_pending();
        loop {
            // `|` gives removals and the machine's tasks one step each per round, so that none
            // starves.
            if self.status.leads()
                && (self.migrate().await
                    | self.remove_modules().await
                    | self.remove_superseded().await
                    | self.step(&mut throttle).await)
            {
                continue;
            }
            tokio::select! {
                changed = pending.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Proposes the next step of a schema migration.
    async fn migrate(&self) -> bool {
        let slots = crate::apply::slots(&*self.views.latest());
        self.propose(slots.map(|slots| schema::next_step(&slots).map(Kind::MigrateStep))).await
    }

    /// Proposes the next step of a module's removal.
    async fn remove_modules(&self) -> bool {
        let step = removal::next_step(&*self.views.latest());
        self.propose(step.map(|step| step.map(Kind::RemoveModuleStep))).await
    }

    /// Proposes the next step of removing a superseded component.
    async fn remove_superseded(&self) -> bool {
        let step = component_gc::next_step(&*self.views.latest());
        self.propose(step.map(|step| step.map(Kind::RemoveComponentStep))).await
    }

    /// Proposes the command, if there is one. Returns true if it succeeded.
    async fn propose(&self, due: Result<Option<Kind>, StorageError>) -> bool {
        let command = match due {
            Ok(Some(command)) => command,
            Ok(None) => return false,
            Err(error) => {
                self.status.storage_failed(&error);
                return false;
            }
        };
        match self.handle.propose_for_host(command).await {
            Ok(outcome) => outcome.response.is_ok(),
            Err(error) => {
                logging::debug!(%error, "proposing a leader task failed; retrying");
                false
            }
        }
    }

    /// Proposes the machine's next maintenance step. Returns false if there is none or it failed.
    async fn step(&mut self, throttle: &mut DiskThrottle) -> bool {
        let command = match self.reader.next_task(&self.views.latest()) {
            Ok(Some(command)) => command,
            Ok(None) => return false,
            Err(QueryError::Failed(CallError::Local(LocalFailure::Storage(error)))) => {
                self.status.storage_failed(&error);
                return false;
            }
            Err(error) => {
                tracing::warn!(error = %error, "cannot get the state machine's next maintenance step");
                return false;
            }
        };
        // If the wait makes the command stale, it is a no-op, as when two leaders propose it.
        throttle.step(&self.status).await;
        match self.handle.propose(command).await.map(|outcome| outcome.response) {
            Ok(Ok(_)) => true,
            Ok(Err(rejection)) => {
                tracing::warn!(
                    reason = rejection.message,
                    "the state machine rejected a maintenance step"
                );
                // Back off: an immediate retry would be rejected too, and would flood the log.
                tokio::time::sleep(IDLE_INTERVAL).await;
                false
            }
            Err(error) => {
                logging::debug!(error = %error, "proposing a maintenance step failed; retrying");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
