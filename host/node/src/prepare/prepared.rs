//! The result of compiling and dry-running one component on this member, and the readiness report made from it.

use instar_apply::stall::Backoff;
use proto::instar::log as pb;
use proto::instar::v1::dry_run::Status;

use super::dry_run::Report;
use super::job::Job;
use super::refusal::Refusal;
use crate::limits;

/// What a state machine's result depends on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Inputs {
    /// The number of its upload. Uploading it again asks for a dry run on the state of that time.
    pub upload: u64,
    /// The schema of the rows. `None` during a migration, when the earlier result stays.
    pub rows_schema: Option<u32>,
}

impl Inputs {
    /// Whether a report, of any member, has the result of a dry run on these inputs.
    pub fn has_result_in(self, ready: &pb::Ready) -> bool {
        ready.dry_run.as_ref().is_some_and(|it| {
            ![Status::Skipped, Status::Running].contains(&it.status())
                && (it.upload, it.schema_version) == (self.upload, self.rows_schema.unwrap_or(0))
        })
    }
}

/// How far a component has come.
pub enum Stage {
    /// A module, which needs no dry run.
    Compiled,
    Refused(Refusal),
    Running(Job),
    /// The result of a state machine that has no dry run in progress.
    Reported(Report),
}

pub struct Prepared {
    /// Describes the component.
    pub ready: pb::Ready,
    pub stage: Stage,
    pub inputs: Inputs,
    /// The pause after the last failure that was local to this member, and may be transient.
    pub backoff: Option<Backoff>,
}

impl Prepared {
    /// When to prepare the component again, after a local failure.
    pub fn retry(&self) -> Option<Backoff> {
        self.backoff.filter(|_| matches!(&self.stage, Stage::Refused(it) if it.is_local))
    }

    /// Whether to prepare the component again now.
    pub fn is_stale(&self, now: Inputs) -> bool {
        self.retry().is_some_and(|retry| retry.remaining().is_zero())
            || self.inputs.upload != now.upload
            || (now.rows_schema.is_some() && self.inputs.rows_schema != now.rows_schema)
    }

    pub fn refuse(&mut self, refusal: Refusal) {
        self.backoff = refusal.is_local.then(|| Backoff::after(self.backoff));
        self.stage = Stage::Refused(refusal);
    }

    /// The readiness report, or `None` if it is not due yet.
    pub fn report(&mut self) -> Option<pb::Ready> {
        let Report { mut dry_run, rehearsal } = match &self.stage {
            Stage::Compiled => return Some(self.ready.clone()),
            Stage::Refused(refusal) => {
                return Some(pb::Ready { refusal: refusal.reason.clone(), ..self.ready.clone() });
            }
            Stage::Reported(report) => report.clone(),
            Stage::Running(job) => match job.latest()? {
                Ok(report) => report,
                Err(refusal) => {
                    self.refuse(refusal);
                    return self.report();
                }
            },
        };
        let detail = &mut dry_run.detail;
        detail.truncate(detail.floor_char_boundary(limits::REJECTION_MESSAGE_BYTES));
        dry_run.upload = self.inputs.upload;
        dry_run.schema_version = self.inputs.rows_schema.unwrap_or(0);
        let has_failed = dry_run.status() == Status::Failed;
        Some(pb::Ready {
            refusal: if has_failed { dry_run.detail.clone() } else { String::new() },
            rehearsal: rehearsal.filter(|_| !has_failed),
            dry_run: Some(dry_run),
            ..self.ready.clone()
        })
    }
}
