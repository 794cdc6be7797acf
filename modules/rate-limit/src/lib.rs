//! Token buckets. Applications take tokens with a call, and clients' writes take them implicitly:
//! `admit` checks the bucket, and `react` charges it for a request that did change keys.
//!
//! Deleting a key that has a lease is free. That is how a lock is released, and refusing it would
//! block everyone who waits for the lock.

mod bucket;

use std::borrow::Cow;

use common::config::{Millis, check_unique, parse, scalar, text_or_empty};
use common::{
    PREFIXES_QUERY, Prefix, argument, pack, quoted, require, respond, single_key_range,
    unknown_procedure,
};
use instar_sdk::context::{self, Caller};
use instar_sdk::{
    Code, Config, ConfigError, Event, Module, Moment, Operation, Page, Procedure, Rejection,
    Served, export, kv,
};
use serde::Deserialize;

use bucket::{Bucket, Limit};

/// The name of a bucket, a prefix, and the part of a user's name that selects a bucket. Two must
/// fit the name of a timer.
const NAME_BYTES: usize = 1_024;
const DEFAULT_PER: Millis = Millis(1_000);
/// The first byte of a bucket's row. `bucket` uses a third.
const NAMED: u8 = b'n';
const WRITES: u8 = b'w';

pub struct RateLimit;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    buckets: Vec<Entry>,
    writes: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    #[serde(default, deserialize_with = "text_or_empty")]
    prefix: String,
    #[serde(deserialize_with = "scalar")]
    rate: u32,
    per: Option<Millis>,
    #[serde(default, deserialize_with = "scalar")]
    burst: Option<u32>,
    #[serde(default, deserialize_with = "scalar")]
    per_user: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Take<'a> {
    #[serde(borrow)]
    key: Cow<'a, str>,
    cost: Option<u32>,
    rate: Option<u32>,
    per: Option<Millis>,
    burst: Option<u32>,
}

struct Rule {
    prefix: Vec<u8>,
    limit: Limit,
    per_user: bool,
}

/// In each list, the longest prefix comes first.
struct Rules {
    buckets: Vec<Rule>,
    writes: Vec<Rule>,
}

static RULES: Config<Rules> = Config::new();
static PREFIXES: Config<Vec<Prefix>> = Config::new();

impl Module for RateLimit {
    const NAME: &'static str = "rate-limit";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);
    const PROCEDURES: &'static [Procedure] =
        &[Procedure::call("take", "Takes tokens from a bucket")];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let File { buckets, writes } = parse(config)?;
        let prefix = |(at, entry): (usize, &Entry)| Prefix::of_rule("writes", at, &entry.prefix);
        PREFIXES.set(writes.iter().enumerate().map(prefix).collect());
        RULES.set(Rules { buckets: rules("buckets", buckets)?, writes: rules("writes", writes)? });
        common::heap::prepare();
        Ok(())
    }

    fn call(procedure: &str, json: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "take" => take(&argument(json)?, moment.time_ms),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    fn admit(operations: &[Operation], moment: Moment) -> Result<(), Rejection> {
        for rule in limited(|rule| operations.iter().any(|operation| touches(operation, rule))) {
            let decision = write_bucket(rule, moment.time_ms)?.decide(1);
            if !decision.allowed && operations.iter().any(|it| touches(it, rule) && !is_free(it)) {
                let (prefix, wait_ms) = (quoted(&rule.prefix), decision.retry_after_ms);
                let message =
                    format!("rate-limit: too many writes under {prefix}: retry in {wait_ms} ms");
                return Err(Rejection::new(Code::ResourceExhausted, message));
            }
        }
        Ok(())
    }

    fn react(events: &[Event], moment: Moment) {
        let is_charged = |event: &&Event| {
            event.current.is_some() || event.previous.as_ref().is_some_and(|it| it.lease == 0)
        };
        let charged = || events.iter().filter(is_charged);
        for rule in limited(|rule| charged().any(|event| applies(rule, &event.key))) {
            require(write_bucket(rule, moment.time_ms).and_then(|bucket| bucket.take(1)));
        }
    }

    fn query(procedure: &str, _: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            PREFIXES_QUERY => common::prefixes(PREFIXES.get()),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    fn on_timer(name: &[u8], _: &[u8], moment: Moment) -> Result<(), Rejection> {
        bucket::clean_up(name, moment.time_ms)
    }
}

export!(RateLimit);

fn rules(list: &str, entries: Vec<Entry>) -> Result<Vec<Rule>, String> {
    check_unique(list, &entries, "prefix", |entry| entry.prefix.clone())?;
    let mut rules = Vec::new();
    for (at, Entry { prefix, rate, per, burst, per_user }) in entries.into_iter().enumerate() {
        if prefix.len() > NAME_BYTES {
            return Err(format!("{list}[{at}].prefix: it has at most {NAME_BYTES} bytes"));
        }
        let limit = limit(rate, per, burst).map_err(|why| format!("{list}[{at}]: {why}"))?;
        rules.push(Rule { prefix: prefix.into_bytes(), limit, per_user });
    }
    rules.sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
    Ok(rules)
}

fn limit(rate: u32, per: Option<Millis>, burst: Option<u32>) -> Result<Limit, &'static str> {
    Limit::new(rate, per.unwrap_or(DEFAULT_PER).0, burst.unwrap_or(rate))
}

fn rule_for<'r>(rules: &'r [Rule], name: &[u8]) -> Option<&'r Rule> {
    rules.iter().find(|rule| name.starts_with(&rule.prefix))
}

fn row(kind: u8, name: &[u8], per_user: bool) -> Vec<u8> {
    let caller = per_user.then(context::caller);
    let user = caller.as_ref().and_then(Caller::user_name).unwrap_or_default().as_bytes();
    [&[kind], &pack([name.len() as u64])[..], name, &user[..user.len().min(NAME_BYTES)]].concat()
}

fn take(request: &Take<'_>, now_ms: u64) -> Result<Vec<u8>, Rejection> {
    let (name, cost) = (request.key.as_bytes(), request.cost.unwrap_or(1));
    if name.len() > NAME_BYTES {
        return Err(Rejection::invalid_argument(format!("`key` has at most {NAME_BYTES} bytes")));
    }
    let (limit, per_user) = limit_for(request)?;
    if cost > limit.burst {
        let message = format!("`cost` is {cost}, but the bucket holds at most {}", limit.burst);
        return Err(Rejection::invalid_argument(message));
    }
    let bucket = Bucket::read(row(NAMED, name, per_user), limit, now_ms)?;
    let decision = bucket.decide(cost);
    if decision.allowed && cost > 0 {
        bucket.take(cost)?;
    }
    respond(&decision)
}

/// Returns the limit of a bucket, and whether each user has their own.
fn limit_for(request: &Take<'_>) -> Result<(Limit, bool), Rejection> {
    let (rules, Take { key, rate, per, burst, .. }) = (&RULES.get().buckets, request);
    if rules.is_empty() {
        let missing = "there is no limit: pass `rate`, or configure `buckets` with --config";
        let limit = rate.ok_or(missing).and_then(|rate| limit(rate, *per, *burst));
        return Ok((limit.map_err(Rejection::invalid_argument)?, false));
    }
    if rate.is_some() || per.is_some() || burst.is_some() {
        let message = "the configuration sets the limits: omit `rate`, `per` and `burst`";
        return Err(Rejection::invalid_argument(message));
    }
    let rule = rule_for(rules, key.as_bytes()).ok_or_else(|| {
        let message = format!("no prefix in `buckets` matches {}", quoted(key.as_bytes()));
        Rejection::new(Code::NotFound, message)
    })?;
    Ok((rule.limit, rule.per_user))
}

/// The rules for writes that limit this request. What the host does itself is not limited.
fn limited(is_touched: impl Fn(&Rule) -> bool) -> impl Iterator<Item = &'static Rule> {
    let is_client = || matches!(context::caller(), Caller::Anonymous | Caller::User(_));
    RULES.get().writes.iter().filter(move |rule| is_touched(rule) && is_client())
}

fn applies(rule: &Rule, key: &[u8]) -> bool {
    rule_for(&RULES.get().writes, key).is_some_and(|longest| std::ptr::eq(longest, rule))
}

/// Whether it deletes a single key that has a lease, or that does not exist: a client repeats an
/// unlock whose response was lost.
fn is_free(operation: &Operation) -> bool {
    let key = match operation {
        Operation::Delete { key, range_end: None } => Some(&key[..]),
        _ => single_key_range(operation),
    };
    key.is_some_and(|key| kv::get(key).is_ok_and(|stored| stored.is_none_or(|it| it.lease != 0)))
}

fn touches(operation: &Operation, rule: &Rule) -> bool {
    let (key, end) = match operation {
        Operation::Delete { key, range_end: Some(end) } => (key, end),
        Operation::Put { key, .. } | Operation::Delete { key, .. } => return applies(rule, key),
    };
    // An empty end means no upper bound.
    let is_before = |key: &[u8], end: &[u8]| end.is_empty() || key < end;
    let is_inside = |other: &Rule| {
        let other_end = kv::behind(&other.prefix);
        key.starts_with(&other.prefix) && !end.is_empty() && *end <= other_end
    };
    let mut longer = RULES.get().writes.iter().filter(|it| it.prefix.len() > rule.prefix.len());
    is_before(key, &kv::behind(&rule.prefix))
        && is_before(&rule.prefix, end)
        && !longer.any(is_inside)
}

fn write_bucket(rule: &Rule, now_ms: u64) -> Result<Bucket, Rejection> {
    Bucket::read(row(WRITES, &rule.prefix, rule.per_user), rule.limit, now_ms)
}

#[cfg(test)]
mod tests;
