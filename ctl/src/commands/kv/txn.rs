//! `txn`: reads comparisons, success requests and failure requests from stdin. An empty line ends
//! each part.

use std::io::BufRead;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;

use super::definitions::{DEL, GET, PUT};
use super::{delete, get, put};
use crate::command_line::{self, Command, Invocation, Parsed};
use crate::commands::support::words;
use crate::commands::{connect_without_deadline, rpc};
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Reply, line};

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let prompt = |text: &str| if invocation.flag("interactive") { line(text) } else { Ok(()) };
    let mut input = std::io::stdin().lock();
    prompt("compares:")?;
    let compare = read_block(&mut input, parse_compare)?;
    prompt("success requests (get, put, del):")?;
    let success = read_block(&mut input, parse_request)?;
    prompt("failure requests (get, put, del):")?;
    let failure = read_block(&mut input, parse_request)?;
    let request = pb::TxnRequest { compare, success, failure };
    let response = rpc!(client, Never, kv.txn(request))?;
    output.print(&Reply::Txn(response))
}

/// Reads lines until one is empty.
fn read_block<T>(
    input: &mut impl BufRead,
    parse: impl Fn(&str) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut block = Vec::new();
    loop {
        let mut text = String::new();
        input.read_line(&mut text)?;
        if !text.ends_with('\n') {
            return Err(Failure::new(failure::INVALID_INPUT, "EOF").with_hint(
                "expected three parts, each ended by an empty line: comparisons, success \
                 requests and failure requests",
            ));
        }
        match text.trim() {
            "" => return Ok(block),
            text => block.push(parse(text)?),
        }
    }
}

/// Parses a `get`, `put` or `del` line, with the same flags as on the command line.
fn parse_request(text: &str) -> Result<pb::RequestOp, Failure> {
    let invalid =
        |message: &str| Failure::new(failure::INVALID_INPUT, format!("{message}: {text}"));
    let words = words::split(text)?;
    if words.len() < 2 {
        return Err(invalid("invalid txn compare request"));
    }
    let Ok(Parsed::Run(invocation)) = command_line::parse(&OPERATIONS, &words) else {
        return Err(invalid("invalid txn request"));
    };
    let request = match invocation.command.name {
        "get" => Request::RequestRange(get::request(&invocation)?),
        "put" => Request::RequestPut(put::request(&invocation)?),
        _ => Request::RequestDeleteRange(delete::request(&invocation)?),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

static OPERATIONS: Command =
    Command::new("", "", "Requests in a transaction").children(&[GET, PUT, DEL]);

/// Parses `target("key") operator "value"`.
fn parse_compare(text: &str) -> Result<pb::Compare, Failure> {
    let malformed = |why: String| {
        Failure::new(failure::INVALID_INPUT, format!("malformed comparison: {text}{why}"))
    };
    let (target, rest) = text.split_once('(').ok_or_else(|| malformed(String::new()))?;
    let Some((key, operator, value)) = parts(rest) else {
        let (key, operator) = partial_parts(rest);
        let key = go::quote(&key);
        return Err(malformed(format!("; got {target}({key}) {operator} \"\"")));
    };
    let number = || {
        go::parse_signed(&String::from_utf8_lossy(&value), 10).map_err(|_| {
            let message = format!("invalid txn compare request: {text}");
            Failure::new(failure::INVALID_INPUT, message)
        })
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value)),
        "lease" => {
            let lease = String::from_utf8_lossy(&value).into_owned();
            let lease = go::parse_signed(&lease, 16).map_err(|_| malformed(String::new()))?;
            (CompareTarget::Lease, TargetUnion::Lease(lease))
        }
        other => return Err(malformed(format!(" (unknown target {other})"))),
    };
    let result = match operator.as_str() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed(" (unknown operator; expected =, !=, > or <)".into())),
    };
    Ok(pb::Compare {
        result: result as i32,
        target: target as i32,
        key,
        range_end: Bytes::new(),
        target_union: Some(union),
    })
}

/// Parses the key, operator and value after the opening parenthesis.
fn parts(text: &str) -> Option<(Bytes, String, Bytes)> {
    let (key, rest) = go::unquote(text.trim_start())?;
    let rest = rest.strip_prefix(')')?.trim_start();
    let (operator, rest) = rest.split_once(char::is_whitespace)?;
    let (value, _) = go::unquote(rest.trim_start())?;
    Some((key, operator.to_owned(), value))
}

/// Parses as much as possible of a malformed comparison, for the error message.
fn partial_parts(text: &str) -> (Bytes, String) {
    let Some((key, rest)) = go::unquote(text.trim_start()) else { return Default::default() };
    let operator = rest.strip_prefix(')').and_then(|rest| rest.split_whitespace().next());
    (key, operator.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_parsed() {
        let compare = parse_compare("mod(\"k\") > \"0\"").expect("valid");
        assert_eq!(compare.target_union, Some(TargetUnion::ModRevision(0)));
        assert_eq!(compare.result, CompareResult::Greater as i32);
        for wrong in
            ["mod", "mod(\"k\")", "mod(\"k\") > 0", "x(\"k\") = \"1\"", "mod(\"k\") = \"z\""]
        {
            assert!(parse_compare(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn requests_are_parsed() {
        let request = parse_request("get a --prefix --limit=3").expect("valid");
        let Some(Request::RequestRange(range)) = request.request else {
            panic!("expected a range request")
        };
        assert_eq!((&range.key[..], &range.range_end[..], range.limit), (&b"a"[..], &b"b"[..], 3));
        let request = parse_request("put \"\\xff\" v").expect("valid");
        let Some(Request::RequestPut(put)) = request.request else {
            panic!("expected a put request")
        };
        assert_eq!(&put.key[..], b"\xff");
        for wrong in ["get", "list x", "put x --lease=z y", "get a --nothing"] {
            assert!(parse_request(wrong).is_err(), "{wrong}");
        }
    }
}
