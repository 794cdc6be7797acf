//! What an upgrade waits for, and which modules it leaves. The end-to-end tests take its steps.

use std::time::Duration;

use instar_apply::Checked;
use instar_config::{Environment, PRODUCT_VERSION};
use instar_raft::types::MemberAttributes;
use instar_runtime::{QueryError, Rejection};
use proto::instar::log::upgrade_progress::Pace;
use proto::instar::log::{Slots, UpgradeProgress};
use proto::instar::peer::DescribeResponse;
use proto::instar::v1::ServingState;
use proto::instar::v1::upgrade_wait::Reason;

use super::pace::{Conditions, Pacer};
use super::plan::{Plan, Step, wait_for};
use super::steps::objection;
use super::survey::Survey;

const HOUR_MS: u64 = 3_600_000;

/// A member of this release that serves, and has this --auto-finalise-delay.
fn member(auto_finalise_delay_ms: Option<u64>) -> DescribeResponse {
    DescribeResponse {
        environments: Environment::supported_names(),
        version: PRODUCT_VERSION.to_owned(),
        ready_ms: HOUR_MS,
        auto_finalise_delay_ms,
        ..Default::default()
    }
}

/// Of a member without a delay, and another.
fn survey(other: Option<DescribeResponse>) -> Survey {
    let environments = Environment::supported_names();
    let record = MemberAttributes { environments, ..Default::default() };
    Survey::of(vec![(1, record.clone(), Some(member(Some(0)))), (2, record, other)])
}

fn plan(step: Step, pace: Option<Pace>) -> Plan {
    let release = PRODUCT_VERSION.to_owned();
    let upgrade = pace.map(|it| UpgradeProgress { release, pace: it.into(), ..Default::default() });
    Plan { slots: Slots { upgrade, ..Default::default() }, step: Some(step), ..Default::default() }
}

fn reason(pacer: &mut Pacer, plan: &Plan, other: Option<DescribeResponse>) -> Option<Reason> {
    pacer.wait(plan, Conditions { survey: &survey(other), alarms: Ok(0) }).map(|it| it.reason())
}

#[test]
fn every_member_must_serve_on_this_release() {
    let good = member(Some(0));
    let of_release =
        |version: &str| DescribeResponse { version: version.to_owned(), ..good.clone() };
    assert_eq!(survey(Some(good.clone())).obstacles(), None);
    for (other, obstacle) in [
        (None, "does not respond"),
        (Some(of_release("0.6.0")), "is rejected"),
        (Some(of_release("0.7.0")), "runs Instar 0.7.0"),
        (Some(DescribeResponse { environments: Vec::new(), ..good.clone() }), "has not published"),
        (Some(DescribeResponse { is_starting: true, ..good.clone() }), "has not caught up"),
        (
            Some(DescribeResponse { serving: ServingState::Stalled.into(), ..good.clone() }),
            "does not serve",
        ),
    ] {
        let found = survey(other.clone()).obstacles().expect(obstacle);
        assert!(found.starts_with("member 2 ") && found.contains(obstacle), "{found}");
        let requested = plan(Step::FinaliseMachine, Some(Pace::Requested));
        assert_eq!(reason(&mut Pacer::default(), &requested, other), Some(Reason::Members));
    }
}

#[test]
fn longest_delay_counts_and_a_restored_cluster_skips_only_the_default() {
    let waits = |delay_ms, is_restored| {
        let other = DescribeResponse { is_restored, ..member(Some(delay_ms)) };
        reason(&mut Pacer::default(), &plan(Step::Begin, None), Some(other))
    };
    assert_eq!(waits(0, false), None);
    assert_eq!(waits(600_000, false), Some(Reason::Delay));
    assert_eq!(waits(600_000, true), None);
    assert_eq!(waits(HOUR_MS, true), Some(Reason::Delay));
}

#[test]
fn restart_of_a_member_starts_the_delay_again() {
    let (mut pacer, begin) = (Pacer::default(), plan(Step::Begin, None));
    let restarted = DescribeResponse { ready_ms: 0, ..member(Some(1)) };
    assert_eq!(reason(&mut pacer, &begin, Some(restarted.clone())), Some(Reason::Delay));
    std::thread::sleep(Duration::from_millis(2));
    assert_eq!(reason(&mut pacer, &begin, Some(restarted)), Some(Reason::Delay));
    assert_eq!(reason(&mut pacer, &begin, Some(member(Some(1)))), None);
}

#[test]
fn one_member_holds_each_step_until_an_operator_finalises() {
    let held = |step, pace| reason(&mut Pacer::default(), &plan(step, pace), Some(member(None)));
    assert_eq!(held(Step::Begin, None), Some(Reason::Hold));
    assert_eq!(held(Step::FinaliseMachine, Some(Pace::Restored)), Some(Reason::Hold));
    assert_eq!(held(Step::FinaliseMachine, Some(Pace::Requested)), Some(Reason::Probation));
}

#[test]
fn alarm_and_operators_probation_keep_a_step_from_running() {
    let (mut pacer, mut begin) = (Pacer::default(), plan(Step::Begin, None));
    let survey = survey(Some(member(Some(0))));
    let wait = pacer.wait(&begin, Conditions { survey: &survey, alarms: Ok(1) });
    assert_eq!(wait.map(|it| it.reason()), Some(Reason::Alarm));
    begin.wait = Some(wait_for(Reason::Operator, String::new()));
    assert_eq!(reason(&mut pacer, &begin, Some(member(Some(0)))), Some(Reason::Operator));
}

#[test]
fn operators_probation_and_migration_make_the_upgrade_wait() {
    let waits = |slots: Slots| super::plan::wait_for_operator(&slots).map(|it| it.reason());
    assert_eq!(waits(Slots::default()), None);
    assert_eq!(waits(Slots { on_probation: true, ..Default::default() }), Some(Reason::Operator));
    let migration = Some(Default::default());
    assert_eq!(waits(Slots { migration, ..Default::default() }), Some(Reason::Operator));
}

#[test]
fn module_is_left_if_its_successor_converts_rows_or_rejects_the_settings() {
    let judged = |checked| objection(checked).expect("no local failure");
    assert_eq!(judged(Ok(Checked { has_activation_hook: false })), None);
    let converts = judged(Ok(Checked { has_activation_hook: true }));
    assert_eq!(converts.as_deref(), Some("its successor converts its rows"));
    let rejection = Rejection { code: 3, message: "no such rule".to_owned() };
    let rejects = judged(Err(QueryError::Rejected(rejection)));
    assert_eq!(rejects.as_deref(), Some("its successor rejects its settings: no such rule"));
}
