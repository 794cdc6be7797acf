//! Tests of extra buckets: merging with etcd's buckets, staleness and validation.

use guest_kv::tables::{DIRECTORY, LEASE_GRANT, META};
use instar_storage::backup::extra_buckets::{FORMAT, Manifest, TableRecord, pack};
use instar_storage::host_table::{HOST_TABLE, SLOTS_ROW, TOKEN_KEY_ROW};
use prost::Message;
use proto::instar::log::Slots;

use super::{Buckets, Emitted, pair, revision, store, written};
use crate::backup::{Backup, BackupError, ExtraSelection};

/// The revision of `store`.
const REVISION: u64 = 6;
const MODULE_ROW: &[u8] = b"\x11queue\0last";

fn slots() -> Slots {
    let environment = "wasmtime-48/3".to_owned();
    Slots { active: vec![7; 32].into(), schema_version: 2, environment, ..Slots::default() }
}

/// Returns `store` with extra buckets, after applying `change` to the manifest.
fn extended(change: impl FnOnce(&mut Manifest)) -> Buckets {
    let grant = |id: u64| pack(&id.to_be_bytes(), &5_u64.to_be_bytes());
    let host = vec![pack(SLOTS_ROW, &slots().encode_to_vec()), pack(MODULE_ROW, b"3")];
    let tables = [
        ("instar.table.2", META, "meta", vec![pack(b"", b"1"), pack(b"own", b"2")]),
        // Lease 8 is not in the file.
        ("instar.table.7", LEASE_GRANT, "lease_grant", vec![grant(7), grant(8)]),
        ("instar.table.13", DIRECTORY, "directory", vec![pack(b"\0", b"\x01")]),
        ("instar.table.4294901760", HOST_TABLE, "instar-machines", host),
    ];
    let (format, revision) = (FORMAT, REVISION);
    let mut manifest = Manifest { format, revision, index: 9, time_ms: 500, ..Manifest::default() };
    let mut buckets = store();
    for (bucket, id, name, rows) in tables {
        let record = TableRecord { id, name: name.to_owned(), rows: rows.len() as u64, bytes: 0 };
        manifest.tables.push(record);
        buckets.push((bucket, (0_u64..).map(|at| at.to_be_bytes().to_vec()).zip(rows).collect()));
    }
    change(&mut manifest);
    let manifest = serde_json::to_vec(&manifest).expect("JSON");
    buckets.push(("instar", vec![(b"manifest".to_vec(), manifest)]));
    buckets
}

fn rows_of<'a>(buckets: &'a mut Buckets, name: &str) -> &'a mut Vec<(Vec<u8>, Vec<u8>)> {
    &mut buckets.iter_mut().find(|(bucket, _)| *bucket == name).expect("the bucket").1
}

fn restored(
    buckets: &Buckets,
    selection: ExtraSelection,
    bump: u64,
) -> Result<Emitted, BackupError> {
    let backup = Backup::open(written(buckets))?;
    let extra = backup.extra()?.and_then(|extra| extra.select(selection));
    let mut emitted = Emitted::new();
    backup.with_extra(extra).restore(bump, &mut |table, key, value| {
        emitted.push((table, key.to_vec(), value.to_vec()));
        Ok(())
    })?;
    assert!(emitted.is_sorted_by(|a, b| (a.0, &a.1) < (b.0, &b.1)), "{emitted:?}");
    Ok(emitted)
}

/// Returns the restored rows that come from the extra buckets.
fn added(buckets: &Buckets, selection: ExtraSelection, bump: u64) -> Emitted {
    let plain = restored(buckets, ExtraSelection::None, bump).expect("restored");
    let mut all = restored(buckets, selection, bump).expect("restored");
    assert!(plain.iter().all(|row| all.contains(row)));
    all.retain(|row| !plain.contains(row));
    all
}

#[test]
fn current_buckets_are_merged_in_order() {
    let expected = [
        (META, b"".to_vec(), b"1".to_vec()),
        (META, b"own".to_vec(), b"2".to_vec()),
        (LEASE_GRANT, 7_u64.to_be_bytes().to_vec(), 5_u64.to_be_bytes().to_vec()),
        (DIRECTORY, vec![0], vec![1]),
        (HOST_TABLE, SLOTS_ROW.to_vec(), slots().encode_to_vec()),
        (HOST_TABLE, MODULE_ROW.to_vec(), b"3".to_vec()),
    ];
    for bump in [0, 1000] {
        assert_eq!(added(&extended(|_| ()), ExtraSelection::Current, bump), expected);
    }
}

#[test]
fn stale_buckets_are_restored_only_on_request() {
    let mut buckets = extended(|_| ());
    rows_of(&mut buckets, "key").push((revision(7, 0), pair("later", (7, 7, 1), 0)));
    assert_eq!(added(&buckets, ExtraSelection::Current, 0), []);
    assert_eq!(
        added(&buckets, ExtraSelection::All, 0),
        added(&extended(|_| ()), ExtraSelection::Current, 0)
    );
    let built_in = Slots { environment: slots().environment, ..Slots::default() };
    let modules = [
        (HOST_TABLE, SLOTS_ROW.to_vec(), built_in.encode_to_vec()),
        (HOST_TABLE, MODULE_ROW.to_vec(), b"3".to_vec()),
    ];
    assert_eq!(added(&buckets, ExtraSelection::Modules, 0)[1..], modules);
}

#[test]
fn compaction_of_the_last_rows_does_not_make_buckets_stale() {
    let mut buckets = extended(|manifest| manifest.revision = 8);
    let meta = rows_of(&mut buckets, "meta");
    meta.iter_mut().find(|(key, _)| key == b"scheduledCompactRev").expect("a row").1 =
        revision(8, 0);
    assert!(!added(&buckets, ExtraSelection::Current, 0).is_empty());
}

#[test]
fn index_and_time_continue_and_are_bumped_apart() {
    let position = |buckets: &Buckets, bump| {
        let backup = Backup::open(written(buckets)).expect("opened");
        let extra = backup.extra().expect("read");
        backup.position(extra.as_ref(), bump, 7).map_err(|error| error.to_string())
    };
    assert_eq!(position(&store(), 0), Ok((9, 7)));
    assert_eq!(position(&extended(|it| it.index = 40), 1000), Ok((1040, 507)));
    assert_eq!(position(&extended(|it| it.index = 2), 0), Ok((9, 507)));
    assert_eq!(position(&store(), u64::MAX), Err("--bump-revision is too high".to_owned()));
    let error = position(&extended(|it| it.time_ms = u64::MAX), 0).expect_err("it overflows");
    assert!(error.contains("too high to continue from"), "{error}");
}

#[test]
fn invalid_buckets_are_rejected_with_a_hint() {
    let with_row = |bucket, at: usize, value: Vec<u8>| {
        let mut buckets = extended(|_| ());
        rows_of(&mut buckets, bucket)[at].1 = value;
        buckets
    };
    let host = "instar.table.4294901760";
    let mut other_machine = extended(|_| ());
    rows_of(&mut other_machine, "instar").insert(0, (b"firstMachine".to_vec(), b"wasm".to_vec()));
    for (buckets, reason) in [
        (extended(|it| it.format = FORMAT + 1), "needs a newer instarctl"),
        (with_row("instar", 0, b"{".to_vec()), "its manifest is invalid"),
        (other_machine, "does not have the recorded SHA-256"),
        (extended(|it| it.tables[2].rows = 2), "it has 1 rows, and the manifest records 2"),
        (extended(|it| it.tables[2].id = 14), "it is missing from the file"),
        (extended(|it| it.tables[2].id = 8), "conflicting table 8"),
        (extended(|it| it.tables[2].name = "key".to_owned()), "conflicting table 13"),
        (extended(|it| it.tables.swap(1, 2)), "conflicting table 7"),
        (with_row("instar.table.13", 0, vec![0, 0, 0, 9, 1]), "row 0 is truncated"),
        (with_row("instar.table.2", 1, pack(b"", b"again")), "row 1 is"),
        (with_row("instar.table.2", 1, pack(b"authEnabled", b"\x01")), "row 1 is"),
        (with_row(host, 1, pack(TOKEN_KEY_ROW, b"planted")), "row 1 is"),
        (with_row(host, 0, pack(SLOTS_ROW, b"\xff")), "the machine slots"),
        (with_row("instar.table.7", 0, pack(&[0; 8], b"short")), "a lease's grant"),
    ] {
        let error = restored(&buckets, ExtraSelection::Current, 0).expect_err(reason).to_string();
        assert!(error.contains(reason) && error.contains("--extra-buckets=none"), "{error}");
    }
}
