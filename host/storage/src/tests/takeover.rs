//! The steps that turn etcd's data directory into Instar's, each interrupted.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use proto::instar::peer::TakeoverRecord;

use crate::takeover::{FENCE, TakeoverDir};
use crate::{DataDir, DataDirError, Identity};

const IDENTITY: Identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
const WAL_FILE: &str = "0000000000000000-0000000000000000.wal";

fn etcd_directory(wal: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (directory, file) in [("member/snap", "db"), (wal, WAL_FILE)] {
        fs::create_dir_all(root.path().join(directory)).unwrap();
        fs::write(root.path().join(directory).join(file), file).unwrap();
    }
    root
}

fn has_etcds_files(directory: &TakeoverDir) -> bool {
    let (snap, wal) = directory.etcd_directories();
    fs::read(snap.join("db")).is_ok_and(|db| db == b"db") && wal.join(WAL_FILE).exists()
}

#[test]
fn interrupted_fencing_is_finished() {
    for wal in ["member/wal", "other-disk"] {
        let root = etcd_directory(wal);
        let wal = root.path().join(wal);
        let lock = || TakeoverDir::lock(root.path(), Some(&wal)).unwrap();
        lock().save(&TakeoverRecord::default()).unwrap();
        assert!(!lock().is_fenced() && has_etcds_files(&lock()));
        crate::etcd_fence::create(&wal).unwrap();
        assert!(lock().is_fenced() && has_etcds_files(&lock()));
        assert!(
            !wal.join(WAL_FILE).exists() && root.path().join("member/wal").join(FENCE).exists()
        );
        // etcd creates a database before it fails on the fence.
        fs::create_dir(root.path().join("member/snap")).unwrap();
        fs::write(root.path().join("member/snap/db"), "empty").unwrap();
        assert!(has_etcds_files(&lock()));
    }
}

#[test]
fn wal_directory_that_links_to_another_file_system_is_fenced() {
    let root = etcd_directory("unused");
    // Shared memory is a mount of its own.
    let disk = tempfile::tempdir_in("/dev/shm").unwrap();
    fs::write(disk.path().join(WAL_FILE), "").unwrap();
    symlink(disk.path(), root.path().join("member/wal")).unwrap();
    TakeoverDir::lock(root.path(), None).unwrap().fence().unwrap();
    let directory = TakeoverDir::lock(root.path(), None).unwrap();
    assert!(directory.is_fenced() && has_etcds_files(&directory));
    assert!(!disk.path().join(WAL_FILE).exists());
}

#[test]
fn files_that_the_fence_could_not_move_are_refused() {
    let root = etcd_directory("wal");
    let (root, wal) = (root.path(), root.path().join("wal"));
    let lock = || TakeoverDir::lock(root, Some(&wal)).map(drop);
    fs::create_dir(wal.join("etcd-backup")).unwrap();
    lock().expect("a rollback leaves the directory empty");
    fs::write(wal.join("etcd-backup").join(WAL_FILE), "").unwrap();
    assert!(matches!(lock(), Err(DataDirError::EarlierBackup(_))));
    fs::rename(root.join("member/snap"), root.join("elsewhere")).unwrap();
    symlink("../elsewhere", root.join("member/snap")).unwrap();
    assert!(matches!(lock(), Err(DataDirError::Unmovable(_))));
    assert_eq!(fs::read_dir(root.join("member")).unwrap().count(), 1, "a probe was left");
}

#[test]
fn interrupted_finish_is_repeated_and_the_backup_is_never_used_again() {
    let root = etcd_directory("member/wal");
    let (root, member) = (root.path(), root.path().join("member"));
    let directory = TakeoverDir::lock(root, None).unwrap();
    let staged = directory.staged(1);
    drop(DataDir::begin(staged.path(), IDENTITY, b"a machine").unwrap());
    directory.fence().unwrap();
    let record = TakeoverRecord { directory: 1, is_chosen: true, ..Default::default() };
    directory.save(&record).unwrap();
    fs::rename(staged.files().join("log.wal"), member.join("log.wal")).unwrap();
    drop(directory);

    assert!(TakeoverDir::is_needed(root, None));
    let directory = TakeoverDir::lock(root, None).unwrap();
    assert_eq!(directory.record().unwrap(), record);
    directory.finish(&record).unwrap();
    assert!(!TakeoverDir::is_needed(root, None));
    let other = Identity { member_id: 7, ..IDENTITY };
    assert_eq!(*DataDir::open(root, other).unwrap().identity(), IDENTITY);

    for lost in ["identity", "log.wal", "state.redb"] {
        fs::remove_file(member.join(lost)).unwrap();
        assert!(!TakeoverDir::is_needed(root, None), "without {lost}");
    }
}

#[test]
fn damaged_record_is_refused_and_an_abandoned_dry_run_leaves_nothing() {
    let root = etcd_directory("member/wal");
    let directory = TakeoverDir::lock(root.path(), None).unwrap();
    directory.save(&TakeoverRecord { term: 5, ..Default::default() }).unwrap();
    fs::write(root.path().join("member/takeover/record"), [0; 10]).unwrap();
    assert!(matches!(directory.record(), Err(DataDirError::Damaged { .. })));
    directory.abandon().unwrap();
    assert_eq!(fs::read_dir(root.path().join("member")).unwrap().count(), 2);
}

#[test]
fn new_directory_is_fenced_and_tolerates_lost_and_found() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("lost+found")).unwrap();
    assert!(!TakeoverDir::is_needed(root.path(), None));
    drop(DataDir::open(root.path(), IDENTITY).unwrap());
    assert!(root.path().join(Path::new("member/wal").join(FENCE)).exists());
    assert!(!TakeoverDir::is_needed(root.path(), None));
}
