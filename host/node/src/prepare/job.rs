//! Runs dry runs in the background, one at a time, and publishes their progress.
//!
//! A dry run holds its view until it ends, which retains the rows that are overwritten meanwhile. A
//! queued dry run therefore releases its view, and takes the latest view when it starts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_apply::machine::trial::Room;
use instar_apply::machine::upload_views::UploadViews;
use instar_apply::machine::{load, schema};
use instar_env::thread::spawn_blocking;
use instar_runtime::{ComponentRegistry, Machine};
use instar_storage::{View, Views};
use proto::instar::log as pb;
use proto::instar::v1::dry_run::Status;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;

use super::dry_run::{self, Report, Subject};
use super::refusal::Refusal;
use super::replay::Recent;
use crate::background::{self, Cancellation};
use crate::limits::DRY_RUN_MEMORY_BYTES;

/// A dry run that ends sooner makes a single report.
const FIRST_REPORT: Duration = Duration::from_secs(2);
/// Each report is a log entry.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What all dry runs of a member share.
pub struct Runner {
    pub registry: Arc<ComponentRegistry>,
    pub views: Views,
    /// Wakes the `Preparer`.
    pub upload_views: Arc<UploadViews>,
    /// For the copy of the state that a large migration needs.
    pub directory: PathBuf,
    /// The member's memory limit.
    pub memory_bytes: u64,
    /// The lock that allows one dry run at a time. A dry run holds it until its thread has ended.
    pub turn: Arc<Mutex<()>>,
}

/// A dry run in progress, or its result. Dropping it cancels the run.
pub struct Job {
    latest: watch::Receiver<Option<Result<Report, Refusal>>>,
    task: JoinHandle<()>,
}

impl Job {
    /// `None` until the first report is due.
    pub fn latest(&self) -> Option<Result<Report, Refusal>> {
        self.latest.borrow().clone()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The slots of a view, and the machine that was active in it, which may no longer be active.
/// Returns `None` if that machine is no longer compiled here.
pub fn slots_and_machine(
    registry: &ComponentRegistry,
    view: &View,
) -> Option<(pb::Slots, Machine)> {
    Some((instar_apply::slots(view).ok()?, registry.compiled(&view.applied_state().machine)?))
}

impl Runner {
    /// Starts the dry run of a machine that can take over on `view`, whose rows have `from_schema`.
    pub fn start(
        self: &Arc<Self>,
        machine: Machine,
        (view, from_schema): (Arc<View>, u32),
        recent: Recent,
    ) -> Job {
        let (sender, latest) = watch::channel(None);
        let runner = self.clone();
        let upload_views = self.upload_views.clone();
        let publish = move |report| {
            sender.send_replace(Some(report));
            upload_views.notify();
        };
        let task = tokio::spawn(async move {
            let first_report = Instant::now() + FIRST_REPORT;
            let turn = || runner.turn.clone().lock_owned();
            let (turn, view) = match tokio::time::timeout(FIRST_REPORT, turn()).await {
                Ok(turn) => (turn, view),
                Err(_) => {
                    drop(view);
                    let mut waiting = Report::new(Status::Running, &machine, from_schema);
                    "waiting for another dry run".clone_into(&mut waiting.dry_run.detail);
                    publish(Ok(waiting));
                    (turn().await, runner.views.latest())
                }
            };
            // The apply thread may come to wait for the same code, so it is not compiled at low priority.
            let compiling = spawn_blocking(move || runner.subject(&machine, view, recent.commands));
            let subject = match compiling.await.map_err(Refusal::aborted).flatten() {
                Ok(subject) => subject,
                Err(refusal) => return publish(Err(refusal)),
            };
            let publish = move |mut result: Result<Report, Refusal>| {
                if let (Ok(report), false) = (&mut result, recent.is_whole) {
                    // Other members have replayed other entries.
                    report.rehearsal = report.rehearsal.filter(|it| it.entries == 0);
                }
                publish(result);
            };
            let interim = publish.clone();
            let work = move |cancellation: &Cancellation| {
                let _turn = turn;
                let mut due = first_report;
                let mut observer = |report: &Report| {
                    if Instant::now() >= due {
                        interim(Ok(report.clone()));
                        due = Instant::now() + REPORT_INTERVAL;
                    }
                    cancellation.check()
                };
                dry_run::run(&subject, &mut observer).map_err(Refusal::aborted)
            };
            publish(background::run("dry-run", work).await.map_err(Refusal::aborted).flatten());
        });
        Job { latest, task }
    }

    /// Blocks until both machines are compiled for the state's environment.
    pub(super) fn subject(
        &self,
        machine: &Machine,
        view: Arc<View>,
        commands: Vec<instar_runtime::Entry>,
    ) -> Result<Subject, Refusal> {
        let replaced = || Refusal::aborted("another state machine has taken over");
        let (slots, active) = slots_and_machine(&self.registry, &view).ok_or_else(replaced)?;
        if machine.description().schema_version < schema::of_rows(&slots, active.description()) {
            return Err(replaced());
        }
        let trusted = if slots.on_probation {
            load::obtain(&*view, &self.registry, &slots.previous).map_err(Refusal::aborted)?
        } else {
            active.clone()
        };
        let machine = load::as_activated(&slots, active.description(), machine);
        machine.compile()?;
        Ok(Subject {
            machine,
            trusted: load::runnable(&slots, &trusted).map_err(Refusal::aborted)?,
            slots,
            view,
            commands,
            room: Room {
                memory_bytes: DRY_RUN_MEMORY_BYTES.min(self.memory_bytes / 8),
                directory: self.directory.clone(),
            },
            member_memory_bytes: self.memory_bytes,
        })
    }
}
