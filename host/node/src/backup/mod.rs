//! Writes a backup as an etcd database file, which etcd's own tools can verify and restore.
//!
//! A table named after an etcd bucket is copied to that bucket row by row. Users and roles are rows
//! of `meta` in the state machine, but have their own buckets in etcd. Data that etcd's server adds
//! (the Raft position, members and versions) is generated here. All other replicated state goes
//! into buckets that etcd ignores (`extra_buckets`).
//!
//! The file begins with its size and its root page, so one pass over a view measures it, and a second
//! writes it. It needs no room on the member's disk, and bounded memory.

mod extra_buckets;
mod last_backup;
pub mod replaced;
mod stream;

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use instar_config::ETCD_CLUSTER_VERSION;
use instar_raft::MemberRecord;
use instar_storage::backup::{AUTH_BUCKETS, META, Place, TABLE_BUCKETS, place_of_meta_row};
use instar_storage::{StorageError, TableId, Tables, View};
use prost::Message;
use proto::AlarmKind;
use proto::etcdserverpb::AlarmMember;
use thiserror::Error;

pub use self::last_backup::LastBackup;
pub use self::stream::BackupStream;
use crate::limits;

/// etcd's buckets, in the order in which they are written.
const BUCKETS: [&str; 10] = [
    "key",
    "meta",
    "lease",
    "alarm",
    "cluster",
    "members",
    "members_removed",
    "auth",
    "authUsers",
    "authRoles",
];

/// Why a backup could not be written.
#[derive(Debug, Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot write the snapshot: {0}")]
    File(#[from] io::Error),
    #[error("cannot write the state in etcd's database format: {0}")]
    Format(bolt::WriteError),
}

impl From<bolt::WriteError> for SnapshotError {
    fn from(error: bolt::WriteError) -> Self {
        match error {
            bolt::WriteError::Io(error) => Self::File(error),
            other => Self::Format(other),
        }
    }
}

/// Generated rows of a bucket. They are merged with a table's rows, and replace those with the same
/// key.
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A view whose backup has been measured.
pub struct Backup {
    view: Arc<View>,
    /// The component that the cluster's log starts with, if known.
    first_machine: Option<Bytes>,
    saved_ms: u64,
    layout: bolt::Layout,
}

impl Backup {
    /// Reads all rows.
    pub fn measure(view: Arc<View>, first_machine: Option<Bytes>) -> Result<Self, SnapshotError> {
        let saved_ms = instar_archive::clock::now_ms();
        let layout =
            write_buckets(&view, first_machine.as_deref(), saved_ms, bolt::Writer::measuring())?;
        Ok(Self { view, first_machine, saved_ms, layout })
    }

    /// The size without the checksum.
    pub fn size_bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Writes the database, and then its SHA-256 in a write of its own.
    pub fn write(self, sink: impl Write) -> Result<(), SnapshotError> {
        let mut hashing = Hashing { sink, sum: Context::new(&SHA256) };
        let buffered = BufWriter::with_capacity(limits::BACKUP_WRITE_BYTES, &mut hashing);
        let writer = bolt::Writer::streaming(buffered, &self.layout)?;
        write_buckets(&self.view, self.first_machine.as_deref(), self.saved_ms, writer)?;
        Ok(hashing.sink.write_all(hashing.sum.finish().as_ref())?)
    }
}

struct Hashing<W> {
    sink: W,
    sum: Context,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.sink.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

fn write_buckets(
    view: &View,
    first_machine: Option<&[u8]>,
    saved_ms: u64,
    mut writer: bolt::Writer<impl Write>,
) -> Result<bolt::Layout, SnapshotError> {
    let added = added_rows(view)?;
    for bucket in BUCKETS {
        writer.bucket(bucket.as_bytes())?;
        let added = added.get(bucket);
        let table = if AUTH_BUCKETS.contains(&bucket) { META } else { bucket };
        if TABLE_BUCKETS.contains(&table)
            && let Some(table) = view.table_named(table)
        {
            write_table(view, table, bucket, added, &mut writer)?;
        } else {
            for (key, value) in added.into_iter().flatten() {
                writer.row(key, value)?;
            }
        }
    }
    extra_buckets::write(view, first_machine, saved_ms, &mut writer)?;
    Ok(writer.finish()?)
}

/// A row's key within `bucket`, or `None` if the row belongs elsewhere.
fn key_in<'k>(bucket: &str, key: &'k [u8]) -> Option<&'k [u8]> {
    // That alarm is about a file of one member, and would fail the health checks of etcd.
    let is_lost_writes = |it: AlarmMember| it.alarm == AlarmKind::LostWrites.number();
    if bucket == "alarm" && AlarmMember::decode(key).is_ok_and(is_lost_writes) {
        return None;
    }
    if bucket != META && !AUTH_BUCKETS.contains(&bucket) {
        return Some(key);
    }
    match place_of_meta_row(key) {
        Place::Etcd(place, key) if place == bucket => Some(key),
        _ => None,
    }
}

/// Writes the table's rows that belong in `bucket`, merged with `added`.
fn write_table<W: Write>(
    view: &View,
    table: TableId,
    bucket: &str,
    added: Option<&Rows>,
    writer: &mut bolt::Writer<W>,
) -> Result<(), SnapshotError> {
    let none = Rows::new();
    let mut added = added.unwrap_or(&none).iter().peekable();
    let (mut failure, mut unyielded_bytes) = (None, 0);
    view.scan(table, &[], &[], false, &mut |key, value| {
        unyielded_bytes += key.len() + value.len();
        if unyielded_bytes >= limits::BACKUP_WRITE_BYTES {
            // Threads that serve small requests may be waiting for this core.
            instar_env::thread::yield_now();
            unyielded_bytes = 0;
        }
        let Some(key) = key_in(bucket, key) else { return ControlFlow::Continue(()) };
        let mut write = || {
            while let Some((before, value)) = added.next_if(|(before, _)| before.as_slice() < key) {
                writer.row(before, value)?;
            }
            if added.peek().is_some_and(|(same, _)| same.as_slice() == key) {
                return Ok(());
            }
            writer.row(key, value)
        };
        match write() {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    if let Some(error) = failure {
        return Err(error.into());
    }
    for (key, value) in added {
        writer.row(key, value)?;
    }
    Ok(())
}

/// The rows that etcd's server keeps in addition to the tables.
fn added_rows(view: &View) -> Result<BTreeMap<&'static str, Rows>, SnapshotError> {
    let applied = view.applied_state().applied;
    let (index, term) = applied.map_or((0, 0), |applied| (applied.index, applied.term));
    let members = instar_raft::recorded_members(view.applied_state())?;
    let row = |key: &str, value: &[u8]| (key.as_bytes().to_vec(), value.to_vec());
    let meta = Rows::from([
        row("confState", conf_state(&members).to_string().as_bytes()),
        row("consistent_index", &index.to_be_bytes()),
        row("storageVersion", ETCD_CLUSTER_VERSION.as_bytes()),
        row("term", &term.to_be_bytes()),
    ]);
    let members = members
        .iter()
        .map(|member| row(&format!("{:x}", member.id), attributes(member).to_string().as_bytes()));
    let members = members.collect();
    let removed = instar_raft::removed_members(view.applied_state())?;
    let removed = removed.iter().map(|id| row(&format!("{id:x}"), b"removed")).collect();
    let cluster = Rows::from([row("clusterVersion", ETCD_CLUSTER_VERSION.as_bytes())]);
    // etcd has these rows even if authentication was never enabled.
    let mut auth = Rows::from([row("authEnabled", &[0]), row("authRevision", &1u64.to_be_bytes())]);
    if let Some(table) = view.table_named(META) {
        for key in auth.keys().cloned().collect::<Vec<_>>() {
            view.get(table, &key, &mut |own| {
                auth.insert(key.clone(), own.to_vec());
            })?;
        }
    }
    Ok(BTreeMap::from([
        (META, meta),
        ("members", members),
        ("members_removed", removed),
        ("cluster", cluster),
        (AUTH_BUCKETS[0], auth),
    ]))
}

/// raftpb.ConfState as Go writes it.
fn conf_state(members: &[MemberRecord]) -> serde_json::Value {
    let ids = |learners: bool| {
        let of_kind = members.iter().filter(|member| member.is_learner == learners);
        of_kind.map(|member| member.id).collect::<Vec<u64>>()
    };
    let mut state = serde_json::json!({ "voters": ids(false), "auto_leave": false });
    if !ids(true).is_empty() {
        state["learners"] = ids(true).into();
    }
    state
}

/// membership.Member as Go writes it.
fn attributes(member: &MemberRecord) -> serde_json::Value {
    let mut value = serde_json::json!({ "id": member.id, "peerURLs": member.peer_urls });
    if !member.name.is_empty() {
        value["name"] = member.name.as_str().into();
    }
    if !member.client_urls.is_empty() {
        value["clientURLs"] = member.client_urls.clone().into();
    }
    if member.is_learner {
        value["isLearner"] = true.into();
    }
    value
}

#[cfg(test)]
mod tests {
    use instar_config::InitialCluster;
    use instar_storage::backup::extra_buckets::{BUCKET, Manifest, pack};
    use instar_storage::host_table::{HOST_TABLE, TOKEN_KEY_ROW, with_host_tables};
    use instar_storage::initial_log;
    use instar_storage::{AppliedState, State, TableKind, TableSpec, files};
    use prost::Message;
    use proto::instar::log::StoredMembership;

    use super::*;

    /// The file without its checksum.
    fn written(view: Arc<View>) -> Vec<u8> {
        let backup = Backup::measure(view, None).expect("measured");
        let (size_bytes, mut bytes) = (backup.size_bytes(), Vec::new());
        backup.write(&mut bytes).expect("written");
        let sum = bytes.split_off(size_bytes as usize);
        assert_eq!(sum, aws_lc_rs::digest::digest(&SHA256, &bytes).as_ref());
        bytes
    }

    #[test]
    fn backup_lists_removed_members() {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = InitialCluster::parse("a=http://a:2380", "token").expect("a cluster");
        let begun = initial_log(&cluster, Default::default());
        let mut membership = StoredMembership::decode(begun.membership).expect("a membership");
        membership.removed_member_ids = vec![0xac7c, 7];
        let applied_state = AppliedState {
            membership: membership.encode_to_vec().into(),
            ..AppliedState::default()
        };
        let mut state = State::open(directory.path(), &files(), &[]).expect("a state");
        let view = state.commit(state.overlay().into_writes(), applied_state).expect("a commit");

        let database = bolt::Database::open(written(view)).expect("a database");
        database.verify().expect("sound");
        let mut rows = database.rows(b"members_removed").expect("rows").expect("a bucket");
        for id in [&b"7"[..], b"ac7c"] {
            assert_eq!(rows.next().expect("a row"), Some((id, &b"removed"[..])));
        }
        assert_eq!(rows.next().expect("the end"), None);
    }

    #[test]
    fn users_and_roles_go_to_their_own_buckets() {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = InitialCluster::parse("a=http://a:2380", "token").expect("a cluster");
        let membership = initial_log(&cluster, Default::default()).membership;
        let table = TableSpec { id: 2, name: META.into(), kind: TableKind::Durable };
        let mut state = State::open(directory.path(), &files(), &[table]).expect("a state");
        let mut overlay = state.overlay();
        for key in ["authEnabled", "authRoles/r", "authUsers/a", "authUsers/b", "compactionCursor"]
        {
            overlay.put(2, key.as_bytes(), b"\x01").expect("a row");
        }
        let applied_state = AppliedState { membership, ..AppliedState::default() };
        let view = state.commit(overlay.into_writes(), applied_state).expect("a commit");

        let database = bolt::Database::open(written(view)).expect("a database");
        let keys = |bucket: &str| {
            let mut rows = database.rows(bucket.as_bytes()).expect("rows").expect("a bucket");
            let mut keys = Vec::new();
            while let Some((key, value)) = rows.next().expect("a row") {
                keys.push((String::from_utf8_lossy(key).into_owned(), value.len()));
            }
            keys
        };
        let row = |key: &str, bytes| (key.to_owned(), bytes);
        // The auth revision was never written; etcd starts at 1.
        assert_eq!(keys("auth"), [row("authEnabled", 1), row("authRevision", 8)]);
        assert_eq!(keys("authRoles"), [row("r", 1)]);
        assert_eq!(keys("authUsers"), [row("a", 1), row("b", 1)]);
        let meta: Vec<String> = keys(META).into_iter().map(|(key, _)| key).collect();
        assert_eq!(meta, ["confState", "consistent_index", "storageVersion", "term"]);
    }

    #[test]
    fn every_other_row_is_in_an_extra_bucket_except_the_token_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = InitialCluster::parse("a=http://a:2380", "token").expect("a cluster");
        let membership = initial_log(&cluster, Default::default()).membership;
        let table = |id, name: &str| TableSpec { id, name: name.into(), kind: TableKind::Durable };
        // A custom machine may name a table like a bucket of etcd's server.
        let tables = with_host_tables(&[table(2, META), table(20, "members")]);
        let mut state = State::open(directory.path(), &files(), &tables).expect("a state");
        let long = vec![b'k'; bolt::KEY_BYTES_MAX + 1];
        let kept: [(TableId, &[u8]); 4] =
            [(2, b"term"), (20, b""), (20, &long), (HOST_TABLE, b"\x11queue\0last")];
        let mut overlay = state.overlay();
        for (table, key) in kept {
            overlay.put(table, key, b"kept").expect("a row");
        }
        overlay.put(HOST_TABLE, TOKEN_KEY_ROW, b"the secret").expect("a row");
        let applied_state =
            AppliedState { membership, revision: 9, time_ms: 77, ..AppliedState::default() };
        let view = state.commit(overlay.into_writes(), applied_state).expect("a commit");

        let bytes = written(view);
        assert!(!bytes.windows(10).any(|window| window == b"the secret"));
        let database = bolt::Database::open(bytes).expect("a database");
        let values = |bucket: &str| {
            let mut rows = database.rows(bucket.as_bytes()).expect("rows").expect("a bucket");
            std::iter::from_fn(|| Some(rows.next().expect("a row")?.1.to_vec())).collect::<Vec<_>>()
        };
        let manifest = values(BUCKET).pop().expect("a manifest");
        let manifest: Manifest = serde_json::from_slice(&manifest).expect("JSON");
        assert_eq!((manifest.revision, manifest.time_ms), (9, 77));
        let rows = manifest
            .tables
            .iter()
            .flat_map(|table| values(&table.bucket()).into_iter().map(|packed| (table.id, packed)));
        let expected = kept.map(|(table, key)| (table, pack(key, b"kept")));
        assert_eq!(rows.collect::<Vec<_>>(), expected);
        assert_eq!(values("members").len(), 1, "etcd's bucket holds only the member");
    }
}
