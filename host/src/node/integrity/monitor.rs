//! Watches over this member's state being that of its peers.
//!
//! Members compare their digests all the time (`raft::Node::compare_digests`). One that finds itself in the minority
//! takes itself out of service at once, and raises the alarm CORRUPT with its own id; the alarm makes the cluster take
//! no writes, as in etcd. To disarm it is the operator's command: the member then replaces its state by the leader's,
//! and serves again.
//!
//! It also watches over this member getting on with it: a leader whose disk does not answer goes on leading, since others
//! have the log on theirs, but can do none of a leader's errands, and no lease is renewed.

use std::sync::Arc;
use std::time::Duration;

use instar_storage::Views;
use proto::{Alarm, AlarmKind};

use crate::apply::DigestComparison;
use crate::node::{Node, kv_requests, stall_alarm};
use crate::raft::OutOfService;
use crate::runtime::ActiveQuerier;

/// How often digests are compared, and the alarm is looked for.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same while the alarm that this member has proposed is not there yet.
const RAISING_INTERVAL: Duration = Duration::from_millis(20);

/// How many intervals a leader may apply nothing of what it should, before another one is to lead.
const STANDSTILL_INTERVALS: u32 = 5;

/// Applying that does not get on.
#[derive(Debug, Default)]
struct Standstill {
    applied_index: u64,
    intervals: u32,
}

impl Standstill {
    /// Takes notice of how far the member is after another interval; true once it has stood still for too long.
    fn lasts(&mut self, applied_index: u64, committed_index: u64) -> bool {
        let stands = applied_index == self.applied_index && applied_index < committed_index;
        self.intervals = if stands { self.intervals.saturating_add(1) } else { 0 };
        self.applied_index = applied_index;
        self.intervals >= STANDSTILL_INTERVALS
    }
}

/// How far a member in quarantine is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The cluster may not know yet.
    ToBeRaised,
    /// The alarm was seen.
    Raised,
    /// It was disarmed.
    Disarmed,
}

impl Stage {
    fn seen(self, alarm_is_raised: bool) -> Stage {
        match (self, alarm_is_raised) {
            (Stage::ToBeRaised, false) => Stage::ToBeRaised,
            (Stage::ToBeRaised | Stage::Raised, true) => Stage::Raised,
            (Stage::Raised | Stage::Disarmed, false) => Stage::Disarmed,
            // Raised anew, by whomever: the state is to be replaced all the same.
            (Stage::Disarmed, true) => Stage::Disarmed,
        }
    }
}

/// Runs on raft's runtime as long as that lives.
pub async fn watch(node: Arc<Node>, views: Views, mut reader: ActiveQuerier) {
    let mut stage = Stage::ToBeRaised;
    let mut standstill = Standstill::default();
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let why = node.progress.out_of_service();
        if why == Some(OutOfService::Corrupt) {
            node.raft.hand_over().await;
            stage = attend(&node, stage).await;
            continue;
        }
        stage = Stage::ToBeRaised;
        let (applied, committed) = (node.progress.applied_index(), node.progress.committed_index());
        if standstill.lasts(applied, committed) && node.progress.leads() {
            tracing::warn!(
                applied,
                committed,
                "this leader applies nothing any more: another member is to lead"
            );
            node.raft.hand_over().await;
        }
        match why {
            None => stall_alarm::take_back(&node, &views, &mut reader),
            // No alarm: it would make every member look unhealthy.
            Some(why) if why.is_repairing() => node.raft.hand_over().await,
            Some(_) => stall_alarm::raise(&node).await,
        }
        look(&node).await;
    }
}

async fn look(node: &Node) {
    match node.compare_digests().await {
        DigestComparison::Differs { index } => {
            tracing::error!(
                index,
                "this member's state differs from that of its peers; it is out of service until the alarm CORRUPT is \
                 disarmed, and then takes over its leader's state"
            );
            node.quarantine().await;
        }
        DigestComparison::Split { index } if !knows_of(node, 0).await => {
            tracing::error!(index, "the members' states differ, and no majority has the same");
            node.propose_unattended(kv_requests::raise(corrupt(0)));
        }
        DigestComparison::Split { .. } | DigestComparison::Agrees | DigestComparison::Unknown => {}
    }
}

/// That a member's state is not that of the others; 0: nobody knows whose.
fn corrupt(member_id: u64) -> Alarm {
    Alarm { member_id, kind: AlarmKind::Corrupt }
}

/// Whether the leader knows of a member's state being corrupt. True where nobody can say.
async fn knows_of(node: &Node, member_id: u64) -> bool {
    let alarms = node.ask_leader(kv_requests::list_alarms()).await;
    alarms.is_none_or(|body| kv_requests::alarms(&body).contains(&corrupt(member_id)))
}

/// Where the member is, now that the leader was asked; as before if it did not answer.
async fn ask(node: &Node, stage: Stage) -> Stage {
    let Some(body) = node.ask_leader(kv_requests::list_alarms()).await else { return stage };
    stage.seen(kv_requests::alarms(&body).contains(&corrupt(node.member_id())))
}

async fn attend(node: &Node, before: Stage) -> Stage {
    let mut stage = ask(node, before).await;
    if stage == Stage::ToBeRaised {
        node.propose_unattended(kv_requests::raise(corrupt(node.member_id())));
        let raising = async {
            while stage == Stage::ToBeRaised {
                tokio::time::sleep(RAISING_INTERVAL).await;
                stage = ask(node, stage).await;
            }
        };
        // If it is not there by then, it is proposed again.
        drop(tokio::time::timeout(INTERVAL, raising).await);
    }
    match stage {
        Stage::ToBeRaised => {}
        Stage::Raised if before == Stage::ToBeRaised => {
            tracing::warn!(
                member = format!("{:x}", node.member_id()),
                "the alarm CORRUPT is raised for this member; once it is disarmed, its state is replaced"
            );
        }
        Stage::Raised => {}
        Stage::Disarmed => {
            tracing::info!("the alarm was disarmed; taking over the leader's state");
            if let Err(error) = node.reinstall().await {
                tracing::warn!(error = %error, "the leader's state cannot be taken over yet");
            }
        }
    }
    stage
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader whose disk hung led on for as long as that did, and no lease in the cluster could be renewed.
    #[test]
    fn a_standstill_is_that_of_a_member_that_has_something_to_apply() {
        let mut standstill = Standstill::default();
        let mut lasts = |applied, committed| {
            (0..STANDSTILL_INTERVALS).map(|_| standstill.lasts(applied, committed)).last()
        };
        assert_eq!(lasts(7, 7), Some(false), "there is nothing to apply");
        assert_eq!(lasts(7, 9), Some(true));
        assert_eq!(lasts(8, 9), Some(false), "it has got on meanwhile");
        assert_eq!(lasts(8, 9), Some(true));
    }

    #[test]
    fn only_a_disarmed_alarm_is_a_command() {
        let stages =
            |seen: &[bool]| seen.iter().fold(Stage::ToBeRaised, |s, raised| s.seen(*raised));
        assert_eq!(stages(&[false, false]), Stage::ToBeRaised);
        assert_eq!(stages(&[false, true, true]), Stage::Raised);
        assert_eq!(stages(&[true, false]), Stage::Disarmed);
        assert_eq!(stages(&[true, false, true]), Stage::Disarmed);
    }
}
