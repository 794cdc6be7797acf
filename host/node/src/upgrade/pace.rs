//! Decides whether the next step of an upgrade may run now.
//!
//! Each member keeps its own timer, so a new leader need not wait again. A restart of any member, an
//! alarm, or a member that does not respond restarts that timer.

use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use instar_config::release;
use instar_runtime::QueryError;
use proto::instar::log::Slots;
use proto::instar::log::upgrade_progress::Pace;
use proto::instar::v1::UpgradeWait;
use proto::instar::v1::upgrade_wait::Reason;

use super::plan::{Plan, Step, progress, wait_for};
use super::survey::Survey;
use crate::limits::SHORT_PROBATION;

/// What the replicated state does not say, or only the state machine can read.
pub struct Conditions<'a> {
    pub survey: &'a Survey,
    /// The number of active alarms.
    pub alarms: Result<usize, QueryError>,
}

/// The pace of the upgrade, or the one that it would begin with. A restored cluster skips the default
/// delay, but not a longer one that an operator has chosen.
pub fn pace(slots: &Slots, survey: &Survey) -> Pace {
    let skips_delay = survey.is_restored && survey.delay <= release::DEFAULT_DELAY;
    let first = if skips_delay { Pace::Restored } else { Pace::Delayed };
    progress(slots).map_or(first, |it| it.pace())
}

#[derive(Default)]
pub struct Pacer {
    /// The step that nothing but time holds back, and since when.
    timer: Option<(Discriminant<Step>, Instant)>,
}

impl Pacer {
    /// What the plan's step waits for. `None` if it may run now, or if there is none.
    pub fn wait(&mut self, plan: &Plan, conditions: Conditions) -> Option<UpgradeWait> {
        let survey = conditions.survey;
        let (step, pace) = (plan.step.as_ref()?, pace(&plan.slots, survey));
        // That step changes nothing but the record.
        if matches!(step, Step::Complete) {
            return None;
        }
        if let Some(wait) = obstacle(conditions, pace).or_else(|| plan.wait.clone()) {
            self.timer = None;
            return Some(wait);
        }
        let timer = self.timer.filter(|(timed, _)| *timed == discriminant(step));
        let (_, since) = self.timer.insert(timer.unwrap_or((discriminant(step), Instant::now())));
        let (reason, time) = match (step, pace) {
            (Step::Begin, Pace::Delayed) => (Reason::Delay, survey.delay),
            (Step::FinaliseMachine, Pace::Delayed) => (Reason::Probation, survey.delay),
            (Step::FinaliseMachine, _) if survey.holders.is_empty() => {
                (Reason::Probation, survey.delay.min(SHORT_PROBATION))
            }
            (Step::FinaliseMachine, _) => (Reason::Probation, SHORT_PROBATION),
            _ => return None,
        };
        let left = time.saturating_sub(since.elapsed().min(survey.ready_for));
        (left > Duration::ZERO).then(|| wait_for(reason, countdown(reason, left)))
    }
}

fn obstacle(Conditions { survey, alarms }: Conditions, pace: Pace) -> Option<UpgradeWait> {
    if let Some(obstacles) = survey.obstacles() {
        return Some(wait_for(Reason::Members, format!("all members: {obstacles}")));
    }
    if !survey.holders.is_empty() && pace != Pace::Requested {
        let holders = survey.holders.join(", ");
        let detail = format!(
            "`instarctl upgrade finalise`, because of --auto-finalise-delay=never on {holders}"
        );
        return Some(wait_for(Reason::Hold, detail));
    }
    let detail = match alarms {
        Ok(0) => return None,
        Ok(_) => "the end of an alarm: see `instarctl alarm list`".to_owned(),
        Err(error) => format!("the list of alarms, which cannot be read: {error}"),
    };
    Some(wait_for(Reason::Alarm, detail))
}

fn countdown(reason: Reason, left: Duration) -> String {
    let seconds = left.as_millis().div_ceil(1_000);
    if reason == Reason::Delay {
        format!(
            "all members to serve for another {seconds} s; after that, the previous binary cannot run this cluster"
        )
    } else {
        format!(
            "the new state machine's probation, which ends in {seconds} s; until then, `instarctl machine rollback` returns to the previous one"
        )
    }
}
