//! Derives the next step of an upgrade from the state.
//!
//! The order is: the environment, the state machine, each module, and the record that nothing is left.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::host_table;
use instar_apply::machine::upgrade::{has_activated, is_upgrade_on_probation};
use instar_apply::machine::{environment, schema};
use instar_config::machine_library::is_older;
use instar_config::{Environment, PRODUCT_VERSION};
use instar_runtime::{BUILT_IN_VERSION, ComponentRegistry};
use instar_storage::{DiskBudget, StorageError, View};
use parking_lot::Mutex;
use proto::instar::log::{ModuleSlot, Ready, Slots, UpgradeProgress};
use proto::instar::v1::dry_run::Status;
use proto::instar::v1::upgrade_wait::Reason;
use proto::instar::v1::{OutdatedComponent, UpgradeWait};

use super::outdated::{Finder, Outdated, Successor};

/// An upload leaves this multiple of its size free, so that it is never what fills a disk or the quota.
const SPACE_FACTOR: u64 = 4;
const DISABLED: &str = "it is disabled";
const ROLLED_BACK: &str = "its successor was rolled back";

pub fn wait_for(reason: Reason, detail: String) -> UpgradeWait {
    UpgradeWait { reason: reason.into(), detail }
}

#[derive(Clone, Debug)]
pub enum Step {
    /// Moves to the newest environment, and records that the upgrade has begun.
    Begin,
    UploadMachine(Successor),
    ActivateMachine(Successor),
    FinaliseMachine,
    /// Checks the module's settings first.
    UploadModule(Box<ModuleSlot>, Successor),
    ActivateModule(Box<ModuleSlot>, Successor),
    Complete,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let machine = format_args!("state machine {BUILT_IN_VERSION}");
        match self {
            Self::Begin => write!(f, "the switch to {}", Environment::NEWEST),
            Self::UploadMachine(_) => write!(f, "the upload of {machine}"),
            Self::ActivateMachine(_) => write!(f, "the activation of {machine}"),
            Self::FinaliseMachine => write!(f, "the finalisation of {machine}"),
            Self::UploadModule(slot, _) => write!(f, "the upload of module {}", slot.name),
            Self::ActivateModule(slot, _) => write!(f, "the activation of module {}", slot.name),
            Self::Complete => write!(f, "the record that it is complete"),
        }
    }
}

#[derive(Default)]
pub struct Plan {
    pub slots: Slots,
    /// `None` once the upgrade is complete.
    pub step: Option<Step>,
    /// What the state lacks for that step.
    pub wait: Option<UpgradeWait>,
    /// The outdated components that stay.
    pub left: Vec<OutdatedComponent>,
}

/// The record of the upgrade to this release, or to a later one.
pub fn progress(slots: &Slots) -> Option<&UpgradeProgress> {
    slots.upgrade.as_ref().filter(|it| !is_older(&it.release, PRODUCT_VERSION))
}

pub fn is_complete(slots: &Slots) -> bool {
    progress(slots).is_some_and(|it| it.is_complete)
}

/// What becomes of an outdated component.
enum Fate {
    Next(Step, Option<UpgradeWait>),
    Left(String),
}

/// How far the voters are with a successor.
enum Preparation {
    NotUploaded(Option<UpgradeWait>),
    Awaited(UpgradeWait),
    Failed(String),
    Ready(Vec<Ready>),
}

/// The state that a plan is made for.
struct Subject<'a> {
    view: &'a View,
    slots: &'a Slots,
    voters: &'a [u64],
    /// What the disks and the quota have left.
    room_bytes: u64,
}

pub struct Planner {
    machines: Arc<ComponentRegistry>,
    finder: Finder,
    budget: DiskBudget,
    /// Why a check on this member has ruled out the successor of a module, by that module's digest. Another
    /// leader repeats the check.
    refused: Mutex<BTreeMap<Bytes, String>>,
}

impl Planner {
    pub fn new(machines: Arc<ComponentRegistry>, budget: DiskBudget) -> Self {
        let finder = Finder::new(machines.clone());
        Self { machines, finder, budget, refused: Mutex::default() }
    }

    /// Makes later plans leave a module.
    pub fn leave(&self, slot: &ModuleSlot, reason: String) {
        self.refused.lock().insert(slot.digest.clone(), reason);
    }

    /// `disk_bytes` is the room that the disks have for new data.
    pub fn plan(&self, view: &View, voters: &[u64], disk_bytes: u64) -> Result<Plan, StorageError> {
        let slots = host_table::slots(view)?;
        let in_use_bytes = view.size().in_use_bytes();
        let quota_left =
            self.budget.quota_bytes().map_or(u64::MAX, |it| it.saturating_sub(in_use_bytes));
        let subject =
            Subject { view, slots: &slots, voters, room_bytes: disk_bytes.min(quota_left) };
        let machine = self.finder.machine().map(|it| (None, it));
        let modules = self.finder.modules(view)?.into_iter().map(|(slot, it)| (Some(slot), it));
        let (mut next, mut left) = (None, Vec::new());
        for (slot, Outdated { listed, successor }) in machine.into_iter().chain(modules) {
            let fate = match (successor, slot) {
                (None, _) => Fate::Left(listed.reason.clone()),
                (Some(successor), None) => self.fate_of_machine(&subject, successor)?,
                (Some(successor), Some(slot)) => {
                    self.fate_of_module(&subject, slot.into(), successor)?
                }
            };
            match fate {
                Fate::Left(reason) => left.push(OutdatedComponent { reason, ..listed }),
                Fate::Next(..) if is_complete(&slots) => {
                    left.push(OutdatedComponent {
                        reason: recorded_reason(&slots, &listed.digest),
                        ..listed
                    });
                }
                Fate::Next(step, wait) => next = next.or(Some((step, wait))),
            }
        }
        let has_work = next.is_some() || environment::of(&slots) < Environment::NEWEST;
        let (step, wait) = match next {
            _ if is_complete(&slots) => return Ok(Plan { slots, step: None, wait: None, left }),
            _ if is_upgrade_on_probation(&slots) => (Step::FinaliseMachine, None),
            _ if has_work && progress(&slots).is_none() => (Step::Begin, None),
            Some(next) => next,
            None => (Step::Complete, None),
        };
        Ok(Plan { wait: wait_for_operator(&slots).or(wait), step: Some(step), slots, left })
    }

    fn fate_of_machine(
        &self,
        subject: &Subject,
        successor: Successor,
    ) -> Result<Fate, StorageError> {
        let slots = subject.slots;
        let was_rolled_back =
            slots.rolled_back.as_ref().is_some_and(|it| it.machine == successor.digest[..]);
        if was_rolled_back || has_activated(slots, &successor.digest) {
            return Ok(Fate::Left(ROLLED_BACK.to_owned()));
        }
        let reports =
            match subject.preparation(&successor, &format!("state machine {BUILT_IN_VERSION}"))? {
                Preparation::NotUploaded(wait) => {
                    return Ok(Fate::Next(Step::UploadMachine(successor), wait));
                }
                Preparation::Awaited(wait) => {
                    return Ok(Fate::Next(Step::ActivateMachine(successor), Some(wait)));
                }
                Preparation::Failed(reason) => return Ok(Fate::Left(reason)),
                Preparation::Ready(reports) => reports,
            };
        let active = self.machines.active();
        let fits = reports
            .iter()
            .try_for_each(|it| schema::check_successor(slots, active.description(), it));
        Ok(match fits.and_then(|()| schema::compare_dry_runs(reports.iter())) {
            Ok(()) => Fate::Next(Step::ActivateMachine(successor), None),
            Err(reason) => Fate::Left(format!("its successor cannot take over: {reason}")),
        })
    }

    fn fate_of_module(
        &self,
        subject: &Subject,
        slot: Box<ModuleSlot>,
        successor: Successor,
    ) -> Result<Fate, StorageError> {
        if !slot.enabled {
            return Ok(Fate::Left(DISABLED.to_owned()));
        }
        if slot.previous == successor.digest[..] || has_activated(subject.slots, &successor.digest)
        {
            return Ok(Fate::Left(ROLLED_BACK.to_owned()));
        }
        if let Some(reason) = self.refused.lock().get(&slot.digest) {
            return Ok(Fate::Left(reason.clone()));
        }
        Ok(match subject.preparation(&successor, &format!("module {}", slot.name))? {
            Preparation::NotUploaded(wait) => Fate::Next(Step::UploadModule(slot, successor), wait),
            Preparation::Awaited(wait) => {
                Fate::Next(Step::ActivateModule(slot, successor), Some(wait))
            }
            Preparation::Failed(reason) => Fate::Left(reason),
            Preparation::Ready(_) => Fate::Next(Step::ActivateModule(slot, successor), None),
        })
    }
}

impl Subject<'_> {
    fn preparation(&self, successor: &Successor, title: &str) -> Result<Preparation, StorageError> {
        let Some(blob) =
            host_table::blob(self.view, &successor.digest)?.filter(host_table::is_whole)
        else {
            let needed_bytes = SPACE_FACTOR * successor.component.len() as u64;
            let detail = format!(
                "{} KiB of space for {title}: compact, free disk space, or raise --quota-backend-bytes",
                needed_bytes >> 10
            );
            let wait = (self.room_bytes < needed_bytes).then(|| wait_for(Reason::Space, detail));
            return Ok(Preparation::NotUploaded(wait));
        };
        let mut reports = host_table::readiness(self.view, &successor.digest)?;
        // A report on an earlier upload is about to be replaced.
        reports.retain(|_, it| it.dry_run.as_ref().is_none_or(|run| run.upload == blob.number));
        let mut ready = Vec::new();
        for id in self.voters {
            let awaited = |reason, detail| Ok(Preparation::Awaited(wait_for(reason, detail)));
            let Some(report) = reports.remove(id) else {
                return awaited(Reason::Step, format!("member {id:x} to compile {title}"));
            };
            let refusal = &report.refusal;
            match report.dry_run.as_ref().map(|it| it.status()) {
                Some(Status::Failed) => {
                    return Ok(Preparation::Failed(format!(
                        "the dry run of its successor has failed: {refusal}"
                    )));
                }
                Some(Status::Running) => {
                    return awaited(
                        Reason::Step,
                        format!("the dry run of {title} on member {id:x}"),
                    );
                }
                _ if !refusal.is_empty() => {
                    return awaited(
                        Reason::Component,
                        format!("member {id:x}, which cannot run {title}: {refusal}"),
                    );
                }
                _ => ready.push(report),
            }
        }
        Ok(Preparation::Ready(ready))
    }
}

/// Why the complete upgrade has not replaced a component.
fn recorded_reason(slots: &Slots, digest: &Bytes) -> String {
    let left = slots.upgrade.iter().flat_map(|it| &it.left).find(|it| it.digest == *digest);
    match left.map(|it| it.reason.as_str()) {
        None => "it was activated after the upgrade",
        Some(DISABLED) => "it was disabled during the upgrade",
        Some(reason) => reason,
    }
    .to_owned()
}

pub fn wait_for_operator(slots: &Slots) -> Option<UpgradeWait> {
    let detail = if slots.migration.is_some() {
        "the end of the state machine's migration"
    } else if slots.on_probation && !is_upgrade_on_probation(slots) {
        "the end of the state machine's probation: run `instarctl machine finalise` or `machine rollback`"
    } else {
        return None;
    };
    Some(wait_for(Reason::Operator, detail.to_owned()))
}
