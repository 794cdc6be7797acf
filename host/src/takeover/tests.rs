//! The checks of the free disk space and of `--wal-dir`. The end-to-end tests cover the rest, with real etcd.

use std::collections::BTreeMap;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};

use crc::{CRC_32_ISCSI, Crc};
use instar_config::Invocation;
use prost::Message;
use prost::encoding::{bytes, uint64};
use proto::mvccpb::KeyValue;

use super::*;

const MIB: u64 = 1 << 20;

/// Writes the files of a cluster's only voter, which would take over at once. It has one key with a
/// value of 1 MiB.
fn write_etcd_directory(root: &Path) {
    let value = vec![7; MIB as usize].into();
    let (create_revision, mod_revision) = (2, 2);
    let row =
        KeyValue { key: "k".into(), value, create_revision, mod_revision, version: 1, lease: 0 };
    let mut database = bolt::Writer::seeking(Cursor::new(Vec::new())).unwrap();
    database.bucket(b"cluster").unwrap();
    database.row(b"clusterVersion", b"3.7.0").unwrap();
    database.bucket(b"key").unwrap();
    let revision = [&2_u64.to_be_bytes()[..], b"_", &[0; 8]].concat();
    database.row(&revision, &row.encode_to_vec()).unwrap();
    database.bucket(b"members").unwrap();
    database.row(b"1", br#"{"id":1,"peerURLs":["http://127.0.0.1:1"]}"#).unwrap();
    database.bucket(b"meta").unwrap();
    database.row(b"consistent_index", &5_u64.to_be_bytes()).unwrap();
    database.row(b"term", &2_u64.to_be_bytes()).unwrap();
    fs::create_dir_all(root.join("member/snap")).unwrap();
    let database = database.finish_seeking().unwrap().1.into_inner();
    fs::write(root.join("member/snap/db"), database).unwrap();

    // One record of type 1, which names member 1 of cluster 9.
    let (metadata, mut record) = (vec![0x08, 1, 0x10, 9], Vec::new());
    uint64::encode(1, &1, &mut record);
    uint64::encode(2, &Crc::<u32>::new(&CRC_32_ISCSI).checksum(&metadata).into(), &mut record);
    bytes::encode(3, &metadata, &mut record);
    let padding = record.len().next_multiple_of(8) - record.len();
    let header = record.len() as u64 | (0x80 | padding as u64) << 56;
    let frame = [&header.to_le_bytes()[..], &record, &vec![0; padding]].concat();
    fs::create_dir(root.join("member/wal")).unwrap();
    fs::write(root.join("member/wal/0000000000000000-0000000000000000.wal"), frame).unwrap();
}

/// Everything below a directory, with the contents of the files.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            all.extend(contents(&path));
            all.insert(path, Vec::new());
        } else {
            all.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    all
}

#[test]
fn too_little_disk_space_is_refused_before_anything_changes() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    write_etcd_directory(root);
    let before = contents(root);
    let arguments = ["--data-dir".into(), root.into()];
    let Ok(Invocation::Serve(config)) = Config::from_args_and_environment(arguments, []) else {
        panic!("the flags are rejected");
    };
    let connector = Arc::new(
        PeerConnector::new(&config.security.peers, None, config.election_timeout()).unwrap(),
    );
    let (none, mut signals) = (Listeners::none(false), StopSignals::default());

    // It needs 2.5 times the rows, and 32 MiB.
    let too_little = |directory: &Path| {
        assert!(directory.starts_with(root), "{} is on another disk", directory.display());
        assert!(contents(root) == before, "a file changed before the check");
        Ok(34 * MIB)
    };
    let refusal = run_with(&config, &none, &none, &connector, &mut signals, &too_little);
    let expected = format!(
        "it needs 35 MiB of free disk space in {}, which has 34 MiB; free some space, or start \
         etcd again and compact its history",
        root.display()
    );
    let refusal = refusal.expect_err("the take-over is not refused").to_string();
    assert!(refusal.ends_with(&expected), "{refusal}");
    assert!(contents(root) == before, "the refusal changed a file");

    // The refusal has released the locks, and the space that it asks for is enough.
    let directory = TakeoverDir::lock(root, None).unwrap();
    assert_eq!(read(&config, &directory, &|_| Ok(35 * MIB)).unwrap().cluster_id, 9);
}

#[test]
fn wal_dir_may_lack_files_but_must_be_readable() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let start = |wal_dir: &str| {
        let arguments = [
            "--data-dir".into(),
            root.join("data").into(),
            "--wal-dir".into(),
            root.join(wal_dir).into(),
        ];
        let Ok(Invocation::Serve(config)) = Config::from_args_and_environment(arguments, []) else {
            panic!("the flags are rejected");
        };
        let connector =
            PeerConnector::new(&config.security.peers, None, config.election_timeout()).unwrap();
        let none = Listeners::none(false);
        let result = run(&config, &none, &none, &Arc::new(connector), &mut StopSignals::default());
        result.map_err(|error| error.to_string())
    };
    assert_eq!(start("wal"), Ok(ControlFlow::Continue(())));
    fs::create_dir(root.join("wal")).unwrap();
    for file in ["wal/0-0.wal", "wal/2-0.wal", "file"] {
        fs::write(root.join(file), "").unwrap();
    }
    assert_eq!(start("wal"), Ok(ControlFlow::Continue(())));
    assert!(start("file").unwrap_err().starts_with("--wal-dir is unusable"));
}
