//! `get`.

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::{etcdserverpb as pb, prefix_end};

use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::{connect, rpc};
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Format, Reply};

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let request = request(&invocation)?;
    let (client, mut output) = connect(&mut invocation).await?;
    let response = if invocation.flag("stream") {
        stream(&client, request).await?
    } else {
        rpc!(client, Read, kv.range(request))?
    };
    if invocation.flag("count-only") && output.format != Format::Fields {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    if invocation.flag("print-value-only") {
        if output.format != Format::Simple {
            return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
        }
        output.value_only = true;
    }
    output.print(&Reply::Get(response))
}

/// Merges the chunks of a RangeStream. Only the last has the header, `more` and `count`.
async fn stream(client: &Client, request: pb::RangeRequest) -> Result<pb::RangeResponse, Failure> {
    let mut chunks = rpc!(client, Read, kv.range_stream(request))?;
    let mut merged = pb::RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let chunk = chunk.range_response.unwrap_or_default();
        merged.kvs.extend(chunk.kvs);
        if chunk.header.is_some() {
            merged.header = chunk.header;
            merged.more = chunk.more;
            merged.count = chunk.count;
        }
    }
    Ok(merged)
}

/// Builds the request from the arguments and flags. Also used by `txn`.
pub fn request(invocation: &Invocation) -> Result<pb::RangeRequest, Failure> {
    let prefix = invocation.flag("prefix");
    let from_key = invocation.flag("from-key");
    let args = &invocation.arguments;
    let Some(key) = args.first() else {
        return Err(Failure::arguments(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    at_most_two(args)?;
    exclusive(prefix && from_key, "--prefix", "--from-key")?;
    let keys_only = invocation.flag("keys-only");
    let count_only = invocation.flag("count-only");
    exclusive(keys_only && count_only, "--keys-only", "--count-only")?;
    let serializable = is_serializable(&invocation.text("consistency"))?;
    let mut range_end = Bytes::new();
    if let Some(end) = args.get(1) {
        if prefix || from_key {
            return Err(Failure::arguments(TOO_MANY));
        }
        range_end = to_bytes(end);
    }
    let (order, target) = sorting(invocation)?;
    let (key, range_end) = range(key, range_end, prefix, from_key);
    let created = limits(invocation, "create", "Create")?;
    let changed = limits(invocation, "mod", "Mod")?;
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: invocation.integer("limit"),
        revision: invocation.integer("rev").max(0),
        sort_order: order as i32,
        sort_target: target as i32,
        serializable,
        keys_only,
        count_only,
        min_create_revision: created.0,
        max_create_revision: created.1,
        min_mod_revision: changed.0,
        max_mod_revision: changed.1,
    })
}

pub const TOO_MANY: &str =
    "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";

/// etcdctl drops further arguments, and so stores or reads something else than was asked.
pub fn at_most_two(args: &[String]) -> Result<(), Failure> {
    if args.len() <= 2 {
        return Ok(());
    }
    Err(Failure::arguments(format!("expected at most 2 arguments, and got {}", args.len()))
        .with_hint("put a key or a value that has spaces in quotes"))
}

pub fn exclusive(both: bool, one: &str, other: &str) -> Result<(), Failure> {
    if both {
        Err(Failure::arguments(format!(
            "`{one}` and `{other}` cannot be set at the same time, choose one"
        )))
    } else {
        Ok(())
    }
}

/// Returns the key range for a key and its flags. With either flag, an empty key means all keys.
pub fn range(key: &str, range_end: Bytes, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    let key = to_bytes(key);
    match (prefix, from_key) {
        (false, false) => (key, range_end),
        _ if key.is_empty() => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        (true, _) => (key.clone(), prefix_end(&key)),
        _ => (key, Bytes::from_static(b"\0")),
    }
}

pub fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(
            failure::BAD_FEATURE,
            format!("unknown consistency flag {}", go::quote(other.as_bytes())),
        )),
    }
}

fn sorting(invocation: &Invocation) -> Result<(SortOrder, SortTarget), Failure> {
    let order = invocation.text("order");
    let target = invocation.text("sort-by");
    let bad = |message: String| Err(Failure::new(failure::BAD_FEATURE, message));
    let order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return bad(format!("bad sort order {order}")),
    };
    let target = match target.to_uppercase().as_str() {
        "CREATE" => SortTarget::Create,
        "" | "KEY" => SortTarget::Key,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return bad(format!("bad sort target {target}")),
    };
    // Ascending key order is the default, so etcd's client requests no sorting for it.
    match (order, target) {
        (SortOrder::Ascend, SortTarget::Key) => Ok((SortOrder::None, target)),
        sorting => Ok(sorting),
    }
}

/// Returns the minimum and maximum revision filters. 0 means no limit.
fn limits(invocation: &Invocation, flag: &str, name: &str) -> Result<(i64, i64), Failure> {
    let min_revision = invocation.integer(&format!("min-{flag}-rev")).max(0);
    let max_revision = invocation.integer(&format!("max-{flag}-rev")).max(0);
    if max_revision > 0 && min_revision > max_revision {
        Err(Failure::new(
            failure::BAD_FEATURE,
            format!("getMin{name}Rev(={min_revision}) > getMax{name}Rev(={max_revision})"),
        ))
    } else {
        Ok((min_revision, max_revision))
    }
}
