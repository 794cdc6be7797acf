//! The `json` format, matching Go's encoding of etcd's types: unquoted numbers, bytes in base64,
//! and zero values omitted.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::{Event, KeyValue};

use super::json_object::{Object, array, base64, string};
use super::{Reply, digest_name};

impl Object {
    /// Starts an object with the response header.
    fn with_header(header: &Option<pb::ResponseHeader>) -> Self {
        Self::new().header(header)
    }

    fn header(self, header: &Option<pb::ResponseHeader>) -> Self {
        match header {
            Some(known) => self.raw("header", header_fields(Self::new(), known).end()),
            None => self,
        }
    }

    // These methods omit zero values.

    fn number<N: Default + PartialEq + std::fmt::Display>(self, name: &str, number: N) -> Self {
        if number == N::default() { self } else { self.raw(name, number) }
    }

    fn bool(self, name: &str, value: bool) -> Self {
        if value { self.raw(name, "true") } else { self }
    }

    fn text(self, name: &str, text: &str) -> Self {
        if text.is_empty() { self } else { self.quoted(name, text) }
    }

    fn bytes(self, name: &str, bytes: &[u8]) -> Self {
        if bytes.is_empty() { self } else { self.raw(name, base64(bytes)) }
    }

    fn list(self, name: &str, items: Vec<String>) -> Self {
        if items.is_empty() { self } else { self.raw(name, array(items)) }
    }

    fn texts(self, name: &str, items: &[String]) -> Self {
        self.list(name, items.iter().map(|item| string(item.as_bytes())).collect())
    }
}

pub fn render(reply: &Reply, hex: bool) -> String {
    let json = kv(reply)
        .or_else(|| lease(reply))
        .or_else(|| members(reply, hex))
        .or_else(|| endpoints(reply))
        .or_else(|| auth(reply))
        .unwrap_or_else(|| other(reply));
    json + "\n"
}

fn header_fields(object: Object, header: &pb::ResponseHeader) -> Object {
    object
        .number("cluster_id", header.cluster_id)
        .number("member_id", header.member_id)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

/// Inlines the header's fields, as etcd's client does for lease responses.
fn flattened(header: &Option<pb::ResponseHeader>) -> Object {
    let object = Object::new();
    match header {
        Some(header) => header_fields(object, header),
        None => object,
    }
}

fn pair(pair: &KeyValue) -> String {
    Object::new()
        .bytes("key", &pair.key)
        .number("create_revision", pair.create_revision)
        .number("mod_revision", pair.mod_revision)
        .number("version", pair.version)
        .bytes("value", &pair.value)
        .number("lease", pair.lease)
        .end()
}

fn range(response: &pb::RangeResponse) -> String {
    Object::with_header(&response.header)
        .list("kvs", response.kvs.iter().map(pair).collect())
        .bool("more", response.more)
        .number("count", response.count)
        .end()
}

fn put(response: &pb::PutResponse) -> String {
    let object = Object::with_header(&response.header);
    match &response.prev_kv {
        Some(previous) => object.raw("prev_kv", pair(previous)).end(),
        None => object.end(),
    }
}

fn delete(response: &pb::DeleteRangeResponse) -> String {
    Object::with_header(&response.header)
        .number("deleted", response.deleted)
        .list("prev_kvs", response.prev_kvs.iter().map(pair).collect())
        .end()
}

fn txn(response: &pb::TxnResponse) -> String {
    let operation = |operation: &pb::ResponseOp| {
        let object = Object::new();
        let inner = match &operation.response {
            Some(Response::ResponseRange(response)) => {
                object.raw("response_range", range(response))
            }
            Some(Response::ResponsePut(response)) => object.raw("response_put", put(response)),
            Some(Response::ResponseDeleteRange(response)) => {
                object.raw("response_delete_range", delete(response))
            }
            Some(Response::ResponseTxn(response)) => object.raw("response_txn", txn(response)),
            None => object,
        };
        Object::new().raw("Response", inner.end()).end()
    };
    Object::with_header(&response.header)
        .bool("succeeded", response.succeeded)
        .list("responses", response.responses.iter().map(operation).collect())
        .end()
}

fn event(event: &Event) -> String {
    let mut object = Object::new().number("type", event.r#type);
    if let Some(known) = &event.kv {
        object = object.raw("kv", pair(known));
    }
    if let Some(known) = &event.prev_kv {
        object = object.raw("prev_kv", pair(known));
    }
    object.end()
}

/// etcd's client has its own type for watch responses, whose JSON keys are the Go field names.
fn watch(response: &pb::WatchResponse) -> String {
    let header = header_fields(Object::new(), &response.header.unwrap_or_default()).end();
    let events = if response.events.is_empty() {
        "[]".to_owned()
    } else {
        array(response.events.iter().map(event).collect())
    };
    Object::new()
        .raw("Header", header)
        .raw("Events", events)
        .raw("CompactRevision", response.compact_revision)
        .raw("Canceled", response.canceled)
        .raw("Created", response.created)
        .quoted("CancelReason", &response.cancel_reason)
        .end()
}

fn kv(reply: &Reply) -> Option<String> {
    Some(match reply {
        Reply::Get(response) => range(response),
        Reply::Put(response) => put(response),
        Reply::Delete(response) => delete(response),
        Reply::Txn(response) => txn(response),
        Reply::Watch(response) => watch(response),
        _ => return None,
    })
}

fn lease(reply: &Reply) -> Option<String> {
    Some(match reply {
        Reply::Grant(response) => flattened(&response.header)
            .raw("ID", response.id)
            .raw("TTL", response.ttl)
            .quoted("Error", &response.error)
            .end(),
        Reply::KeepAlive(response) => {
            flattened(&response.header).raw("ID", response.id).raw("TTL", response.ttl).end()
        }
        Reply::TimeToLive { response, .. } => {
            let keys = if response.keys.is_empty() {
                "null".to_owned()
            } else {
                array(response.keys.iter().map(|key| base64(key)).collect())
            };
            flattened(&response.header)
                .raw("id", response.id)
                .raw("ttl", response.ttl)
                .raw("granted-ttl", response.granted_ttl)
                .raw("keys", keys)
                .end()
        }
        Reply::Leases(response) => {
            let ids = response.leases.iter().map(|lease| Object::new().raw("id", lease.id).end());
            flattened(&response.header).raw("leases", array(ids.collect())).end()
        }
        _ => return None,
    })
}

/// Encodes member responses. With `--hex`, IDs are hexadecimal strings.
fn members(reply: &Reply, hex: bool) -> Option<String> {
    let (header, added, members) = match reply {
        Reply::MemberAdd { response, .. } => {
            (&response.header, Some(response.member.clone()), &response.members)
        }
        Reply::MemberList(response) | Reply::MembersChanged { response, .. } => {
            (&response.header, None, &response.members)
        }
        _ => return None,
    };
    let object = match (hex, header) {
        (true, Some(header)) => {
            let inner = Object::new()
                .quoted("cluster_id", &format!("{:x}", header.cluster_id))
                .quoted("member_id", &format!("{:x}", header.member_id))
                .number("revision", header.revision)
                .number("raft_term", header.raft_term);
            Object::new().raw("header", inner.end())
        }
        _ => Object::with_header(header),
    };
    let object = match added {
        Some(Some(added)) => object.raw("member", member(&added, hex)),
        _ => object,
    };
    let all: Vec<String> = members.iter().map(|one| member(one, hex)).collect();
    Some(if hex { object.raw("members", array(all)) } else { object.list("members", all) }.end())
}

fn member(member: &pb::Member, hex: bool) -> String {
    let object = if hex {
        Object::new().quoted("ID", &format!("{:x}", member.id))
    } else {
        Object::new().number("ID", member.id)
    };
    object
        .text("name", &member.name)
        .texts("peerURLs", &member.peer_ur_ls)
        .texts("clientURLs", &member.client_ur_ls)
        .bool("isLearner", member.is_learner)
        .end()
}

fn endpoints(reply: &Reply) -> Option<String> {
    let at = |endpoint: &str, name: &str, inner: String| {
        Object::new().quoted("Endpoint", endpoint).raw(name, inner).end()
    };
    let all: Vec<String> = match reply {
        Reply::Health(healths) => healths
            .iter()
            .map(|health| {
                Object::new()
                    .quoted("endpoint", &health.endpoint)
                    .raw("health", health.is_healthy)
                    .quoted("took", &health.took())
                    .text("error", &health.error)
                    .end()
            })
            .collect(),
        Reply::Status(statuses) => {
            statuses.iter().map(|(endpoint, one)| at(endpoint, "Status", status(one))).collect()
        }
        Reply::HashKv(hashes) => hashes
            .iter()
            .map(|(endpoint, hash)| {
                let inner = Object::with_header(&hash.header)
                    .number("hash", hash.hash)
                    .number("compact_revision", hash.compact_revision)
                    .number("hash_revision", hash.hash_revision);
                at(endpoint, "HashKV", inner.end())
            })
            .collect(),
        _ => return None,
    };
    // Go encodes a nil slice as null.
    Some(if all.is_empty() { "null".into() } else { array(all) })
}

fn status(status: &pb::StatusResponse) -> String {
    let object = Object::with_header(&status.header)
        .text("version", &status.version)
        .number("dbSize", status.db_size)
        .number("leader", status.leader)
        .number("raftIndex", status.raft_index)
        .number("raftTerm", status.raft_term)
        .number("raftAppliedIndex", status.raft_applied_index)
        .texts("errors", &status.errors)
        .number("dbSizeInUse", status.db_size_in_use)
        .bool("isLearner", status.is_learner)
        .text("storageVersion", &status.storage_version)
        .number("dbSizeQuota", status.db_size_quota);
    match &status.downgrade_info {
        Some(downgrade) => {
            let inner = Object::new()
                .bool("enabled", downgrade.enabled)
                .text("targetVersion", &downgrade.target_version);
            object.raw("downgradeInfo", inner.end()).end()
        }
        None => object.end(),
    }
}

fn auth(reply: &Reply) -> Option<String> {
    let with_header = Object::with_header;
    let object = match reply {
        Reply::RoleGet { response, .. } => {
            let permissions = response.perm.iter().map(|permission| {
                Object::new()
                    .number("permType", permission.perm_type)
                    .bytes("key", &permission.key)
                    .bytes("range_end", &permission.range_end)
                    .end()
            });
            with_header(&response.header).list("perm", permissions.collect())
        }
        Reply::RoleList(response) => with_header(&response.header).texts("roles", &response.roles),
        Reply::UserGet { response, .. } => {
            with_header(&response.header).texts("roles", &response.roles)
        }
        Reply::UserList(response) => with_header(&response.header).texts("users", &response.users),
        Reply::AuthStatus(response) => with_header(&response.header)
            .bool("enabled", response.enabled)
            .number("authRevision", response.auth_revision),
        Reply::Done { header, .. } => with_header(header),
        _ => return None,
    };
    Some(object.end())
}

fn other(reply: &Reply) -> String {
    let object = match reply {
        Reply::Machines(machines) => return super::machines::json(machines),
        Reply::Shadow(report) => return super::shadow::json(report),
        Reply::Modules(modules) => return super::modules::json(modules),
        Reply::PutMachine(response) => {
            let machines = response.machines.clone().unwrap_or_default();
            let object = Object::new().text("digest", &digest_name(&response.digest));
            object.raw("machines", super::machines::json(&machines))
        }
        Reply::PutModule(response) => {
            let modules = response.modules.clone().unwrap_or_default();
            let object = Object::new().text("digest", &digest_name(&response.digest));
            object.raw("modules", super::modules::json(&modules))
        }
        Reply::MoveLeader { response, .. } => Object::with_header(&response.header),
        Reply::Downgrade { response, .. } => {
            Object::with_header(&response.header).text("version", &response.version)
        }
        Reply::Alarm(response) => {
            let alarms = response.alarms.iter().map(|alarm| {
                let object = Object::new().number("memberID", alarm.member_id);
                object.number("alarm", alarm.alarm).end()
            });
            Object::with_header(&response.header).list("alarms", alarms.collect())
        }
        Reply::SnapshotStatus(status) => Object::new()
            .raw("hash", status.hash)
            .raw("revision", status.revision)
            .raw("totalKey", status.keys)
            .raw("totalSize", status.bytes)
            .quoted("version", &status.version),
        Reply::FileHash(hash) => Object::new()
            .raw("hash", hash.hash)
            .raw("hashRevision", hash.revision)
            .raw("compactRevision", hash.compact_revision),
        _ => Object::new(),
    };
    object.end()
}
