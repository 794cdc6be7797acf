//! Tests each row check with a row that etcd would never write.

use proto::authpb::{Role, User};

use super::*;
use crate::backup::{Authentication, BackupError, OrphanedKey};

/// Returns the store with one row replaced or inserted in key order.
fn store_with(bucket: &str, key: &[u8], value: &[u8]) -> Buckets {
    let mut store = store();
    let (_, rows) = store.iter_mut().find(|(name, _)| *name == bucket).expect("the bucket");
    rows.retain(|(other, _)| other != key);
    rows.push((key.to_vec(), value.to_vec()));
    rows.sort();
    store
}

#[test]
fn valid_store_is_restored() {
    let (revision, emitted) = restored(written(&store()), 0).expect("valid");
    assert_eq!(revision, 6);
    let of = |table| emitted.iter().filter(|row| row.0 == table).count();
    let tables = [guest_kv::tables::KEY, guest_kv::tables::META, guest_kv::tables::LEASE];
    assert_eq!(tables.map(of), [7, 2, 2]);
    assert_eq!(of(guest_kv::tables::ALARM), 1);
    // A bumped revision adds one row.
    let (revision, raised) = restored(written(&store()), 100).expect("valid");
    assert_eq!((revision, raised.len()), (106, emitted.len() + 1));
    for rows in [&emitted, &raised] {
        assert!(rows.is_sorted_by(|one, next| (one.0, &one.1) < (next.0, &next.1)), "{rows:?}");
    }
    assert_eq!(restored(written(&store()), u64::MAX).unwrap_err(), "--bump-revision is too high");
    // A file that was bumped before is valid too.
    let again = written(&store_with("key", &Revision::first_of(106), b""));
    assert_eq!(restored(again, 0).expect("valid").0, 106);
}

#[test]
fn empty_store_is_at_revision_1() {
    let empty = written(&vec![("key", vec![]), ("meta", vec![])]);
    assert_eq!(restored(empty, 0), Ok((1, vec![])));
}

#[test]
fn file_without_required_buckets_is_rejected() {
    for (present, missing) in [(vec![], "key"), (vec!["key"], "meta"), (vec!["meta"], "key")] {
        let file = written(&present.iter().map(|name| (*name, vec![])).collect());
        let error = Backup::open(file).expect_err("rejected");
        assert!(
            matches!(&error, BackupError::NoBucket { bucket } if *bucket == missing),
            "{error}"
        );
    }
}

#[test]
fn invalid_rows_are_rejected() {
    let long = Revision::first_of(1 << 62 | 1);
    let cases: &[(&str, &[u8], Vec<u8>, &str)] = &[
        ("key", b"7", pair("d", (7, 7, 1), 0), "\"7\" of bucket \"key\""),
        ("key", &long, pair("d", (2, 1 << 62 | 1, 2), 0), "revision is too high"),
        ("key", &revision(7, 0), b"\x0a\xff".to_vec(), "7.0 of bucket \"key\""),
        (
            "key",
            &revision(7, 0),
            pair("", (7, 7, 1), 0),
            "7.0 of bucket \"key\" cannot be restored: the key is empty",
        ),
        ("key", &revision(7, 0), pair("d", (7, 8, 1), 0), "mod_revision 8 differs"),
        ("key", &revision(7, 0), pair("d", (8, 7, 1), 0), "create_revision is 8, expected 1 to 7"),
        ("key", &revision(7, 0), pair("d", (0, 7, 1), 0), "create_revision is 0"),
        ("key", &revision(7, 0), pair("d", (6, 7, 0), 0), "version is 0"),
        ("key", &revision(7, 0), pair("d", (6, 7, 3), 0), "version is 3, expected 1 to 2"),
        (
            "key",
            &tombstone(7, 0),
            pair("d", (6, 7, 1), 0),
            "tombstone has fields other than the key",
        ),
        ("key", &tombstone(6, 0), deleted("a"), "already used by a put"),
        ("lease", &lease(10).0, lease(11).1, "invalid lease"),
        ("lease", &lease(10).0, vec![0x08, 10, 0x10, 60, 0x18, 0xff], "invalid lease"),
        (
            "lease",
            &lease(10).0,
            vec![0x08, 10, 0x10, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
            "invalid TTL of 68719476735 s",
        ),
        ("alarm", &[0xff], vec![], "invalid alarm"),
        ("alarm", &[0x08, 1], vec![], "alarm has no type"),
        ("alarm", &[0x08, 1, 0x10, 1], vec![1], "value has 1 bytes, expected 0"),
        ("members", b"xyz", b"{}".to_vec(), "invalid member ID"),
        ("members", b"01", br#"{"id":1}"#.to_vec(), "invalid member ID"),
        ("members", b"1", br#"{"id":2}"#.to_vec(), "different member IDs"),
        ("members", b"1", b"{".to_vec(), "not valid JSON for a member"),
        ("members", b"1", br#"{"id":1,"peerURLs":[1]}"#.to_vec(), "not valid JSON for a member"),
        ("members_removed", b"-1", b"removed".to_vec(), "invalid member ID"),
        ("meta", b"term", b"1".to_vec(), "value has 1 bytes, expected 8"),
        ("meta", b"confState", b"7".to_vec(), "not valid JSON for a Raft configuration"),
        ("meta", b"finishedCompactRev", b"5".to_vec(), "invalid revision value"),
        (
            "meta",
            b"finishedCompactRev",
            Revision::first_of(4),
            "finished compaction 4 is after scheduled compaction 3",
        ),
    ];
    for (bucket, key, value, reason) in cases {
        let error = restored(written(&store_with(bucket, key, value)), 0).expect_err(reason);
        assert!(error.contains(reason), "{error:?} instead of {reason:?}");
        assert!(error.starts_with("page "), "{error}");
    }
}

/// Early etcd versions left live keys attached to deleted leases (etcd issue 6093). Only a key's
/// latest row counts.
#[test]
fn orphaned_keys_are_reported() {
    let orphans = |store: &Buckets| {
        let backup = Backup::open(written(store)).expect("a store");
        backup.restore(0, &mut |_, _, _| Ok(())).expect("valid").orphans
    };
    let mut store = store();
    assert_eq!(orphans(&store), []);
    let (_, keys) = store.iter_mut().find(|(name, _)| *name == "key").expect("keys");
    // Remove the deletion of c, which was attached to lease 8.
    keys.retain(|(key, _)| *key != tombstone(5, 1));
    assert_eq!(orphans(&store), [OrphanedKey { main: 4, sub: 1, lease: 8 }]);
    let emitted = restored(written(&store), 0).expect("valid").1;
    assert!(emitted.contains(&(guest_kv::tables::KEY, revision(4, 1), pair("c", (4, 4, 1), 8))));
    keys_of(&mut store).push((revision(7, 0), pair("c", (4, 7, 2), 9)));
    assert_eq!(orphans(&store), []);
}

fn keys_of(store: &mut Buckets) -> &mut Vec<(Vec<u8>, Vec<u8>)> {
    &mut store.iter_mut().find(|(name, _)| *name == "key").expect("keys").1
}

fn row(key: &str, value: &[u8]) -> (Vec<u8>, Vec<u8>) {
    (key.as_bytes().to_vec(), value.to_vec())
}

/// A store with users and a role, and authentication enabled.
fn protected() -> Buckets {
    let user = |name: &str| User { name: name.to_owned().into(), ..User::default() };
    let users = ["alice", "root"].map(|name| row(name, &user(name).encode_to_vec()));
    let role = Role { name: "root".into(), ..Role::default() }.encode_to_vec();
    let auth = vec![row("authEnabled", &[1]), row("authRevision", &7u64.to_be_bytes())];
    let mut store = store();
    store.extend([
        ("auth", auth),
        ("authRoles", vec![row("root", &role)]),
        ("authUsers", users.to_vec()),
    ]);
    store.sort_by_key(|(name, _)| *name);
    store
}

/// Users and roles become the first rows of the `meta` table. A row of the `meta` bucket must not
/// be able to pose as one.
#[test]
fn users_and_roles_are_restored() {
    let mut store = protected();
    let (_, meta) = store.iter_mut().find(|(name, _)| *name == "meta").expect("the bucket");
    meta.insert(0, row("authUsers/eve", b""));
    let keys = |emitted: Emitted| {
        let of_meta = emitted.into_iter().filter(|row| row.0 == guest_kv::tables::META);
        of_meta.map(|row| String::from_utf8(row.1).expect("text")).collect::<Vec<_>>()
    };
    let compactions = ["finishedCompactRev", "scheduledCompactRev"];
    let auth =
        ["authEnabled", "authRevision", "authRoles/root", "authUsers/alice", "authUsers/root"];
    let all = [&auth[..], &compactions].concat();
    assert_eq!(keys(restored(written(&store), 0).expect("valid").1), all);
    // Bumping replaces only the table's last row.
    assert_eq!(keys(restored(written(&store), 100).expect("valid").1), all);
    let backup = Backup::open(written(&store)).expect("a store").without_authentication();
    let mut emitted = Vec::new();
    let mut sink = |table: u32, key: &[u8], value: &[u8]| -> Result<(), BoxError> {
        emitted.push((table, key.to_vec(), value.to_vec()));
        Ok(())
    };
    backup.restore(0, &mut sink).expect("valid");
    assert_eq!(keys(emitted), compactions);
}

#[test]
fn users_and_roles_are_counted() {
    let counted = |more: Buckets| {
        let file = written(&store().into_iter().chain(more).collect());
        Backup::open(file).expect("valid").authentication().expect("read")
    };
    let off = vec![row("authEnabled", &[0]), row("authRevision", &1u64.to_be_bytes())];
    let none = vec![("auth", off.clone()), ("authRoles", vec![]), ("authUsers", vec![])];
    assert_eq!(counted(none), Authentication::default());
    assert_eq!(counted(vec![]), Authentication::default());
    let on = vec![("auth", vec![row("authEnabled", &[1])])];
    assert_eq!(counted(on), Authentication { is_enabled: true, users: 0, roles: 0 });
    let users = vec![row("alice", b"x"), row("root", b"y")];
    let prepared =
        vec![("auth", off), ("authRoles", vec![row("root", b"z")]), ("authUsers", users)];
    assert_eq!(counted(prepared), Authentication { is_enabled: false, users: 2, roles: 1 });
}
