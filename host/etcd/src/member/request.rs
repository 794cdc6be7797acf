//! Translates the normal entries of etcd's log.
//!
//! The log does not hold results, so a replay must give each entry the result that etcd gave it. If releases
//! of etcd differ on an entry's result, the entry is rejected: the data directory does not name the patch
//! release, and the members may have run different ones.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{InternalRaftRequest, TxnRequest};
use proto::instar::kv;

use super::members::JsonMember;

/// gRPC status codes.
const INVALID_ARGUMENT: u32 = 3;
const PERMISSION_DENIED: u32 = 7;
const OUT_OF_RANGE: u32 = 11;

pub const V2_KEY: &str = "it writes a key of the v2 API, which Instar does not have";

/// A request of the v2 API. etcd 3.5 and 3.6 publish members and versions with those.
#[derive(Clone, PartialEq, Message)]
pub struct V2Request {
    /// In an `InternalRaftRequest`, this field holds a whole v2 request instead.
    #[prost(bytes = "bytes", tag = "2")]
    pub method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
}

/// What an entry does.
#[derive(Debug, PartialEq)]
pub enum Effect {
    None,
    Write(Box<InternalRaftRequest>),
    Publish { member_id: u64, name: String, client_urls: Vec<String> },
    SetVersion(String),
    WriteV2Key,
}

/// Decodes an entry's data. Fails with the reason if it cannot be replayed.
pub fn effect(data: &Bytes) -> Result<Effect, String> {
    if data.is_empty() {
        return Ok(Effect::None);
    }
    let undecodable = |error| format!("it cannot be decoded ({error})");
    let v2 = V2Request::decode(data.clone()).map_err(undecodable)?;
    if v2.method.is_empty() {
        v3_effect(InternalRaftRequest::decode(data.clone()).map_err(undecodable)?)
    } else if v2.method.iter().all(u8::is_ascii_uppercase) {
        v2_effect(&v2)
    } else {
        v2_effect(&V2Request::decode(v2.method).map_err(undecodable)?)
    }
}

/// Whether an entry changes the v2 store, which etcd rebuilds from the log.
pub fn changes_v2_store(data: &Bytes) -> bool {
    !matches!(effect(data), Ok(Effect::None | Effect::Write(_)) | Err(_))
}

fn v2_effect(request: &V2Request) -> Result<Effect, String> {
    let path = String::from_utf8_lossy(&request.path);
    let member = path.strip_prefix("/0/members/").and_then(|it| it.strip_suffix("/attributes"));
    match (&*request.method, member.and_then(|id| u64::from_str_radix(id, 16).ok())) {
        (b"SYNC" | b"QGET", _) => Ok(Effect::None),
        (b"PUT", Some(member_id)) => {
            let JsonMember { name, client_urls, .. } =
                serde_json::from_slice(&request.value).map_err(|error| error.to_string())?;
            Ok(Effect::Publish { member_id, name, client_urls: client_urls.unwrap_or_default() })
        }
        (b"PUT", None) if path == "/0/version" => {
            Ok(Effect::SetVersion(String::from_utf8_lossy(&request.value).into_owned()))
        }
        _ => Ok(Effect::WriteV2Key),
    }
}

fn v3_effect(request: InternalRaftRequest) -> Result<Effect, String> {
    if let Some(set) = request.cluster_version_set {
        return Ok(Effect::SetVersion(set.ver));
    }
    if let Some(set) = request.cluster_member_attr_set {
        let attributes = set.member_attributes.unwrap_or_default();
        let name = attributes.name;
        let client_urls = attributes.client_urls;
        return Ok(Effect::Publish { member_id: set.member_id, name, client_urls });
    }
    let has_no_effect = request.range.is_some()
        || request.authenticate.is_some()
        || request.auth_status.is_some()
        || request.auth_user_get.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_get.is_some()
        || request.auth_role_list.is_some()
        || request.downgrade_info_set.is_some()
        // Every lease restarts with its full TTL.
        || request.lease_checkpoint.is_some();
    let passwords = [
        request.auth_user_add.as_ref().map(|add| &add.password),
        request.auth_user_change_password.as_ref().map(|change| &change.password),
    ];
    if has_no_effect {
        Ok(Effect::None)
    } else if passwords.into_iter().flatten().any(|password| !password.is_empty()) {
        Err("it holds a password that each member hashes differently".to_owned())
    } else if is_unknown(&request) {
        Err("Instar does not know its kind of request".to_owned())
    } else {
        Ok(Effect::Write(Box::new(request)))
    }
}

fn is_unknown(request: &InternalRaftRequest) -> bool {
    let header = request.header.clone();
    let id = request.id;
    request.downgrade_version_test.is_some()
        || *request == InternalRaftRequest { header, id, ..InternalRaftRequest::default() }
}

/// An entry for the state machine.
#[derive(Debug)]
pub struct Write {
    pub index: u64,
    pub(super) request: InternalRaftRequest,
    /// The oldest minor version of etcd that may have applied it.
    pub(super) minor_version: u32,
}

/// How the state machine applied a [`Write`].
#[derive(Clone, Copy, Debug)]
pub struct Replayed {
    /// The gRPC status code, if it was rejected.
    pub rejection: Option<u32>,
    pub changed_keys: bool,
    /// The auth revision before it, if authentication was on.
    pub auth_revision: Option<u64>,
}

impl Write {
    /// The command, with the caller that etcd recorded. Like etcd, it raises a lease's TTL to
    /// `minimum_ttl_s`.
    pub fn command(&self, minimum_ttl_s: i64) -> Bytes {
        let mut request = self.request.clone();
        let header = request.header.take().unwrap_or_default();
        if let Some(grant) = &mut request.lease_grant {
            grant.ttl = grant.ttl.max(minimum_ttl_s);
        }
        // etcd checks the permissions for these before it proposes them, if at all.
        let by_host = request.compaction.is_some()
            || request.lease_grant.is_some()
            || request.alarm.is_some();
        let identity = kv::Identity { user: header.username, auth_revision: header.auth_revision };
        let caller = kv::Asker { identity: Some(identity), by_host };
        let request = kv::Request { kind: Some(kv::request::Kind::Etcd(request)) };
        [request.encode_to_vec(), caller.encode_to_vec()].concat().into()
    }

    pub fn is_compaction(&self) -> bool {
        self.request.compaction.is_some()
    }

    /// Whether one of its operations covers the key.
    pub fn may_change(&self, key: &[u8]) -> bool {
        self.request.lease_revoke.is_some()
            || self
                .ranges()
                .iter()
                .any(|(start, end)| *start == key || *start < key && (*end == b"\0" || key < *end))
    }

    /// Names the entry, its kind, its first key and its caller. A value may be a secret, and is left out.
    pub fn describe(&self) -> String {
        let request = &self.request;
        let kinds = [
            (request.put.is_some(), "put"),
            (request.delete_range.is_some(), "delete"),
            (request.txn.is_some(), "transaction"),
            (request.compaction.is_some(), "compaction"),
            (request.lease_grant.is_some(), "lease grant"),
            (request.lease_revoke.is_some(), "lease revocation"),
            (request.alarm.is_some(), "change of alarms"),
        ];
        let kind = kinds.iter().find(|(is, _)| *is).map_or("change of users or roles", |it| it.1);
        let mut text = format!("entry {}, a {kind}", self.index);
        if let Some((key, _)) = self.ranges().first() {
            text += &format!(" of \"{}\"", key.escape_ascii());
        }
        if let Some(header) = request.header.as_ref().filter(|it| !it.username.is_empty()) {
            text += &format!(" by {:?}", header.username);
        }
        text
    }

    /// The keys and range ends that it writes, in any branch.
    fn ranges(&self) -> Vec<(&[u8], &[u8])> {
        let mut ranges = Vec::from_iter(self.request.put.iter().map(|it| (&it.key[..], &[][..])));
        ranges.extend(self.request.delete_range.iter().map(|it| (&it.key[..], &it.range_end[..])));
        let mut txns = Vec::from_iter(&self.request.txn);
        while let Some(txn) = txns.pop() {
            for operation in operations(txn) {
                match operation {
                    Operation::RequestPut(it) => ranges.push((&it.key, &[])),
                    Operation::RequestDeleteRange(it) => ranges.push((&it.key, &it.range_end)),
                    Operation::RequestTxn(nested) => txns.push(nested),
                    Operation::RequestRange(_) => {}
                }
            }
        }
        ranges
    }

    /// Why some release of etcd may have decided differently, if any may.
    pub fn ambiguity(&self, replayed: Replayed) -> Option<&'static str> {
        let request = &self.request;
        let is_oldest = self.minor_version == 5;
        let caller_revision = request.header.as_ref().map_or(0, |header| header.auth_revision);
        let is_outdated = replayed.auth_revision.is_some_and(|current| caller_revision < current);
        match (replayed.rejection, &request.txn) {
            (Some(OUT_OF_RANGE), Some(_)) if self.minor_version < 7 => Some(
                "its transaction reads a revision that does not exist, and before etcd 3.7 some \
                 members apply its writes anyway",
            ),
            (Some(code), Some(txn)) if replayed.auth_revision.is_some() => {
                let is_denied = code == PERMISSION_DENIED && has_late_checks(txn)
                    || code == INVALID_ARGUMENT && is_only_nested(txn);
                is_denied.then_some("only some releases of etcd deny its caller this transaction")
            }
            (Some(INVALID_ARGUMENT), _)
                if is_oldest && !is_outdated && request.auth_role_grant_permission.is_some() =>
            {
                Some("only some releases of etcd 3.5 reject the permission that it grants")
            }
            (None, _) if is_oldest && is_outdated && request.lease_revoke.is_some() => replayed
                .changed_keys
                .then_some("only some releases of etcd 3.5 accept its outdated auth revision"),
            _ => None,
        }
    }
}

fn operations(txn: &TxnRequest) -> impl Iterator<Item = &Operation> {
    txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref())
}

/// Whether a transaction needs permissions that only later patch releases check.
fn has_late_checks(txn: &TxnRequest) -> bool {
    operations(txn).any(|operation| match operation {
        Operation::RequestTxn(_) => true,
        Operation::RequestPut(put) => put.prev_kv || put.lease != 0,
        _ => false,
    })
}

/// Whether earlier patch releases run a transaction without any check of its caller.
fn is_only_nested(txn: &TxnRequest) -> bool {
    txn.compare.is_empty() && operations(txn).all(|it| matches!(it, Operation::RequestTxn(_)))
}
