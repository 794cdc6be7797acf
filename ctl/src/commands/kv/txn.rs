//! `txn`: reads comparisons, success requests and failure requests from stdin. An empty line ends
//! each part.
//!
//! Invariant: every word of the input is part of the transaction, or nothing is sent.

use std::io::{BufRead, IsTerminal as _};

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

const THREE_PARTS: &str = "expected three parts, each ended by an empty line: comparisons, success \
    requests and failure requests";

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("txn command does not accept argument"));
    }
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let prompt = |text: &str| if invocation.flag("interactive") { line(text) } else { Ok(()) };
    let mut input = Input { lines: std::io::stdin().lock(), number: 0 };
    prompt("compares:")?;
    let compare = input.part(parse_compare)?;
    prompt("success requests (get, put, del):")?;
    let success = input.part(parse_request)?;
    prompt("failure requests (get, put, del):")?;
    let failure = input.part(parse_request)?;
    // A person, or a program that acts as one, does not close the input.
    if !invocation.flag("interactive") && !input.lines.is_terminal() {
        input.expect_end()?;
    }
    let request = pb::TxnRequest { compare, success, failure };
    let response = rpc!(client, Never, kv.txn(request))?;
    output.print(&Reply::Txn(response))
}

struct Input<R> {
    lines: R,
    /// The number of the last line that was read.
    number: usize,
}

impl<R: BufRead> Input<R> {
    /// Reads lines until one is empty.
    fn part<T>(&mut self, parse: impl Fn(&str) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
        let mut part = Vec::new();
        loop {
            let text = self.line()?;
            if !text.ends_with('\n') {
                return Err(Failure::new(failure::INVALID_INPUT, "EOF").with_hint(THREE_PARTS));
            }
            match text.trim_ascii() {
                "" => return Ok(part),
                // etcdctl drops such a space, although it may be part of a key.
                text if text != text.trim() => {
                    return Err(self.refuse(
                        "the line begins or ends with a space that is not ASCII: remove the space, \
                         or put its word in quotes",
                    ));
                }
                text => part.push(parse(text).map_err(|failure| self.locate(failure))?),
            }
        }
    }

    fn expect_end(&mut self) -> Result<(), Failure> {
        while let text = self.line()?
            && !text.is_empty()
        {
            if !text.trim().is_empty() {
                return Err(self.refuse(&format!("text follows the transaction; {THREE_PARTS}")));
            }
        }
        Ok(())
    }

    /// Empty at the end of the input.
    fn line(&mut self) -> Result<String, Failure> {
        let mut bytes = Vec::new();
        self.lines.read_until(b'\n', &mut bytes)?;
        self.number += 1;
        let text = str::from_utf8(&bytes).map_err(|_| {
            self.refuse("the input is not UTF-8: convert it, or write a byte as \"\\xff\"")
        })?;
        Ok(text.strip_prefix('\u{feff}').filter(|_| self.number == 1).unwrap_or(text).to_owned())
    }

    fn refuse(&self, message: &str) -> Failure {
        self.locate(Failure::new(failure::INVALID_INPUT, message))
    }

    /// The place is a hint, because etcdctl's messages have none.
    fn locate(&self, failure: Failure) -> Failure {
        let hint =
            format!("line {} is invalid, so nothing was sent; {}", self.number, failure.hint);
        failure.with_hint(hint.trim_end_matches("; "))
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
        "put" => Request::RequestPut(put::request(&invocation, || None)?),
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
    let Some((key, operator, value, rest)) = parts(rest) else {
        let (key, operator) = partial_parts(rest);
        let key = go::quote(&key);
        return Err(malformed(format!("; got {target}({key}) {operator} \"\"")));
    };
    if !rest.is_empty() {
        return Err(malformed(" (text follows the value; write one comparison per line)".into()));
    }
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

/// Parses the key, operator and value after the opening parenthesis, and returns the rest too.
fn parts(text: &str) -> Option<(Bytes, String, Bytes, &str)> {
    let (key, rest) = go::unquote(text.trim_start())?;
    let rest = rest.strip_prefix(')')?.trim_start();
    let (operator, rest) = rest.split_once(char::is_whitespace)?;
    let (value, rest) = go::unquote(rest.trim_start())?;
    Some((key, operator.to_owned(), value, rest))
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
    fn input_that_would_be_dropped_is_refused_with_its_line() {
        let read = |script: &[u8]| {
            let mut input = Input { lines: script, number: 0 };
            input.part(parse_compare)?;
            let success = input.part(parse_request)?;
            input.part(parse_request)?;
            input.expect_end().map(|()| success)
        };
        let clean = read(b"\nput a 1\n\n\n");
        assert_eq!(clean.as_ref().map(Vec::len), Ok(1));
        assert_eq!(read("\u{feff}\r\n put a 1 \r\n\r\n\r\n \n".as_bytes()), clean);
        for (script, line) in [
            (&b"ver(\"a\") = \"1\" && ver(\"b\") = \"1\"\n\n\n\n"[..], 1),
            (b"\nput a \n\n\n", 2),
            (b"\nput a two words\n\n\n", 2),
            (b"\n\nget a b c\n\n", 3),
            (b"\nput caf\xe9 1\n\n\n", 2),
            ("\ndel a\u{3000}\n\n\n".as_bytes(), 2),
            (b"\nput a 1\n\nput b 1\n\n\nput c 1", 7),
        ] {
            let hint = read(script).expect_err("a refusal").hint;
            assert!(hint.starts_with(&format!("line {line} ")), "{script:?}: {hint}");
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
