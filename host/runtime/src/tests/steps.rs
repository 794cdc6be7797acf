//! Stepwise operations terminate, write only permitted tables, and cannot loop.

use instar_storage::Overlay;

use super::{Replica, hostile};
use crate::{CallError, Migrated, StepError};

/// A state with rows, whose derived table is empty.
fn unbuilt(commands: &[&[u8]]) -> Replica<'static> {
    let mut replica = Replica::new(hostile());
    replica.apply(commands);
    replica.forget_derived();
    replica
}

fn fault(result: Result<(), StepError>) -> String {
    match result {
        Err(StepError::Failed(CallError::Fault(fault))) => fault.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn rebuild_derives_rows_from_durable_ones() {
    let commands: Vec<_> = (b'a'..=b'z').map(|letter| [b'p', letter, b'x']).collect();
    let commands: Vec<&[u8]> = commands.iter().map(|command| &command[..]).collect();
    let mut applied = Replica::new(hostile());
    applied.apply(&commands);
    let mut rebuilt = unbuilt(&commands);
    assert_ne!(rebuilt.rows(), applied.rows());

    let rejected = hostile().check(&rebuilt.view());
    assert!(matches!(rejected, Err(StepError::Rejected(why)) if why.contains("derived table")));
    rebuilt.rebuild().expect("a rebuild");
    assert_eq!(rebuilt.rows(), applied.rows());
    hostile().check(&rebuilt.view()).expect("no complaint");
}

#[test]
fn rebuild_faults_on_durable_write_or_stuck_cursor() {
    let failed = unbuilt(&[b"psabotage"]).rebuild();
    assert_eq!(fault(failed), "it wrote a durable table while it rebuilt derived ones");
    let failed = unbuilt(&[b"pa", b"pb", b"pc", b"pd", b"pstandstill"]).rebuild();
    assert_eq!(fault(failed), "a step of its upkeep led back to where it began");
}

#[test]
fn migration_runs_in_steps_and_refuses_an_unknown_schema() {
    let mut replica = unbuilt(&[b"pa"]);
    let view = replica.view();
    let step =
        |from, cursor: &[u8]| hostile().migrate_step(from, cursor, Overlay::new(view.clone()));
    let last = step(1, b"x").expect("a step");
    assert_eq!((last.overlay.entry_is_empty(), last.migrated), (true, Migrated::Done));
    assert!(matches!(step(7, b""), Err(StepError::Rejected(why)) if why == "schema 7 is unknown"));
    let first = step(1, b"").expect("a step");
    assert_eq!(first.migrated, Migrated::More(vec![1].into()));
    replica.commit(first.overlay).expect("a commit");
    assert!(replica.rows().contains(&(7, b"schema".to_vec(), b"2".to_vec())));
}

/// `migrate` writes table 7, and entries write table 1.
#[test]
fn locked_table_is_read_only() {
    let mut replica = unbuilt(&[b"pa"]);
    let locked = hostile().with_locked(vec![7]);
    let migrated = locked.migrate_step(1, b"", replica.state.overlay()).map(drop);
    assert!(fault(migrated).contains("a schema that"));
    let locked = hostile().with_locked(vec![1]);
    let entries = [replica.entry(2, b"pb"), replica.entry(3, b"r")];
    let applied = locked.apply(replica.state.overlay(), 0, &entries).expect("outcomes");
    assert_eq!(
        applied.outcomes.iter().map(|it| it.fault.is_some()).collect::<Vec<_>>(),
        [true, false]
    );
    replica.commit(applied.overlay).expect("a commit");
    let mut reader = locked.reader();
    assert!(reader.query(&replica.view(), b"ga").is_ok());
    assert!(reader.query(&replica.view(), b"gb").is_err());
}
