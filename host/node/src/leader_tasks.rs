//! Background maintenance that the leader proposes step by step: schema migration, module and
//! component removal, and the machine's own tasks, such as compaction.
//!
//! The state alone determines each task's next step, so a new leader continues where the previous
//! one stopped. The four tasks run independently: one that fails or waits does not delay the others.

mod pipeline;

use std::sync::Arc;
use std::time::Duration;

use instar_apply::component_gc;
use instar_apply::handles::Handle;
use instar_apply::machine::schema;
use instar_apply::module::removal;
use instar_config::logging;
use instar_env::{Bug, tick};
use instar_metrics::metrics;
use instar_raft::status::MemberStatus;
use instar_raft::types::Command;
use instar_runtime::{ActiveQuerier, CallError, LocalFailure, QueryError};
use instar_storage::{StorageError, View, Views};
use proto::instar::log::host_command::Kind;

use self::pipeline::{Activity, StepError};

/// The poll interval of an idle leader, and the backoff after a failed step. An outcome with pending
/// work wakes an idle leader at once.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Proposes the steps. It runs on the Raft runtime.
pub struct LeaderTasks {
    pub views: Views,
    pub status: Arc<MemberStatus>,
    /// The node's own handle, on the Raft runtime.
    pub handle: Arc<Handle>,
}

impl LeaderTasks {
    pub async fn run(self, mut reader: ActiveQuerier) {
        tokio::join!(
            self.run_task("schema migration", |view| {
                // A migration may add data, whereas the other tasks free space.
                if self.status.room.bytes() == 0 {
                    return None;
                }
                let slots = instar_apply::slots(&**view);
                self.host_step(slots.map(|slots| schema::next_step(&slots)), Kind::MigrateStep)
            }),
            self.run_task("module removal", |view| {
                self.host_step(removal::next_step(&**view), Kind::RemoveModuleStep)
            }),
            self.run_task("component removal", |view| {
                self.host_step(component_gc::next_step(&**view), Kind::RemoveComponentStep)
            }),
            self.run_task("state machine", |view| self.machine_step(&mut reader, view)),
        );
    }

    /// Proposes the steps that `next_step` returns, whenever this member leads.
    async fn run_task(&self, task: &str, mut next_step: impl FnMut(&Arc<View>) -> Option<Command>) {
        let mut pending = self.status.subscribe_task_pending();
        loop {
            let next = || {
                if Bug::LeaderTasksNotResumed.is_planted() && self.status.leader.term() > 1 {
                    return None;
                }
                if self.status.leader.leads() { next_step(&self.views.latest()) } else { None }
            };
            let submit = |step| self.submit(step);
            let steps = pipeline::run(next, submit, || self.activity(), &self.status.checkpoints);
            if let Err(error) = steps.await {
                match error {
                    StepError::Rejected(reason) => {
                        tracing::warn!(task, reason, "a maintenance step was rejected");
                    }
                    StepError::Failed(error) => {
                        logging::debug!(task, %error, "proposing a maintenance step failed; retrying");
                    }
                }
                // An immediate retry would fail too, and would flood the log.
                tokio::time::sleep(IDLE_INTERVAL).await;
                continue;
            }
            tokio::select! {
                changed = pending.changed() => if changed.is_err() { return },
                () = tick::sleep(IDLE_INTERVAL) => {}
            }
        }
    }

    fn activity(&self) -> Activity {
        let view = self.views.latest();
        Activity {
            has_followers: !self.status.members.is_alone(),
            put_rows: view.size().put_rows(),
            put_bytes: view.size().put_bytes(),
        }
    }

    /// Proposes a step at once. The future returns how long applying it took.
    fn submit(&self, step: Command) -> impl Future<Output = Result<Duration, StepError>> + use<> {
        let applied = self.handle.submit_background(step);
        async move {
            let (outcome, apply_time) = applied.await.map_err(StepError::Failed)?;
            if outcome.fault.is_some() {
                metrics().guest.maintenance_failures.inc();
            }
            let response = outcome.response.map(|_| apply_time);
            response.map_err(|rejection| StepError::Rejected(rejection.message))
        }
    }

    fn host_step<S>(
        &self,
        step: Result<Option<S>, StorageError>,
        kind: fn(S) -> Kind,
    ) -> Option<Command> {
        match step {
            Ok(step) => Some(Command::of_host(kind(step?))),
            Err(error) => {
                self.status.exit.storage_failed(&error);
                None
            }
        }
    }

    fn machine_step(&self, reader: &mut ActiveQuerier, view: &Arc<View>) -> Option<Command> {
        match reader.next_task(view) {
            Ok(step) => step.map(|request| Command { request, ..Command::default() }),
            Err(QueryError::Failed(CallError::Local(LocalFailure::Storage(error)))) => {
                self.status.exit.storage_failed(&error);
                None
            }
            Err(error) => {
                metrics().guest.maintenance_failures.inc();
                tracing::warn!(error = %error, "cannot get the state machine's next maintenance step");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests;
