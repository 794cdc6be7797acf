//! The `simple` format, which is the default.

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::{etcdserverpb as pb, prefix_end};

use super::stdout::{name, name_text};
use super::{Reply, digest_name, table};

const ROOT_ROLE: &str = "root";
const OPEN_END: &[u8] = b"\0";

#[derive(Clone, Copy)]
pub struct Style {
    pub hex: bool,
    pub value_only: bool,
}

pub fn render(reply: &Reply, style: Style) -> Vec<u8> {
    let mut text = Vec::new();
    match reply {
        Reply::Get(response) => pairs(&response.kvs, style, &mut text),
        Reply::Put(response) => put(response, style, &mut text),
        Reply::Delete(response) => delete(response, style, &mut text),
        Reply::Txn(response) => txn(response, style, &mut text),
        Reply::Watch(response) => watch(response, style, &mut text),
        Reply::Health(healths) => healths.iter().for_each(|health| match health.error.as_str() {
            "" => push(
                &mut text,
                format!(
                    "{} is healthy: successfully committed proposal: took = {}",
                    health.endpoint,
                    health.took()
                ),
            ),
            error => {
                err_line!("{} is unhealthy: failed to commit proposal: {error}", health.endpoint)
            }
        }),
        Reply::RoleGet { role, response } => role_get(role, response, &mut text),
        other => match table::rows(other) {
            Some((_, rows)) => {
                rows.iter().for_each(|row| push(&mut text, name_text(&row.join(", "))))
            }
            None => push(&mut text, sentence(other)),
        },
    }
    text
}

fn push(text: &mut Vec<u8>, line: impl AsRef<[u8]>) {
    text.extend_from_slice(line.as_ref());
    text.push(b'\n');
}

fn pair(pair: &KeyValue, style: Style, text: &mut Vec<u8>) {
    let mut write = |bytes: &[u8]| {
        if style.hex {
            let digits = hex::encode(bytes).into_bytes();
            let escapes = digits.as_chunks().0.iter().map(|&[high, low]| [b'\\', b'x', high, low]);
            push(text, Vec::from_iter(escapes).as_flattened())
        } else {
            push(text, bytes)
        }
    };
    if !style.value_only {
        write(&if style.hex { pair.key[..].into() } else { name(&pair.key) });
    }
    write(&pair.value);
}

fn pairs(all: &[KeyValue], style: Style, text: &mut Vec<u8>) {
    all.iter().for_each(|one| pair(one, style, text));
}

fn put(response: &pb::PutResponse, style: Style, text: &mut Vec<u8>) {
    push(text, "OK");
    response.prev_kv.iter().for_each(|previous| pair(previous, style, text));
}

fn delete(response: &pb::DeleteRangeResponse, style: Style, text: &mut Vec<u8>) {
    push(text, response.deleted.to_string());
    pairs(&response.prev_kvs, style, text);
}

fn txn(response: &pb::TxnResponse, style: Style, text: &mut Vec<u8>) {
    push(text, if response.succeeded { "SUCCESS" } else { "FAILURE" });
    for operation in &response.responses {
        push(text, "");
        match &operation.response {
            Some(Response::ResponseRange(response)) => pairs(&response.kvs, style, text),
            Some(Response::ResponsePut(response)) => put(response, style, text),
            Some(Response::ResponseDeleteRange(response)) => delete(response, style, text),
            Some(Response::ResponseTxn(response)) => txn(response, style, text),
            None => push(text, "unexpected response"),
        }
    }
}

fn watch(response: &pb::WatchResponse, style: Style, text: &mut Vec<u8>) {
    for event in &response.events {
        push(text, event_type(event.r#type));
        event.prev_kv.iter().for_each(|previous| pair(previous, style, text));
        pair(&event.kv.clone().unwrap_or_default(), style, text);
    }
}

pub fn event_type(number: i32) -> &'static str {
    match EventType::try_from(number) {
        Ok(EventType::Put) => "PUT",
        Ok(EventType::Delete) => "DELETE",
        Err(_) => "UNKNOWN",
    }
}

fn role_get(role: &str, response: &pb::AuthRoleGetResponse, text: &mut Vec<u8>) {
    push(text, name_text(&format!("Role {role}")));
    if role == ROOT_ROLE && response.perm.is_empty() {
        for title in ["KV Read:", "KV Write:"] {
            push(text, title);
            push(text, "\t[, <open ended>");
        }
        return;
    }
    for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        push(text, title);
        let allows = |permission: &&Permission| {
            [kind, Type::Readwrite].iter().any(|kind| permission.perm_type == *kind as i32)
        };
        response.perm.iter().filter(allows).for_each(|one| push(text, name(&permission(one))));
    }
}

fn permission(permission: &Permission) -> Vec<u8> {
    let key = &permission.key[..];
    let end = &permission.range_end[..];
    let mut line = match end {
        b"" => [b"\t", key].concat(),
        OPEN_END => [b"\t[", key, b", <open ended>"].concat(),
        end => [b"\t[", key, b", ", end, b")"].concat(),
    };
    if !end.is_empty() && !key.is_empty() && prefix_end(key) == end {
        line.extend([b" (prefix ", key, b")"].concat());
    }
    line
}

/// Formats the responses that are printed as a short message.
fn sentence(reply: &Reply) -> String {
    match reply {
        Reply::Done { text, .. } | Reply::MembersChanged { text, .. } => name_text(text),
        Reply::Grant(response) => {
            format!("lease {:016x} granted with TTL({}s)", response.id, response.ttl)
        }
        Reply::KeepAlive(response) => {
            format!("lease {:016x} keepalived with TTL({})", response.id, response.ttl)
        }
        Reply::TimeToLive { response, keys } => time_to_live(response, *keys),
        Reply::Leases(response) => {
            let ids = response.leases.iter().map(|lease| format!("\n{:016x}", lease.id));
            format!("found {} leases{}", response.leases.len(), ids.collect::<String>())
        }
        Reply::Machines(machines) => super::machines::text(machines),
        Reply::PutMachine(response) => digest_name(&response.digest),
        Reply::Shadow(report) => super::shadow::text(report),
        Reply::Modules(modules) => super::modules::text(modules),
        Reply::PutModule(response) => digest_name(&response.digest),
        Reply::MoveLeader { from, to, .. } => {
            format!("Leadership transferred from {from:x} to {to:x}")
        }
        Reply::Downgrade { action, response } => {
            format!("Downgrade {action} success, cluster version {}", response.version)
        }
        Reply::AuthStatus(response) => format!(
            "Authentication Status: {}\nAuthRevision: {}",
            response.enabled, response.auth_revision
        ),
        Reply::MemberAdd { response, is_replica } => {
            let member = response.member.clone().unwrap_or_default();
            let role = if *is_replica { " as replica " } else { " as learner " };
            let role = if member.is_learner { role } else { " " };
            let cluster = response.header.map_or(0, |header| header.cluster_id);
            format!("Member {:16x} added{role}to cluster {cluster:16x}", member.id)
        }
        Reply::UserGet { user, response } => {
            let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
            format!("User: {}\nRoles:{}", name_text(user), name_text(&roles))
        }
        _ => String::new(),
    }
}

fn time_to_live(response: &pb::LeaseTimeToLiveResponse, keys: bool) -> String {
    if response.granted_ttl == 0 && response.ttl == -1 {
        return format!("lease {:016x} already expired", response.id);
    }
    let mut text = format!(
        "lease {:016x} granted with TTL({}s), remaining({}s)",
        response.id, response.granted_ttl, response.ttl
    );
    if keys {
        let keys: Vec<_> = response.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
        text += &format!(", attached keys([{}])", name_text(&keys.join(" ")));
    }
    text
}
