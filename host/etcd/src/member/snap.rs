//! Reads etcd's `.snap` files. Each has the v2 store and the Raft configuration at one log index.
//!
//! The v2 store is a tree in JSON. `/0` holds the members and the cluster's version, and `/1` the
//! keys of the v2 API.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::error::MemberError;
use super::log::{ConfState, Snapshot};
use super::members::{JsonMember, Members};
use super::wal::continue_crc;
use crate::backup::rows::member_id;

/// `snappb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
pub struct SnapFile {
    #[prost(uint32, tag = "1")]
    pub crc: u32,
    /// A `RaftSnapshot`.
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// `raftpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
pub struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub store: Bytes,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// `raftpb.SnapshotMetadata`, without the position, which is in the file's name.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub configuration: Option<ConfState>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Directory<Namespaces>,
}

/// Go writes an empty map as `null`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Directory<C> {
    children: Option<C>,
}

#[derive(Default, Deserialize)]
struct Namespaces {
    #[serde(rename = "0")]
    cluster: Option<Node>,
    /// Skipped, because keys may be nested deeper than the parser allows.
    #[serde(rename = "1")]
    keys: Option<Directory<BTreeMap<String, IgnoredAny>>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Node {
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

impl Node {
    fn take(&mut self, name: &str) -> Option<Self> {
        self.children.as_mut()?.remove(name)
    }

    /// The children of a directory whose names are member IDs.
    fn take_by_id(&mut self, name: &str) -> Option<Vec<(u64, Self)>> {
        let children = self.take(name).and_then(|node| node.children).unwrap_or_default();
        children
            .into_iter()
            .map(|(id, node)| Some((member_id(id.as_bytes()).ok()?, node)))
            .collect()
    }
}

/// The default is the state before the log's first entry.
#[derive(Default)]
pub struct Snap {
    pub index: u64,
    pub configuration: ConfState,
    pub members: Members,
    pub version: Option<String>,
    pub has_v2_keys: bool,
}

impl Snap {
    /// Reads the file of the first of `snapshots` that has an intact one. Like etcd, it skips others.
    pub fn first(directory: &Path, snapshots: &[Snapshot]) -> Result<Option<Self>, MemberError> {
        for Snapshot { term, index } in snapshots {
            let path = directory.join(format!("{term:016x}-{index:016x}.snap"));
            let snap = match fs::read(&path) {
                Ok(file) => Self::decode(*index, file.into()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => return Err(MemberError::Io { path, error }),
            };
            if snap.is_some() {
                return Ok(snap);
            }
        }
        Ok(None)
    }

    fn decode(index: u64, file: Bytes) -> Option<Self> {
        let file = SnapFile::decode(file).ok().filter(|it| continue_crc(0, &it.data) == it.crc)?;
        let snapshot = RaftSnapshot::decode(file.data).ok()?;
        let store: Store = serde_json::from_slice(&snapshot.store).ok()?;
        let Namespaces { cluster, keys } = store.root.children.unwrap_or_default();
        let mut cluster = cluster.unwrap_or_default();
        let mut members = Members::default();
        let json = |node: Node| serde_json::from_str::<JsonMember>(&node.value).ok();
        for (id, mut node) in cluster.take_by_id("members")? {
            members.insert(id, json(node.take("raftAttributes")?)?);
            if let Some(attributes) = node.take("attributes") {
                let JsonMember { name, client_urls, .. } = json(attributes)?;
                members.publish(id, name, client_urls.unwrap_or_default());
            }
        }
        members.removed.extend(cluster.take_by_id("removed_members")?.iter().map(|(id, _)| id));
        Some(Self {
            index,
            configuration: snapshot.metadata?.configuration?,
            members,
            version: cluster.take("version").map(|node| node.value),
            has_v2_keys: keys.and_then(|keys| keys.children).is_some_and(|keys| !keys.is_empty()),
        })
    }
}
