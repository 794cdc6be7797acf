//! Tests of the compatibility checks and of the slots during an upgrade.

use instar_storage::TableSpec;

use super::*;

type Declared = (u32, &'static str, TableKind);

const KEYS: Declared = (1, "keys", TableKind::Durable);
const INDEX: Declared = (2, "index", TableKind::Derived);
const COUNTS: Declared = (13, "counts", TableKind::Durable);

fn machine(schema_version: u32, tables: &[Declared]) -> Description {
    let spec =
        |(id, name, kind): &Declared| TableSpec { id: *id, name: (*name).to_owned(), kind: *kind };
    Description {
        name: "kv".to_owned(),
        version: "1".to_owned(),
        schema_version,
        tables: tables.iter().map(spec).collect(),
    }
}

fn ready(description: &Description) -> pb::Ready {
    pb::Ready {
        name: description.name.clone(),
        schema_version: description.schema_version,
        tables: tables_of(description),
        ..pb::Ready::default()
    }
}

/// The slots after an activation.
fn activated(slots: &pb::Slots, active: &Description, successor: &Description) -> pb::Slots {
    check_successor(slots, active, &ready(successor)).expect("a successor");
    let slots = with_tables(slots, active, &tables_of(successor));
    let active = Bytes::from(vec![successor.schema_version as u8; 32]);
    pb::Slots { active, previous: Bytes::from_static(&[9; 32]), on_probation: true, ..slots }
}

fn old() -> Description {
    machine(1, &[KEYS, INDEX])
}

fn new() -> Description {
    machine(2, &[KEYS, INDEX, COUNTS])
}

/// The slots after `finalise`.
fn finalised(slots: &pb::Slots, active: &Description) -> pb::Slots {
    let directory = tempfile::tempdir().expect("a directory");
    let tables = instar_storage::host_table::with_host_tables(&active.tables);
    let state = instar_storage::State::open(directory.path(), &instar_storage::files(), &tables);
    let mut overlay = state.expect("a state").overlay();
    write_slots(&mut overlay, slots).expect("a row");
    let active_digest = slots.active.as_ref().try_into().expect("a digest");
    let context = CommandContext {
        active: active_digest,
        description: active,
        voters: vec![],
        environments: vec![],
    };
    let request = pb::Finalise { expected_active: slots.active.clone() };
    let done = finalise(&request, &mut overlay, &context);
    assert!(done.is_ok());
    crate::slots(&overlay).expect("slots")
}

#[test]
fn new_tables_are_locked_until_the_schema_is_raised() {
    let slots = activated(&pb::Slots::default(), &old(), &new());
    assert_eq!((slots.schema_version, locked(&slots, &new())), (1, vec![13]));
    assert_eq!(locked(&slots, &old()), Vec::<TableId>::new());
    // After a rollback and another activation, the table is known and still locked.
    assert_eq!(check_successor(&slots, &new(), &ready(&old())), Ok(()));
    let again = activated(&slots, &old(), &new());
    assert_eq!((again.tables.len(), locked(&again, &new())), (2, vec![13]));

    let raised = finalised(&again, &new());
    assert_eq!((raised.schema_version, locked(&raised, &new())), (2, vec![]));
    assert!(raised.previous.is_empty() && !raised.on_probation);
    assert_eq!(raised.migration.as_ref().map(|it| (it.from_schema, it.steps)), Some((1, 0)));
    assert_eq!(finalised(&raised, &new()), raised, "finalise is idempotent");
}

#[test]
fn incompatible_successor_is_rejected() {
    let rejected = |slots: &pb::Slots, active: &Description, other: &Description, part: &str| {
        let reason = check_successor(slots, active, &ready(other)).expect_err(part).to_string();
        assert!(reason.contains(part), "{reason}");
    };
    let none = pb::Slots::default();
    rejected(&none, &old(), &Description { name: "queue".to_owned(), ..old() }, "is named");
    rejected(&none, &old(), &machine(2, &[INDEX, COUNTS]), "lacks table 1 (keys)");
    rejected(&none, &old(), &machine(1, &[KEYS, INDEX, COUNTS]), "schema 1 does not");
    rejected(&none, &old(), &machine(2, &[KEYS, COUNTS]), "other derived tables");
    rejected(
        &none,
        &old(),
        &machine(2, &[KEYS, INDEX, (1, "counts", TableKind::Durable)]),
        "go together",
    );
    let tried = activated(&none, &old(), &new());
    let renamed = machine(3, &[KEYS, INDEX, (13, "ttl", TableKind::Durable)]);
    rejected(&tried, &new(), &renamed, "the state has table 13 (counts)");
    let raised = finalised(&tried, &new());
    rejected(&raised, &new(), &old(), "no way back");
    rejected(&raised, &new(), &machine(3, &[KEYS, INDEX, COUNTS]), "still being brought");
    let over = after_step(&raised, Ok(Migrated::Done));
    assert_eq!(check_successor(&over, &new(), &ready(&machine(3, &[KEYS, INDEX, COUNTS]))), Ok(()));
    rejected(&over, &new(), &machine(3, &[KEYS, INDEX]), "lacks table 13");
}

#[test]
fn migration_resumes_from_its_cursor_and_stops_on_failure() {
    let raised = finalised(&activated(&pb::Slots::default(), &old(), &new()), &new());
    let step = |slots: &pb::Slots| next_step(slots).map(|step| (step.schema_version, step.number));
    assert_eq!(step(&raised), Some((2, 0)));
    let after = after_step(&raised, Ok(Migrated::More(Bytes::from_static(b"k"))));
    assert_eq!(step(&after), Some((2, 1)));
    assert_eq!(after.migration.as_ref().map(|it| &it.cursor[..]), Some(&b"k"[..]));
    let failed = after_step(&after, Err("a row that nobody understands".to_owned()));
    assert_eq!(step(&failed), None);
    assert_eq!(failed.migration.as_ref().map(|it| it.steps), Some(1));
    let over = after_step(&after, Ok(Migrated::Done));
    assert_eq!((step(&over), over.migration), (None, None));
}

#[test]
fn dry_run_is_valid_only_for_its_source_schema() {
    let slots = |schema_version| pb::Slots { schema_version, ..Default::default() };
    let ready = |schema_version, from_schema: Option<u32>| pb::Ready {
        schema_version,
        rehearsal: from_schema.map(|it| pb::Rehearsal { from_schema: it, ..Default::default() }),
        ..Default::default()
    };
    let holds = |rows, ready: &pb::Ready| check_dry_runs(&slots(rows), ready).is_ok();
    let migrated = ready(3, Some(2));
    assert_eq!([0, 1, 2, 3].map(|rows| holds(rows, &migrated)), [true, false, true, false]);
    // No dry run was made, which is valid if the schema stays the same.
    assert_eq!([0, 1, 2, 3].map(|rows| holds(rows, &ready(3, None))), [true, false, false, true]);
    let rejected = pb::Ready { refusal: "for another reason".to_owned(), ..migrated };
    assert!(holds(1, &rejected));
    // A fixed machine resumes a failed migration.
    let stopped = pb::Slots { migration: Some(pb::Migration::default()), ..slots(3) };
    assert_eq!(check_dry_runs(&stopped, &ready(3, Some(2))), Ok(()));
}

#[test]
fn dry_runs_on_the_same_state_must_match() {
    let ready = |member_id, index, written| pb::Ready {
        member_id,
        rehearsal: Some(pb::Rehearsal { is_whole: true, index, written, ..Default::default() }),
        ..Default::default()
    };
    let compared = |ready: &[pb::Ready]| compare_dry_runs(ready.iter());
    assert_eq!(compared(&[ready(1, 7, 5), ready(2, 7, 5), pb::Ready::default()]), Ok(()));
    assert_eq!(compared(&[ready(1, 7, 5), ready(2, 8, 6)]), Ok(()), "from other states");
    let reason = compared(&[ready(1, 7, 5), ready(2, 8, 6), ready(3, 7, 6)]);
    let reason = reason.expect_err("the first and the third differ").to_string();
    assert!(reason.starts_with("members 1 and 3 came to different answers or rows"), "{reason}");
}
