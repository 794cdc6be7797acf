//! Atomic counters and sequences. Each is an ordinary key whose value is a decimal integer.

use std::borrow::Cow;
use std::num::NonZeroU32;

use common::{argument, quoted, respond, unknown_procedure};
use instar_sdk::{
    Code, ConfigError, Module, Moment, Page, Procedure, Rejection, Served, export, kv,
};
use serde::{Deserialize, Serialize};

pub struct Counter;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Add<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    by: Option<i64>,
    min: Option<i64>,
    max: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Next<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    count: Option<NonZeroU32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Get {
    key: String,
}

#[derive(Serialize)]
struct Count {
    value: i64,
}

#[derive(Serialize)]
struct Numbers {
    first: i64,
    last: i64,
}

impl Module for Counter {
    const NAME: &'static str = "counter";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;
    const PROCEDURES: &'static [Procedure] = &[
        Procedure::call("add", "Adds to a counter, and returns its value"),
        Procedure::call("next", "Reserves consecutive numbers"),
        Procedure::query("get", "Returns a counter's value"),
    ];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        common::config::check_empty(config)?;
        common::heap::prepare();
        Ok(())
    }

    fn call(procedure: &str, json: &[u8], _: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "add" => respond(&Count { value: add(&argument(json)?)? }),
            "next" => {
                let Next { key, count } = argument(json)?;
                let count = count.map_or(1, |count| i64::from(count.get()));
                let last = add(&Add { key, by: Some(count), min: None, max: None })?;
                respond(&Numbers { first: last - (count - 1), last })
            }
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    fn query(procedure: &str, json: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            "get" => Page::json(&Count { value: read(&argument::<Get>(json)?.key)?.0 }),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }
}

export!(Counter, queries_ignore_time);

/// Returns a counter's value and lease.
fn read(key: &str) -> Result<(i64, i64), Rejection> {
    let Some(stored) = kv::get(key)? else { return Ok((0, 0)) };
    // `etcdctl put` keeps the line break of a value from standard input.
    match str::from_utf8(stored.value.trim_ascii()).map(str::parse) {
        Ok(Ok(value)) => Ok((value, stored.lease)),
        _ => Err(Rejection::failed_precondition(format!(
            "the value of {} is not a 64-bit integer",
            quoted(&stored.key)
        ))),
    }
}

fn add(request: &Add<'_>) -> Result<i64, Rejection> {
    let (before, lease) = read(&request.key)?;
    let by = request.by.unwrap_or(1);
    // The message omits the value, because a caller may have permission only to change it.
    let refuse = |effect: &str| {
        let key = quoted(request.key.as_bytes());
        Err(Rejection::new(Code::OutOfRange, format!("adding {by} to {key} {effect}")))
    };
    match before.checked_add(by) {
        None => refuse("would overflow"),
        Some(after) if request.min.is_some_and(|min| after < min) => {
            refuse("gives less than `min`")
        }
        Some(after) if request.max.is_some_and(|max| after > max) => {
            refuse("gives more than `max`")
        }
        Some(after) => {
            kv::put_with_lease(&*request.key, after.to_string(), lease)?;
            Ok(after)
        }
    }
}

#[cfg(test)]
mod tests {
    use instar_sdk::testing::Host;

    use super::*;

    fn call(host: &mut Host, procedure: &str, json: &str) -> Result<String, Code> {
        let result = host.call::<Counter>(procedure, json).map_err(|rejection| rejection.code)?;
        Ok(String::from_utf8(result).unwrap())
    }

    #[test]
    fn counters_are_ordinary_keys() {
        let mut host = Host::granting(["/c/"]);
        assert_eq!(call(&mut host, "add", r#"{"key":"/c/a"}"#).unwrap(), r#"{"value":1}"#);
        host.grant(7);
        host.put_with_lease::<Counter>("/c/a", "10\n", 7).unwrap();
        call(&mut host, "add", r#"{"key":"/c/a","by":-15}"#).unwrap();
        let stored = host.key_value("/c/a").unwrap();
        assert_eq!((&stored.value[..], stored.lease), (&b"-5"[..], 7));
        assert_eq!(host.query::<Counter>("get", r#"{"key":"/c/a"}"#).unwrap(), [b"{\"value\":-5}"]);
    }

    #[test]
    fn sequences_do_not_overlap() {
        let mut host = Host::granting(["/c/"]);
        let block = call(&mut host, "next", r#"{"key":"/c/s","count":10}"#);
        assert_eq!(block.unwrap(), r#"{"first":1,"last":10}"#);
        let one = call(&mut host, "next", r#"{"key":"/c/s"}"#);
        assert_eq!(one.unwrap(), r#"{"first":11,"last":11}"#);
    }

    #[test]
    fn rejection_does_not_show_the_value() {
        let mut host = Host::granting(["/c/"]);
        host.put::<Counter>("/c/a", "4711").unwrap();
        let rejection = host.call::<Counter>("add", r#"{"key":"/c/a","max":0}"#).unwrap_err();
        assert_eq!(rejection.message, r#"adding 1 to "/c/a" gives more than `max`"#);
    }

    #[test]
    fn rejected_calls_change_nothing() {
        let mut host = Host::granting(["/c/"]);
        host.put::<Counter>("/c/full", &i64::MAX.to_string()).unwrap();
        host.put::<Counter>("/c/text", "one").unwrap();
        let before = host.contents();
        for (procedure, json, code) in [
            ("add", r#"{"key":"/c/full"}"#, Code::OutOfRange),
            ("add", r#"{"key":"/c/a","by":-1,"min":0}"#, Code::OutOfRange),
            ("add", r#"{"key":"/c/a","by":3,"max":2}"#, Code::OutOfRange),
            ("add", r#"{"key":"/c/text"}"#, Code::FailedPrecondition),
            ("add", r#"{"key":"/other"}"#, Code::PermissionDenied),
            ("add", r#"{"key":"/c/a","bye":1}"#, Code::InvalidArgument),
            ("next", r#"{"key":"/c/a","count":0}"#, Code::InvalidArgument),
            ("get", r#"{"key":"/c/a"}"#, Code::Unimplemented),
        ] {
            assert_eq!(call(&mut host, procedure, json), Err(code), "{json}");
        }
        assert_eq!(host.contents(), before);
    }
}
