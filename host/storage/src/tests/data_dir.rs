//! Opening data directories that are new, locked, foreign, damaged, restored or partly created.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::specs;
use crate::restore::builder::create_data_dir;
use crate::{
    AppliedState, DataDir, DataDirError, Identity, Log, LogBatch, State, StateFormat, TableKind,
    TableSpec, Tables, files, snapshot,
};

const OURS: Identity = Identity { cluster_id: 0xc1, member_id: 0xa1, incarnation: [9; 16] };

fn open(path: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open(path, OURS)
}

/// The paths, modes and contents of all files in a directory.
fn everything(path: &Path) -> BTreeMap<PathBuf, (u32, Vec<u8>)> {
    let mut found = BTreeMap::new();
    let mut waiting = vec![path.to_owned()];
    while let Some(next) = waiting.pop() {
        let metadata = fs::metadata(&next).unwrap();
        let mut content = Vec::new();
        if metadata.is_dir() {
            waiting.extend(fs::read_dir(&next).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            content = fs::read(&next).unwrap();
        }
        found.insert(next, (metadata.permissions().mode(), content));
    }
    found
}

/// Asserts that opening fails with a message that contains `words`, and changes nothing.
fn assert_rejected(path: &Path, identity: Identity, words: &str) -> DataDirError {
    let before = everything(path);
    let error = DataDir::open(path, identity).expect_err("rejected");
    let text = error.to_string();
    assert!(text.contains(words) && !text.contains('\n'), "{text}");
    assert!(everything(path) == before, "the directory was modified: {text}");
    error
}

#[test]
fn identity_survives_reopening() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("deep").join("data");
    assert!(!DataDir::exists(&path));
    let made = open(&path).unwrap();
    assert!(made.is_new() && DataDir::exists(&path));
    assert_eq!(*made.identity(), OURS);
    for private in [&path, &path.join("member")] {
        assert_eq!(fs::metadata(private).unwrap().permissions().mode() & 0o777, 0o700);
    }
    fs::write(made.snapshots().join("left over"), b"x").unwrap();
    fs::write(made.snapshots().join("a.partial"), b"x").unwrap();
    fs::write(made.machines().join("compiled"), b"x").unwrap();
    fs::write(made.files().join("state.new"), b"x").unwrap();
    Log::open(made.files(), &files()).expect("open the log");
    State::open(made.files(), &files(), &[]).expect("open the state");
    drop(made);

    let again = DataDir::open(&path, Identity { incarnation: [1; 16], ..OURS }).expect("reopen");
    assert!(!again.is_new());
    assert_eq!(*again.identity(), OURS, "the stored incarnation is kept");
    assert_eq!(fs::read_dir(again.snapshots()).unwrap().count(), 1);
    assert!(again.snapshots().join("a.partial").exists(), "its transfer can resume");
    assert!(again.machines().join("compiled").exists());
    assert!(!again.files().join("state.new").exists());
}

#[test]
fn locked_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let held = open(directory.path()).unwrap();
    assert_rejected(directory.path(), OURS, "in use by another process");
    drop(held);
    open(directory.path()).expect("the lock is released");
}

#[test]
fn other_cluster_or_member_is_detected() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()).unwrap());
    let cluster = Identity { cluster_id: 0xc2, ..OURS };
    let member = Identity { member_id: 0xa2, ..OURS };
    let data = DataDir::open(directory.path(), cluster).expect("open with another identity");
    assert_eq!(*data.identity(), OURS);
    let differs = |described| {
        data.identity().compare(&described, data.files()).expect_err("it differs").to_string()
    };
    let expected = "belongs to cluster c1, and the flags describe cluster c2";
    assert!(differs(cluster).contains(expected), "{}", differs(cluster));
    assert!(differs(member).contains("belongs to member a1 of this cluster"));
    data.identity()
        .compare(&Identity { incarnation: [1; 16], ..OURS }, data.files())
        .expect("it is ours");
}

#[test]
fn foreign_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let member = directory.path().join("member");
    fs::create_dir_all(member.join("snap")).unwrap();
    fs::write(member.join("snap/db"), b"bolt").unwrap();
    assert_rejected(directory.path(), OURS, "it is an etcd data directory");

    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("member")).unwrap();
    fs::write(directory.path().join("member/log.wal"), b"x").unwrap();
    assert_rejected(directory.path(), OURS, "no identity file, but contains log.wal");

    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("member"), b"a file").unwrap();
    assert_rejected(directory.path(), OURS, "cannot use");
    assert_rejected(&directory.path().join("member"), OURS, "not a directory");
}

#[test]
fn damaged_identity_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()).unwrap());
    let path = directory.path().join("member/identity");
    let whole = fs::read(&path).unwrap();
    // The layout in the header of data_dir.rs.
    assert!(whole.len() == 52 && whole.starts_with(b"INSTARID\x01\0\0\0\xc1\0\0\0\0\0\0\0\xa1"));
    for length in 0..whole.len() {
        fs::write(&path, &whole[..length]).unwrap();
        assert_rejected(directory.path(), OURS, "is damaged");
    }
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        fs::write(&path, damaged).unwrap();
        assert_rejected(directory.path(), OURS, "is damaged");
    }
    fs::write(&path, whole).unwrap();
    open(directory.path()).expect("open with the original identity file");
}

/// A member without its log has forgotten its vote.
#[test]
fn missing_or_foreign_files_are_rejected() {
    for name in ["log.wal", "state.redb"] {
        let directory = tempfile::tempdir().unwrap();
        drop(open(directory.path()).unwrap());
        let path = directory.path().join("member").join(name);
        for (content, words) in [(&b"not a database"[..], "wrong magic number"), (b"", "truncated")]
        {
            fs::write(&path, content).unwrap();
            assert_rejected(directory.path(), OURS, words);
        }
        fs::remove_file(&path).unwrap();
        assert_rejected(directory.path(), OURS, "it is missing");
    }
}

#[test]
fn one_flipped_bit_in_the_magic_number_of_the_log_is_corrected() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()).unwrap());
    let path = directory.path().join("member/log.wal");
    let whole = fs::read(&path).unwrap();
    let flip = |at: usize, mask: u8| {
        let mut damaged = whole.clone();
        damaged[at] ^= mask;
        fs::write(&path, damaged).unwrap();
    };
    for at in 0..8 {
        flip(at, 1 << at);
        let data = open(directory.path()).unwrap();
        drop(Log::open(data.files(), &files()).unwrap());
        assert_eq!(fs::read(&path).unwrap()[..8], whole[..8]);
    }
    flip(0, 0b11);
    assert_rejected(directory.path(), OURS, "wrong magic number");
}

#[test]
fn restored_rows_are_compressed_and_keep_their_digest() {
    let tables = [TableSpec { id: 1, name: "key".to_owned(), kind: TableKind::Durable }];
    let value = b"compressible ".repeat(10_000);
    let [plain, compressed] = [StateFormat::V2, StateFormat::V4].map(|format| {
        let directory = tempfile::tempdir().unwrap();
        let head = (AppliedState { format, ..AppliedState::default() }, tables.to_vec());
        create_data_dir(directory.path(), &OURS, head, |mut builder| {
            builder.put(1, b"large", &value)?;
            builder.put(1, b"small", b"value")?;
            Ok(builder.finish(7, &LogBatch::default())?)
        })
        .unwrap();
        let bytes = directory.path().join("member/state.restored").metadata().unwrap().len();
        let data = open(directory.path()).unwrap();
        let state = State::open(data.files(), &files(), &tables).unwrap();
        let view = state.view();
        for (key, expected) in [(b"large", &value[..]), (b"small", b"value")] {
            assert!(view.get(1, key, &mut |found| assert_eq!(found, expected)).unwrap());
        }
        (bytes, view.applied_state().digest)
    });
    assert!(compressed.0 < plain.0 / 10, "{compressed:?} and {plain:?}");
    assert_eq!(compressed.1, plain.1);
}

/// The restored rows become the state at the first open, regardless of leftovers from a crash.
#[test]
fn restored_directory_builds_its_state_on_first_open() {
    let tables = [(1, "key"), (2, "meta")];
    let kind = TableKind::Durable;
    let tables = tables.map(|(id, name)| TableSpec { id, name: name.to_owned(), kind });
    let applied_state =
        AppliedState { membership: Bytes::from_static(b"members"), ..AppliedState::default() };
    let restore = || {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        create_data_dir(path, &OURS, (applied_state.clone(), tables.to_vec()), |mut builder| {
            for (table, key) in [(1, b"a"), (1, b"b"), (2, b"a")] {
                builder.put(table, key, b"value")?;
            }
            Ok(builder.finish(7, &LogBatch::default())?)
        })
        .expect("it is restored");
        directory
    };
    let check = |path: &Path| {
        let data = open(path).expect("it is opened");
        assert!(!data.files().join("state.restored").exists());
        let state = State::open(data.files(), &files(), &tables).expect("open the state");
        let view = state.view();
        assert_eq!(
            (view.applied_state().revision, &view.applied_state().membership),
            (7, &applied_state.membership)
        );
        assert_ne!(view.applied_state().digest, 0);
        assert_eq!([1, 2].map(|table| view.count(table, b"", b"").unwrap()), [2, 1]);
    };
    let directory = restore();
    check(directory.path());
    check(directory.path());

    let directory = restore();
    let member = directory.path().join("member");
    let restored = fs::read(member.join("state.restored")).unwrap();
    let mut damaged = restored.clone();
    damaged[restored.len() / 2] ^= 1;
    fs::write(member.join("state.restored"), damaged).unwrap();
    assert_rejected(directory.path(), OURS, "state.restored is damaged");
    fs::write(member.join("state.new"), b"half of one").unwrap();
    fs::write(member.join("state.restored"), &restored).unwrap();
    check(directory.path());
    // A crash before the file was removed.
    fs::write(member.join("state.restored"), &restored).unwrap();
    check(directory.path());

    let other = tempfile::tempdir().unwrap();
    drop(open(other.path()).unwrap());
    fs::write(other.path().join("member/state.restored"), &restored).unwrap();
    assert_rejected(other.path(), OURS, "two histories: a restored backup in state.restored");
}

/// `--wal-dir` moves the complete log, and later starts find it without the flag.
#[test]
fn log_moves_to_the_wal_dir() {
    let parent = tempfile::tempdir().unwrap();
    let (path, place) = (parent.path().join("data"), parent.path().join("wal"));
    let data = open(&path).unwrap();
    let vote = Some(Bytes::from_static(b"for a1"));
    let batch = LogBatch { vote: vote.clone(), ..LogBatch::default() };
    Log::open(data.files(), &files()).unwrap().0.write(&batch).unwrap();
    // A partial copy left by a crash.
    fs::create_dir(&place).unwrap();
    fs::write(place.join("09".repeat(16) + ".wal"), b"INST").unwrap();
    let other = parent.path().join("deep").join("wal");
    for directory in [&place, &place, &other] {
        data.claim_log(Some(directory)).expect("it moves");
        assert_eq!(fs::read_dir(directory).unwrap().count(), 2, "the log, and its owner");
        assert_eq!(Log::open(data.files(), &files()).unwrap().1.vote, vote);
    }
    assert_eq!(fs::read_dir(&place).unwrap().count(), 0);
    drop(data);
    drop(open(&path).expect("it has all its files"));
    // Simulates an unmounted disk. Reporting damage would advise the operator to discard the
    // member.
    fs::remove_dir_all(&other).unwrap();
    let error = open(&path).expect_err("there is no log").to_string();
    assert!(error.contains("deep/wal") && error.contains("mount the disk"), "{error}");
}

/// Creation starts over after a crash at any step.
#[test]
fn partly_created_directory_is_recreated() {
    let made = tempfile::tempdir().unwrap();
    drop(open(made.path()).unwrap());
    let member = made.path().join("member");
    let identity = fs::read(member.join("identity")).unwrap();
    let log = fs::read(member.join("log.wal")).unwrap();
    // Files in creation order, with the last one torn. An operator may also have created an empty
    // `member`.
    let steps: &[&[(&str, &[u8])]] = &[
        &[],
        &[("log.wal", b"")],
        &[("log.wal", &log[..3000])],
        &[("log.wal", &log), ("state.redb", &log[..100])],
        &[("log.wal", &log), ("state.redb", &log), ("identity", &identity[..10])],
        &[("log.wal", &log), ("state.redb", &log), ("identity", &identity)],
    ];
    for files in steps {
        let directory = tempfile::tempdir().unwrap();
        let unfinished = directory.path().join("member.new");
        fs::create_dir(&unfinished).unwrap();
        fs::create_dir(directory.path().join("member")).unwrap();
        for (name, content) in *files {
            fs::write(unfinished.join(name), content).unwrap();
        }
        let data = open(directory.path()).expect("it is made again");
        assert!(data.is_new() && !unfinished.exists());
        Log::open(data.files(), &super::data_dir::files()).expect("open the log");
        drop(data);
        assert!(!open(directory.path()).expect("it is whole").is_new());
    }
}

#[test]
fn unwritable_directory_is_rejected() {
    let parent = tempfile::tempdir().unwrap();
    let locked = parent.path().join("locked");
    fs::create_dir(&locked).unwrap();
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o500)).unwrap();
    // Permissions do not apply to root.
    if fs::write(locked.join("probe"), b"").is_err() {
        assert_rejected(&locked, OURS, "check its permissions");
        assert!(open(&locked.join("data")).is_err());
    }
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn files_have_owner_only_permissions() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("data");
    let open_to_others = || {
        let mut modes: Vec<_> =
            everything(&root).into_iter().map(|(path, (mode, _))| (path, mode)).collect();
        modes.retain(|(_, mode)| mode & 0o077 != 0);
        modes.into_iter().map(|(path, _)| path).collect::<Vec<_>>()
    };
    let loosen = || {
        for path in everything(&root).into_keys() {
            let mode = if path.is_dir() { 0o755 } else { 0o644 };
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    };
    let data = open(&root).unwrap();
    data.keep_first_machine(b"a component").unwrap();
    let state = State::open(data.files(), &files(), &specs()).unwrap();
    snapshot::write(&state.view(), &data.snapshots().join("one")).unwrap();
    assert_eq!(open_to_others(), Vec::<PathBuf>::new());
    drop((state, data));

    loosen();
    drop(open(&root).unwrap());
    assert_eq!(open_to_others(), Vec::<PathBuf>::new());

    // A shared directory keeps its mode.
    fs::write(root.join("letter"), "dear reader").unwrap();
    loosen();
    drop(open(&root).unwrap());
    assert_eq!(open_to_others(), [root.clone(), root.join("letter")]);
}
