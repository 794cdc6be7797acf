//! Reads data directories that the tests write in etcd's formats. The end-to-end tests read those
//! that real etcd has written.

use std::fs;
use std::io::Cursor;
use std::path::PathBuf;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{
    AuthUserAddRequest, InternalRaftRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestHeader, RequestOp, TxnRequest,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::log::{ConfState, HardState, Metadata, Snapshot};
use super::members::{ADD_LEARNER, ADD_VOTER, REMOVE, UPDATE};
use super::request::V2Request;
use super::snap::{RaftSnapshot, SnapFile, SnapshotMetadata};
use super::*;

const FLAGS: Flags = Flags { max_learners: 1, force_new_cluster: false };

/// The directory of member 1 of the voters 1, 2 and 3.
struct Directory {
    root: tempfile::TempDir,
    wal: Vec<u8>,
    crc: u32,
    /// The database's `confState`.
    configuration: Option<Value>,
}

fn member_json(id: u64, more: &str) -> Vec<u8> {
    format!(r#"{{"id":{id},"peerURLs":["http://m{id}:2380"],"clientURLs":null{more}}}"#).into()
}

/// A v2 store that records these members as voters.
fn store(ids: &[u64]) -> Value {
    let member = |id: &u64| {
        let raft = json!({"peerURLs": [format!("http://m{id}:2380")]}).to_string();
        let published = json!({"name": format!("m{id}"), "clientURLs": ["client"]}).to_string();
        let children =
            json!({"raftAttributes": {"Value": raft}, "attributes": {"Value": published}});
        (format!("{id:x}"), json!({"Children": children}))
    };
    let members: serde_json::Map<_, _> = ids.iter().map(member).collect();
    let cluster =
        json!({"members": {"Children": members}, "removed_members": {"Children": {"f": {}}}});
    json!({"Root": {"Children": {"0": {"Children": cluster}, "1": {"Children": null}}}})
}

fn v2(path: &'static str, value: &'static str) -> V2Request {
    V2Request { method: "PUT".into(), path: path.into(), value: value.into() }
}

impl Directory {
    fn new(term: u64, index: u64) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut directory = Self { root, wal: Vec::new(), crc: 0, configuration: None };
        directory.database("db", term, index, "3.5.0");
        directory.record(wal::METADATA, Metadata { member_id: 1, cluster_id: 9 });
        directory.snap(0, &[1, 2, 3], &[], &store(&[1, 2, 3]));
        directory
    }

    /// Writes a `.snap` file of term 2, and its record in the WAL. Returns its path.
    fn snap(&mut self, index: u64, voters: &[u64], learners: &[u64], store: &Value) -> PathBuf {
        let configuration = Some(ConfState { voters: voters.into(), learners: learners.into() });
        let metadata = Some(SnapshotMetadata { configuration });
        let data = RaftSnapshot { store: store.to_string().into(), metadata }.encode_to_vec();
        let file = SnapFile { crc: wal::continue_crc(0, &data), data: data.into() };
        let path = self.root.path().join(format!("{:016x}-{index:016x}.snap", 2));
        fs::write(&path, file.encode_to_vec()).unwrap();
        self.record(wal::SNAPSHOT, Snapshot { index, term: 2 });
        path
    }

    /// The voters and the learners.
    fn roles(&self) -> (Vec<u64>, Vec<u64>) {
        let members = self.read().unwrap().members.present;
        members.keys().copied().partition(|id| !members[id].is_learner)
    }

    fn database(&self, name: &str, term: u64, index: u64, version: &str) {
        let mut writer = bolt::Writer::seeking(Cursor::new(Vec::new())).unwrap();
        writer.bucket(b"cluster").unwrap();
        writer.row(b"clusterVersion", version.as_bytes()).unwrap();
        writer.bucket(b"members").unwrap();
        for id in 1..=3 {
            writer.row(id.to_string().as_bytes(), &member_json(id, "")).unwrap();
        }
        writer.bucket(b"meta").unwrap();
        if let Some(configuration) = &self.configuration {
            writer.row(b"confState", configuration.to_string().as_bytes()).unwrap();
        }
        writer.row(b"consistent_index", &index.to_be_bytes()).unwrap();
        writer.row(b"term", &term.to_be_bytes()).unwrap();
        let file = writer.finish_seeking().unwrap().1.into_inner();
        fs::write(self.root.path().join(name), file).unwrap();
    }

    fn record(&mut self, kind: i64, message: impl Message) {
        let data = Bytes::from(message.encode_to_vec());
        self.crc = wal::continue_crc(self.crc, &data);
        let record = wal::Record { kind, crc: self.crc, data }.encode_to_vec();
        let padding = record.len().next_multiple_of(8) - record.len();
        let flags = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        self.wal.extend((record.len() as u64 | flags << 56).to_le_bytes());
        self.wal.extend(record.into_iter().chain(std::iter::repeat_n(0, padding)));
    }

    fn entry(&mut self, term: u64, index: u64, data: impl Message) {
        let data = data.encode_to_vec().into();
        self.record(wal::ENTRY, Entry { kind: NORMAL, term, index, data });
    }

    fn puts(&mut self, term: u64, indices: std::ops::RangeInclusive<u64>) {
        for index in indices {
            let put =
                PutRequest { key: "k".into(), value: vec![7; 700].into(), ..Default::default() };
            self.entry(term, index, InternalRaftRequest { put: Some(put), ..Default::default() });
        }
    }

    fn change(&mut self, index: u64, kind: i32, member_id: u64, more: &str) {
        let change = ConfChange { kind, member_id, context: member_json(member_id, more).into() };
        let data = change.encode_to_vec().into();
        self.record(wal::ENTRY, Entry { kind: CONF_CHANGE, term: 2, index, data });
    }

    fn commit(&mut self, commit: u64) {
        self.record(wal::HARD_STATE, HardState { term: 2, commit });
    }

    fn wal_file(&self, number: u64) -> PathBuf {
        self.root.path().join(format!("{number:016x}-0000000000000000.wal"))
    }

    fn read(&self) -> Result<EtcdMember, MemberError> {
        fs::write(self.wal_file(0), &self.wal).unwrap();
        EtcdMember::read(self.root.path(), self.root.path(), FLAGS)
    }

    /// The last position, and the indices of the entries to replay.
    fn tail(&self) -> ((u64, u64), Vec<u64>) {
        let EtcdMember { last, writes, .. } = self.read().unwrap();
        ((last.term, last.index), writes.iter().map(|write| write.index).collect())
    }

    fn refusal(&self) -> String {
        self.read().err().expect("it is refused").to_string()
    }
}

#[test]
fn checksum_is_crc_32c_and_can_be_continued() {
    assert_eq!(wal::continue_crc(wal::continue_crc(0, b"1234"), b"56789"), 0xe306_9283);
}

#[test]
fn entries_past_the_commit_index_count_unless_they_were_replaced() {
    let mut directory = Directory::new(2, 5);
    directory.puts(2, 1..=9);
    directory.commit(6);
    assert_eq!(directory.tail(), ((2, 9), vec![6, 7, 8, 9]));
    directory.puts(3, 8..=8);
    assert_eq!(directory.tail(), ((3, 8), vec![6, 7, 8]));
}

#[test]
fn database_decides_the_position_if_it_is_ahead_of_the_wal_or_conflicts_with_it() {
    for stale_term in [3, 5] {
        for last in [5, 9] {
            let mut directory = Directory::new(4, 7);
            directory.puts(2, 1..=3);
            directory.puts(stale_term, 4..=last);
            directory.commit(3);
            assert_eq!(directory.tail(), ((4, 7), vec![]), "term {stale_term}, last {last}");
        }
    }
}

#[test]
fn pending_database_from_the_leader_is_used() {
    let mut directory = Directory::new(2, 3);
    directory.puts(2, 1..=4);
    directory.snap(0x50, &[1, 2, 3], &[], &store(&[1, 2, 3]));
    directory.puts(3, 0x51..=0x52);
    directory.commit(0x51);
    assert!(directory.refusal().contains("entries after 3"), "{}", directory.refusal());
    directory.database("0000000000000002.snap.db", 2, 2, "3.5.0");
    directory.database("0000000000000050.snap.db", 3, 0x50, "3.5.0");
    assert_eq!(directory.tail(), ((3, 0x52), vec![0x51, 0x52]));
}

#[test]
fn interrupted_last_write_is_dropped_and_other_damage_is_refused() {
    let mut directory = Directory::new(2, 1);
    directory.puts(2, 1..=2);
    let whole = directory.wal.len();
    directory.puts(2, 3..=3);
    let original = directory.wal.clone();
    for length in [whole + 3, whole + 300] {
        directory.wal = original[..length].to_vec();
        assert_eq!(directory.tail().0, (2, 2));
    }
    directory.wal = original.clone();
    directory.wal[(whole + 9).next_multiple_of(512)..].fill(0);
    assert_eq!(directory.tail().0, (2, 2));
    fs::write(directory.wal_file(1), []).unwrap();
    assert!(directory.refusal().contains("incomplete"), "only the last file may be torn");
    fs::rename(directory.wal_file(1), directory.wal_file(2)).unwrap();
    assert!(directory.refusal().contains("the file before it is missing"));
    fs::remove_file(directory.wal_file(2)).unwrap();
    directory.wal = original;
    directory.wal[whole - 100] ^= 1;
    assert!(directory.refusal().contains("checksum is wrong"));
}

#[test]
fn changed_wal_is_refused_or_yields_a_prefix() {
    let seed =
        std::env::var("INSTAR_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("INSTAR_SEED={seed}");
    let (mut random, mut directory) = (StdRng::seed_from_u64(seed), Directory::new(2, 1));
    directory.puts(2, 1..=2);
    directory.change(3, ADD_LEARNER, 4, r#","isLearner":true"#);
    directory.commit(2);
    directory.puts(2, 4..=4);
    let original = directory.wal.clone();
    for _ in 0..1_000 {
        directory.wal = original.clone();
        directory.wal[random.random_range(0..original.len())] = random.random();
        if let Ok(member) = directory.read() {
            let indices: Vec<u64> = member.writes.iter().map(|write| write.index).collect();
            assert!([2, 4].starts_with(&indices), "{indices:?}");
        }
    }
}

#[test]
fn quorum_is_needed_in_the_applied_and_every_later_configuration() {
    let mut directory = Directory::new(2, 0);
    directory.change(1, ADD_LEARNER, 4, r#","isLearner":true"#);
    // etcd skips a second learner, and a member that exists.
    directory.change(2, ADD_LEARNER, 5, r#","isLearner":true"#);
    directory.change(3, ADD_VOTER, 4, "");
    directory.change(4, REMOVE, 3, "");
    directory.change(5, ADD_VOTER, 3, "");
    directory.change(6, ADD_VOTER, 4, r#","isPromote":true"#);
    directory.commit(5);
    let member = directory.read().unwrap();
    let configs: Vec<_> = member.configs.iter().map(|it| it.member_ids.clone()).collect();
    assert_eq!(configs, [vec![1, 2], vec![1, 2, 4]]);
    assert_eq!(
        (member.config_index, Vec::from_iter(member.members.removed.clone())),
        (6, vec![3, 15])
    );
    drop(member);
    directory.change(7, REMOVE, 1, "");
    assert!(directory.read().is_ok(), "the removal is not committed");
    directory.commit(7);
    assert!(directory.refusal().contains("permanently removed"));
}

#[test]
fn members_come_from_the_log_until_3_6_and_from_the_database_in_3_7() {
    let mut directory = Directory::new(2, 7);
    directory.snap(1, &[1], &[], &store(&[1]));
    directory.change(2, ADD_LEARNER, 4, r#","isLearner":true"#);
    directory.entry(2, 3, v2("/0/members/4/attributes", r#"{"name":"d","clientURLs":["u"]}"#));
    directory.change(4, ADD_VOTER, 4, r#","isPromote":true"#);
    directory.change(5, ADD_LEARNER, 5, r#","isLearner":true"#);
    let context = r#"{"id":5,"peerURLs":["moved"]}"#.into();
    let data = ConfChange { kind: UPDATE, member_id: 5, context }.encode_to_vec().into();
    directory.record(wal::ENTRY, Entry { kind: CONF_CHANGE, term: 2, index: 6, data });
    directory.puts(2, 7..=7);
    for version in ["3.5.0", "3.6.0"] {
        directory.database("db", 2, 7, version);
        assert_eq!(directory.roles(), (vec![1, 4], vec![5]), "{version}");
        let members = directory.read().unwrap().members.present;
        let urls = [&members[&1].client_urls, &members[&4].client_urls, &members[&5].peer_urls];
        assert_eq!(urls.map(|urls| urls.join(",")), ["client", "u", "moved"]);
    }
    directory.database("db", 2, 7, "3.7.0");
    assert_eq!(directory.roles(), (vec![1, 2, 3], vec![]));
}

#[test]
fn raft_configuration_overrides_the_v2_store() {
    let mut directory = Directory::new(2, 3);
    // The store lacks member 3, has the former member 4, and is ahead with member 5.
    directory.snap(1, &[1, 3], &[2], &store(&[1, 2, 4, 5]));
    directory.change(2, ADD_VOTER, 5, "");
    let data = ConfChange { kind: ADD_VOTER, member_id: 6, context: member_json(4, "").into() };
    let data = data.encode_to_vec().into();
    directory.record(wal::ENTRY, Entry { kind: CONF_CHANGE, term: 2, index: 3, data });
    assert_eq!(directory.roles(), (vec![1, 3, 5], vec![2]), "the URL of member 6 is taken");
    directory.snap(3, &[1, 7], &[], &store(&[1]));
    assert!(directory.refusal().contains("has member 7, and its files have no peer URL"));
}

#[test]
fn damaged_snap_file_is_skipped_if_the_wal_reaches_back_to_an_older_one() {
    let mut directory = Directory::new(2, 3);
    directory.puts(2, 1..=1);
    directory.change(2, REMOVE, 3, "");
    directory.puts(2, 3..=3);
    let damage = |path: PathBuf| {
        let mut file = fs::read(&path).unwrap();
        *file.last_mut().unwrap() ^= 4;
        fs::write(path, file).unwrap();
    };
    damage(directory.snap(2, &[1, 2], &[], &store(&[1, 2])));
    assert_eq!(directory.roles(), (vec![1, 2], vec![]));
    directory.database("db", 2, 9, "3.5.0");
    let from_leader = directory.snap(8, &[1], &[], &store(&[1]));
    directory.puts(2, 9..=9);
    assert_eq!(directory.roles(), (vec![1], vec![]));
    damage(from_leader);
    assert!(directory.refusal().contains("no intact .snap file"));
}

#[test]
fn change_that_only_the_database_has_applied_is_refused() {
    let mut directory = Directory::new(2, 4);
    directory.puts(2, 1..=2);
    directory.configuration = Some(json!({"voters": [1, 2, 3], "auto_leave": false}));
    directory.database("db", 2, 4, "3.5.0");
    assert_eq!(directory.roles(), (vec![1, 2, 3], vec![]));
    directory.configuration = Some(json!({"voters": [1, 2]}));
    directory.database("db", 2, 4, "3.5.0");
    assert!(directory.refusal().contains("entry 3 of etcd's log"));
    directory.change(3, REMOVE, 3, "");
    assert_eq!(directory.roles(), (vec![1, 2], vec![]));
}

#[test]
fn version_and_keys_of_the_v2_store_are_recovered() {
    let mut directory = Directory::new(2, 2);
    directory.database("db", 2, 2, "3.4.0");
    directory.entry(2, 1, v2("/0/version", "3.0.0"));
    directory.entry(2, 2, v2("/0/version", "3.5.0"));
    assert!(!directory.read().unwrap().has_v2_keys);
    directory.entry(2, 1, v2("/1/key", "value"));
    directory.entry(2, 2, v2("/0/version", "3.5.0"));
    assert!(directory.read().unwrap().has_v2_keys);

    let mut store = store(&[1, 2, 3]);
    let deep = (0..100).fold(json!({}), |inner, _| json!({"Children": {"directory": inner}}));
    store["Root"]["Children"]["1"] = deep;
    store["Root"]["Children"]["0"]["Children"]["version"] = json!({"Value": "3.5.0"});
    directory.snap(2, &[1, 2], &[], &store);
    assert_eq!(directory.roles().0, [1, 2]);
    assert!(directory.read().unwrap().has_v2_keys);
}

#[test]
fn v2_entries_publish_members_and_write_no_keys() {
    let mut directory = Directory::new(2, 0);
    directory.entry(2, 1, v2("/0/members/2/attributes", r#"{"name":"b","clientURLs":["u"]}"#));
    let nested = v2("/0/members/3/attributes", r#"{"name":"c"}"#).encode_to_vec().into();
    directory.entry(2, 2, V2Request { method: nested, ..V2Request::default() });
    let members = directory.read().unwrap().members.present;
    assert_eq!(
        (&*members[&2].name, &*members[&2].client_urls[0], &*members[&3].name),
        ("b", "u", "c")
    );
    directory.entry(2, 3, v2("/1/key", "value"));
    assert!(directory.refusal().contains("entry 3 of etcd's log cannot be replayed"));
    directory.entry(2, 3, v2("/0/version", "3.8.0"));
    assert!(directory.refusal().contains("belongs to etcd 3.8.0"));
}

#[test]
fn wal_corrects_only_an_older_version_in_the_database() {
    let mut directory = Directory::new(2, 1);
    directory.entry(2, 1, v2("/0/version", "3.5.0"));
    directory.database("db", 2, 1, "3.4.0");
    assert_eq!(directory.read().unwrap().minor_version, Some(5));
    for version in ["3.9.0", "4.0.0"] {
        directory.database("db", 2, 1, version);
        assert!(directory.refusal().contains(&format!("etcd {version}")), "{version}");
    }
}

#[test]
fn unknown_version_request_and_running_etcd_are_refused() {
    let mut directory = Directory::new(2, 0);
    let held = directory.read().unwrap();
    assert!(directory.refusal().contains("stop etcd first"));
    drop(held);
    directory.entry(2, 1, InternalRaftRequest { id: 5, ..Default::default() });
    assert!(directory.refusal().contains("does not know its kind"));
    let add = AuthUserAddRequest { password: "secret".into(), ..Default::default() };
    directory.entry(2, 1, InternalRaftRequest { auth_user_add: Some(add), ..Default::default() });
    assert!(directory.refusal().contains("hashes differently"));
    directory.database("db", 2, 0, "3.4.0");
    let refusal = directory.refusal();
    assert!(refusal.contains("belongs to etcd 3.4.0"), "{refusal}");
    assert!(refusal.contains("instarctl migrate") && !refusal.contains("newer Instar"));
}

#[test]
fn backup_without_a_wal_is_told_apart_from_a_member_whose_wal_is_elsewhere() {
    let (directory, scratch) = (Directory::new(2, 0), tempfile::tempdir().unwrap());
    let (snap, wal) = (directory.root.path(), directory.root.path().join("wal"));
    let refusal = || EtcdMember::read(snap, &wal, FLAGS).err().unwrap().to_string();
    assert!(refusal().contains("if etcd ran with --wal-dir"), "{}", refusal());

    let of_etcd: &[u8] = include_bytes!("../../../../bolt/corpus/etcd-3.5.36.db");
    let of_instar: &[u8] = include_bytes!("../../../../bolt/corpus/instar-history.db");
    fs::write(scratch.path().join("db"), of_etcd).unwrap();
    let rehearsed = EtcdMember::read_unlocked(scratch.path(), snap, &wal, FLAGS);
    assert!(matches!(rehearsed, Err(MemberError::NoWal(_))));

    for backup in [of_etcd, of_instar] {
        fs::write(snap.join("db"), backup).unwrap();
        let refusal = refusal();
        assert!(refusal.contains("`instarctl snapshot restore`"), "{refusal}");
        assert!(!refusal.contains("--wal-dir"), "{refusal}");
    }
}

#[test]
fn only_results_that_depend_on_the_release_are_ambiguous() {
    let txn = |operation| {
        let success = vec![RequestOp { request: Some(operation) }];
        InternalRaftRequest {
            txn: Some(TxnRequest { success, ..Default::default() }),
            ..Default::default()
        }
    };
    let read = txn(Operation::RequestRange(RangeRequest::default()));
    let nested = txn(Operation::RequestTxn(TxnRequest::default()));
    let revoke = InternalRaftRequest {
        header: Some(RequestHeader { auth_revision: 4, ..Default::default() }),
        lease_revoke: Some(LeaseRevokeRequest::default()),
        ..Default::default()
    };
    for (request, minor_version, rejection, auth_revision, expected) in [
        (&read, 6, Some(11), None, true),
        (&read, 7, Some(11), None, false),
        (&read, 5, Some(7), Some(4), false),
        (&nested, 7, Some(7), Some(4), true),
        (&nested, 7, None, Some(4), false),
        (&revoke, 5, None, Some(5), true),
        (&revoke, 5, None, Some(4), false),
        (&revoke, 6, None, Some(5), false),
    ] {
        let write = Write { index: 1, request: request.clone(), minor_version };
        let found = write.ambiguity(Replayed { rejection, changed_keys: true, auth_revision });
        assert_eq!(found.is_some(), expected, "{write:?}, {rejection:?}, {auth_revision:?}");
    }
}
