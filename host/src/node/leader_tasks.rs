//! The leader's errands for the machine: a compaction, for one, goes through the log step by step.
//!
//! One command at a time, the next when the last is applied and the disk has rest, so that upkeep never takes more than its
//! turn.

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

/// How often a leader with nothing to do looks again; what wakes it at once is an outcome that leaves work.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long a step waits at most for the disk to be done with what others wrote: reading takes long meanwhile, but where
/// others write all the time, the disk has no rest.
const DISK_REST: Duration = Duration::from_millis(20);
/// How many steps may be ahead of the disk. Each can leave it hundreds of pages; if it could not keep up, applying would
/// stop for it at last.
const STEPS_AHEAD: u32 = 16;

/// The task that asks the machine for its next command. It runs on the raft runtime.
pub struct Upkeep {
    pub reader: ActiveQuerier,
    pub views: Views,
    pub progress: Arc<MemberStatus>,
    /// A shard of its own, whose runtime is raft's.
    pub shard: Arc<Handle>,
}

/// The steps since the state last came to the disk.
#[derive(Default)]
struct Ahead {
    persisted: u64,
    steps: u32,
}

impl Ahead {
    /// Waits until one more is not too many.
    async fn step(&mut self, progress: &MemberStatus) {
        let on_disk = progress.wait_persisted();
        match self.steps < STEPS_AHEAD {
            true => drop(tokio::time::timeout(DISK_REST, on_disk).await),
            false => on_disk.await,
        }
        let persisted = progress.persisted();
        if persisted != self.persisted {
            *self = Self { persisted, steps: 0 };
        }
        self.steps += 1;
    }
}

impl Upkeep {
    pub async fn run(mut self) {
        let mut ahead = Ahead::default();
        let mut pending = self.progress.subscribe_task_pending();
        loop {
            // By turns, so that none waits for another's end.
            if self.progress.leads()
                && (self.migrate().await
                    | self.remove_modules().await
                    | self.remove_superseded().await
                    | self.step(&mut ahead).await)
            {
                continue;
            }
            tokio::select! {
                changed = pending.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Proposes the next step of the rows' way to another schema.
    async fn migrate(&self) -> bool {
        let slots = crate::apply::slots(&*self.views.latest());
        self.propose(slots.map(|slots| schema::next_step(&slots).map(Kind::MigrateStep))).await
    }

    /// Proposes the next step of a module's removal.
    async fn remove_modules(&self) -> bool {
        let step = removal::next_step(&*self.views.latest());
        self.propose(step.map(|step| step.map(Kind::RemoveModuleStep))).await
    }

    /// The same for components that others have taken the place of.
    async fn remove_superseded(&self) -> bool {
        let step = component_gc::next_step(&*self.views.latest());
        self.propose(step.map(|step| step.map(Kind::RemoveComponentStep))).await
    }

    /// Proposes what is due, if anything is, and says whether it was carried out.
    async fn propose(&self, due: Result<Option<Kind>, StorageError>) -> bool {
        let command = match due {
            Ok(Some(command)) => command,
            Ok(None) => return false,
            Err(error) => {
                self.progress.storage_failed(&error);
                return false;
            }
        };
        match self.shard.propose_for_host(command).await {
            Ok(outcome) => outcome.response.is_ok(),
            Err(error) => {
                logging::debug!(%error, "an errand of the host's own has to wait");
                false
            }
        }
    }

    /// Proposes one command; false if there is none, or it did not come through.
    async fn step(&mut self, ahead: &mut Ahead) -> bool {
        let command = match self.reader.next_task(&self.views.latest()) {
            Ok(Some(command)) => command,
            Ok(None) => return false,
            Err(QueryError::Failed(CallError::Local(LocalFailure::Storage(error)))) => {
                self.progress.storage_failed(&error);
                return false;
            }
            Err(error) => {
                tracing::warn!(error = %error, "the machine cannot say what upkeep it needs");
                return false;
            }
        };
        // What comes late by this does nothing, as where two leaders propose it.
        ahead.step(&self.progress).await;
        match self.shard.propose(command).await.map(|outcome| outcome.response) {
            Ok(Ok(_)) => true,
            Ok(Err(rejection)) => {
                tracing::warn!(reason = rejection.message, "the machine's upkeep gets no further");
                // It would be the same again, as often as the log can take it in.
                tokio::time::sleep(IDLE_INTERVAL).await;
                false
            }
            Err(error) => {
                logging::debug!(error = %error, "the machine's upkeep has to wait");
                false
            }
        }
    }
}
