//! Requests, responses and rows of the KV state machine as one line of text, for reports that
//! compare two state machines.
//!
//! The format is close to protobuf's text format. Passwords and their hashes are never shown, and
//! neither are bytes that cannot be decoded where they might hold one.

use std::sync::LazyLock;

use instar_config::logging::one_line;
use instar_runtime::{Outcome, QueryResponse, Rejection};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};
use proto::instar::kv::Asker;

use crate::limits;

const REQUEST: &str = "instar.kv.Request";
const KEY_VALUE: &str = "mvccpb.KeyValue";
const SECRET_FIELDS: [&str; 4] = ["password", "hashedPassword", "password_hash", "simple_token"];
/// The rows of `meta` that hold users, with their password hashes.
const USER_ROWS: &[u8] = b"authUsers/";
/// The length of a revision in a table: the main number, `_`, and the sub number.
const REVISION_BYTES: usize = 17;
/// Larger messages are not decoded, because that takes many times their size in memory.
const DECODED_BYTES: usize = 8 << 20;
/// How much is kept before the first difference of two long texts.
const CONTEXT_BYTES: usize = 200;

/// An encoded `instar.kv.Request`, with its caller and the writes that modules added.
pub fn request(encoded: &[u8]) -> String {
    let Some((field, message)) = decode(REQUEST, encoded).and_then(|it| operation(&it)) else {
        return undecoded(encoded);
    };
    let mut text = format!("{} {}", field.name(), braced(&message, has_secrets(&message)));
    if let Some(also) = decode("instar.kv.Also", encoded) {
        for (field, value) in also.fields() {
            text += &format!(" with {}", shown(&field, value, true));
        }
    }
    if let Some(identity) = Asker::decode(encoded).ok().and_then(|asker| asker.identity) {
        text += &format!(" as user {:?}", identity.user);
    }
    truncated(text)
}

/// The response to an applied command.
pub fn outcome(command: &[u8], outcome: &Outcome) -> String {
    outcome.response.as_ref().map_or_else(rejection, |body| response(command, body))
}

/// The response to a query.
pub fn reply(query: &[u8], reply: &Result<QueryResponse, Rejection>) -> String {
    reply.as_ref().map_or_else(rejection, |QueryResponse { revision, body, next }| {
        let next = next.as_ref().map(|next| format!(", continued by {}", request(next)));
        format!("{} at revision {revision}{}", response(query, body), next.unwrap_or_default())
    })
}

pub fn rejection(rejection: &Rejection) -> String {
    format!("rejected with {}: {}", rejection.code, one_line(&rejection.message))
}

/// A row's key, with the name of its table.
pub fn row_key(table: &str, key: &[u8]) -> String {
    let decoded = match table {
        "key" => revision(key),
        "lease" | "lease_grant" => key.try_into().ok().map(|id| i64::from_be_bytes(id).to_string()),
        "history" => history_key(key),
        "attached" => key
            .split_first_chunk()
            .map(|(lease, key)| format!("{} {}", i64::from_be_bytes(*lease), quoted(key))),
        _ => None,
    };
    format!("{table} {}", decoded.unwrap_or_else(|| quoted(key)))
}

/// A row. `None` stands for one that does not exist.
pub fn row(table: &str, key: &[u8], value: Option<&[u8]>) -> String {
    let Some(value) = value else { return format!("{} is not there", row_key(table, key)) };
    let text = match table {
        "key" => decoded(KEY_VALUE, value),
        "meta" if key.starts_with(USER_ROWS) => decoded("authpb.User", value),
        "meta" if key.starts_with(b"authRoles/") => decoded("authpb.Role", value),
        _ => fixed_fields(table, value).unwrap_or_else(|| quoted(value)),
    };
    format!("{} = {text}", row_key(table, key))
}

/// Shortens the descriptions of two different things, and keeps the place where they first differ.
pub fn contrasted(left: String, right: String) -> (String, String) {
    if left == right {
        let right = truncated(right) + " (differs in a hidden field, or in its encoding)";
        return (truncated(left), right);
    }
    let common = left.bytes().zip(right.bytes()).take_while(|(a, b)| a == b).count();
    if common + CONTEXT_BYTES <= limits::SHADOW_DIFFERENCE_BYTES {
        return (truncated(left), truncated(right));
    }
    let start = left.floor_char_boundary(common - CONTEXT_BYTES);
    let tail = |text: &str| truncated(format!("…{}", &text[start..]));
    (tail(&left), tail(&right))
}

fn truncated(mut text: String) -> String {
    if text.len() > limits::SHADOW_DIFFERENCE_BYTES {
        let bytes = text.len();
        text.truncate(text.floor_char_boundary(limits::SHADOW_DIFFERENCE_BYTES));
        text.push_str(&format!("… ({bytes} bytes)"));
    }
    text
}

fn response(request: &[u8], body: &[u8]) -> String {
    let operation = decode(REQUEST, request).and_then(|it| operation(&it));
    let text = operation.map_or_else(
        || undecoded(body),
        |(field, message)| decoded(&response_type(&field, &message), body),
    );
    format!("answered {text}")
}

fn response_type(field: &FieldDescriptor, request: &DynamicMessage) -> String {
    match field.name() {
        "auth_check" => "etcdserverpb.EmptyResponse".to_owned(),
        "auth_user" => "instar.kv.AuthUser".to_owned(),
        "compaction_step" => "instar.kv.CompactionProgress".to_owned(),
        "lease_expiry" => "instar.kv.LeaseExpiryProgress".to_owned(),
        "range_stream_step" => "etcdserverpb.RangeResponse".to_owned(),
        "watch_step" => "instar.kv.WatchPage".to_owned(),
        _ => request.descriptor().full_name().replace("Request", "Response"),
    }
}

/// The field of a request that says what to do, such as `put`.
fn operation(request: &DynamicMessage) -> Option<(FieldDescriptor, DynamicMessage)> {
    let mut messages = request.fields().filter(|(field, _)| field.name() != "header");
    let (field, message) = messages.find_map(|(field, it)| Some((field, it.as_message()?)))?;
    if field.name() == "etcd" { operation(message) } else { Some((field, message.clone())) }
}

fn decode(name: &str, encoded: &[u8]) -> Option<DynamicMessage> {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(proto::DESCRIPTORS).unwrap_or_default());
    if encoded.len() > DECODED_BYTES {
        return None;
    }
    let descriptor = POOL.get_message_by_name(name)?;
    DynamicMessage::decode(descriptor, encoded).ok()
}

fn decoded(name: &str, encoded: &[u8]) -> String {
    decode(name, encoded).map_or_else(|| undecoded(encoded), |it| braced(&it, has_secrets(&it)))
}

fn undecoded(encoded: &[u8]) -> String {
    format!("<{} bytes, not decoded>", encoded.len())
}

fn has_secrets(message: &DynamicMessage) -> bool {
    message.descriptor().fields().any(|field| SECRET_FIELDS.contains(&field.name()))
}

/// `is_sensitive` hides the content of unknown fields, which may be a misplaced secret.
fn braced(message: &DynamicMessage, is_sensitive: bool) -> String {
    let known = message
        .fields()
        .map(|(field, value)| format!("{}: {}", field.name(), shown(&field, value, is_sensitive)));
    let unknown = message.unknown_fields().map(|field| {
        let mut encoded = Vec::new();
        field.encode(&mut encoded);
        let content = if is_sensitive { undecoded(&encoded) } else { quoted(&encoded) };
        format!("unknown field {}: {content}", field.number())
    });
    format!("{{{}}}", known.chain(unknown).collect::<Vec<_>>().join(", "))
}

fn shown(field: &FieldDescriptor, value: &Value, is_sensitive: bool) -> String {
    if SECRET_FIELDS.contains(&field.name()) {
        return "<hidden>".to_owned();
    }
    match value {
        Value::Message(message) => braced(message, is_sensitive),
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(|it| shown(field, it, is_sensitive)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Bytes(bytes) => match field.full_name() {
            "instar.kv.WatchPage.rows" => decoded(KEY_VALUE, bytes),
            "instar.kv.WatchPage.keys" => revision(bytes).unwrap_or_else(|| quoted(bytes)),
            _ => quoted(bytes),
        },
        Value::String(text) => format!("{text:?}"),
        Value::EnumNumber(number) => {
            let Kind::Enum(values) = field.kind() else { return number.to_string() };
            values.get_value(*number).map_or_else(|| number.to_string(), |it| it.name().to_owned())
        }
        Value::Bool(value) => value.to_string(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::F32(_) | Value::F64(_) | Value::Map(_) => format!("{value:?}"),
    }
}

/// A key of the `key` table: the main and the sub revision.
fn revision(key: &[u8]) -> Option<String> {
    let (main, rest) = key.split_first_chunk()?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let mark = match mark {
        b"" => "",
        b"t" => " (deletion)",
        _ => return None,
    };
    Some(format!("{}.{}{mark}", i64::from_be_bytes(*main), i64::from_be_bytes(*sub)))
}

/// A key of the `history` table: an escaped key, and the main and the sub revision.
fn history_key(key: &[u8]) -> Option<String> {
    let (rest, sub) = key.split_last_chunk()?;
    let (escaped, main) = rest.split_last_chunk()?;
    let key = quoted(escaped.strip_suffix(&[0, 0])?);
    Some(format!("{key} at {}.{}", i64::from_be_bytes(*main), i64::from_be_bytes(*sub)))
}

/// A value that consists of big-endian numbers, as `wit/README.md` lays them out. Only the fields
/// that it is long enough for are shown.
fn fixed_fields(table: &str, value: &[u8]) -> Option<String> {
    let mut fields = Vec::new();
    let mut rest = value;
    let layout: &[(&str, usize)] = match table {
        "current" => {
            let (newest, numbers) = value.split_at_checked(REVISION_BYTES)?;
            fields.push(format!("revision: {}", revision(newest)?));
            rest = numbers;
            &[("create_revision", 8), ("version", 8), ("lease", 8)]
        }
        "history" => &[("create_revision", 8), ("version", 8), ("deletion", 1)],
        "state" => &[("revision", 8), ("compacted", 8), ("compacting", 1), ("flags", 1)],
        "lease_grant" => &[("index", 8)],
        _ => return None,
    };
    for (name, bytes) in layout {
        let Some((number, after)) = rest.split_at_checked(*bytes) else { break };
        let number = number.iter().fold(0, |sum, byte| sum << 8 | i64::from(*byte));
        fields.push(format!("{name}: {number}"));
        rest = after;
    }
    rest.is_empty().then(|| format!("{{{}}}", fields.join(", ")))
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{
        AuthUserAddRequest, InternalRaftRequest, RangeRequest, RangeResponse,
    };
    use proto::instar::kv::request::Kind;
    use proto::instar::kv::{AuthUser, AuthUserQuery, Identity, Request};
    use proto::mvccpb::KeyValue;

    use super::*;

    fn encoded(kind: Kind) -> Vec<u8> {
        Request { kind: Some(kind) }.encode_to_vec()
    }

    #[test]
    fn request_and_response_are_decoded() {
        let range = Some(RangeRequest { key: "a\n".into(), sort_order: 2, ..Default::default() });
        let mut query = encoded(Kind::Etcd(InternalRaftRequest { range, ..Default::default() }));
        let identity = Some(Identity { user: "alice".to_owned(), auth_revision: 3 });
        query.extend(Asker { identity, by_host: false }.encode_to_vec());
        assert_eq!(request(&query), r#"range {key: "a\n", sort_order: DESCEND} as user "alice""#);
        let kvs = vec![KeyValue { key: "a".into(), version: 2, ..Default::default() }];
        let body = RangeResponse { kvs, count: 1, ..Default::default() }.encode_to_vec().into();
        assert_eq!(
            reply(&query, &Ok(QueryResponse { revision: 7, body, next: None })),
            r#"answered {kvs: [{key: "a", version: 2}], count: 1} at revision 7"#
        );
    }

    #[test]
    fn derived_rows_are_decoded() {
        let [one, two, three, none] = [1, 2, 3, -1].map(i64::to_be_bytes);
        let current = [&three[..], b"_", &one, &two, &one].concat();
        assert_eq!(
            row("current", b"a", Some(&current)),
            r#"current "a" = {revision: 3.1, create_revision: 2, version: 1}"#
        );
        let history = [&b"a\0\0"[..], &two, &one].concat();
        assert_eq!(row("history", &history, None), r#"history "a" at 2.1 is not there"#);
        assert_eq!(
            row("state", b"state", Some(&[&three[..], &none, &[0, 4]].concat())),
            r#"state "state" = {revision: 3, compacted: -1, compacting: 0, flags: 4}"#
        );
        assert_eq!(row("state", b"state", Some(b"odd")), r#"state "state" = "odd""#);
    }

    #[test]
    fn secrets_are_hidden() {
        let secret = || "secret".to_owned();
        let add = AuthUserAddRequest {
            name: "bob".to_owned(),
            password: secret(),
            hashed_password: secret(),
            options: None,
        };
        let add = InternalRaftRequest { auth_user_add: Some(add), ..Default::default() };
        let add = encoded(Kind::Etcd(add));
        let query =
            encoded(Kind::AuthUser(AuthUserQuery { name: "bob".to_owned(), with_tenant: false }));
        let found = AuthUser { password_hash: secret().into(), ..Default::default() };
        let user = proto::authpb::User { password: secret().into(), ..Default::default() };
        for text in [
            request(&add),
            request(&[&add[..], b"\xff"].concat()),
            response(&query, &found.encode_to_vec()),
            response(&query, b"\x7a\x06secret"),
            response(&query, b"\x22\x7fsecret"),
            row("meta", b"authUsers/bob", Some(&user.encode_to_vec())),
            row("meta", b"authUsers/bob", Some(b"secret")),
        ] {
            assert!(!text.contains("secret") && text.contains('<'), "{text}");
        }
    }

    #[test]
    fn late_difference_stays_visible() {
        let long = |end: &str| "é".repeat(limits::SHADOW_DIFFERENCE_BYTES) + "," + end;
        let (left, right) = contrasted(long("left"), long("right"));
        assert!(left.starts_with('…') && left.ends_with("é,left"), "{left}");
        assert!(right.ends_with("é,right"), "{right}");
    }
}
