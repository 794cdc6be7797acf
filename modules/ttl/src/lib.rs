//! Deletes keys a fixed time after they were written.
//!
//! Each key has a timer, whose payload is the time and the revision of the write that started it.
//! When the timer fires, they are compared with the key and its rule, because either may have
//! changed without a call to `react`.

use common::config::{Millis, Scalar, check_no_null_prefix, check_unique, keyword, parse, scalar};
use common::{PREFIXES_QUERY, Prefix, argument, pack, quoted, require, unknown_procedure, unpack};
use instar_sdk::kv::{self, KeyValue};
use instar_sdk::{
    Config, ConfigError, Event, Module, Moment, Operation, Page, Procedure, Rejection, Served,
    export, log, timer,
};
use serde::Deserialize;

/// The length of a key, which must fit the name of a timer.
const KEY_BYTES: usize = 4_000;
/// Timers repeat until they are cancelled, in case another module rejects their writes.
const RETRY_MS: u64 = 60_000;
/// Keys that one log entry adopts.
const ADOPTED_KEYS: u32 = 500;
/// The first byte of a timer's name. The key or the prefix follows.
const EXPIRY: u8 = b'e';
const ADOPTION: u8 = b'a';

pub struct Ttl;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    prefix: String,
    ttl: Millis,
    #[serde(default, deserialize_with = "scalar")]
    from: Start,
}

#[derive(Clone, Copy, Default)]
enum Start {
    #[default]
    LastWrite,
    Creation,
}

impl Scalar for Start {
    const EXPECTED: &'static str = "`last-write` or `creation`";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        keyword(text, &[("last-write", Start::LastWrite), ("creation", Start::Creation)])
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Adopt {
    prefix: Option<String>,
}

/// The longest prefix comes first.
static RULES: Config<Vec<Rule>> = Config::new();
static PREFIXES: Config<Vec<Prefix>> = Config::new();

impl Module for Ttl {
    const NAME: &'static str = "ttl";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);
    const PROCEDURES: &'static [Procedure] =
        &[Procedure::call("adopt", "Makes existing keys expire too")];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let Rules { mut rules } = parse(config)?;
        if rules.is_empty() {
            return Err("there are no rules: pass --config with a file such as \
                        `rules: [{prefix: /sessions/, ttl: 30m}]`"
                .into());
        }
        check_no_null_prefix(config, rules.iter().map(|rule| &rule.prefix))?;
        check_unique("rules", &rules, "prefix", |rule| rule.prefix.clone())?;
        if let Some(at) = rules.iter().position(|rule| rule.ttl.0 == 0) {
            return Err(format!("rules[{at}].ttl: it must be more than 0").into());
        }
        let prefix = |(at, rule): (usize, &Rule)| Prefix::of_rule("rules", at, &rule.prefix);
        PREFIXES.set(rules.iter().enumerate().map(prefix).collect());
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.prefix.len()));
        RULES.set(rules);
        common::heap::prepare();
        Ok(())
    }

    fn admit(operations: &[Operation], _: Moment) -> Result<(), Rejection> {
        let is_too_long = |operation: &Operation| {
            matches!(operation, Operation::Put { key, .. }
                if key.len() > KEY_BYTES && rule_for(key).is_some())
        };
        if operations.iter().any(is_too_long) {
            Err(Rejection::invalid_argument(format!(
                "ttl: a key that expires has at most {KEY_BYTES} bytes"
            )))
        } else {
            Ok(())
        }
    }

    fn react(events: &[Event], moment: Moment) {
        require(events.iter().try_for_each(|event| changed(event, moment.time_ms)));
    }

    fn call(procedure: &str, json: &[u8], _: Moment) -> Result<Vec<u8>, Rejection> {
        if procedure != "adopt" {
            return Err(unknown_procedure::<Self>(procedure));
        }
        let prefixes = match &argument::<Adopt>(json)?.prefix {
            Some(prefix) => vec![prefix.clone()],
            None => RULES.get().iter().map(|rule| rule.prefix.clone()).collect(),
        };
        for prefix in prefixes {
            kv::prefix_keys(&prefix, 1).map_err(|refusal| {
                let Rejection { code, message } = refusal.into();
                Rejection::new(code, format!("{}: {message}", quoted(prefix.as_bytes())))
            })?;
            timer::set(name(ADOPTION, prefix.as_bytes()), 0, RETRY_MS, &prefix)?;
        }
        Ok(b"{}".to_vec())
    }

    fn query(procedure: &str, _: &[u8], _: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            PREFIXES_QUERY => common::prefixes(PREFIXES.get()),
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    fn on_timer(name: &[u8], payload: &[u8], moment: Moment) -> Result<(), Rejection> {
        timer::cancel(name)?;
        match name.split_first() {
            Some((&ADOPTION, prefix)) => adopt(prefix, payload, moment.time_ms),
            Some((&EXPIRY, key)) => expire(key, unpack(payload)?.0, moment.time_ms),
            _ => Ok(()),
        }
    }
}

export!(Ttl);

fn name(kind: u8, key: &[u8]) -> Vec<u8> {
    [&[kind], key].concat()
}

fn rule_for(key: &[u8]) -> Option<&'static Rule> {
    RULES.get().iter().find(|rule| key.starts_with(rule.prefix.as_bytes()))
}

/// Sets the timer of a key whose TTL started at `since_ms`.
fn schedule(key: &KeyValue, rule: &Rule, since_ms: u64, now_ms: u64) -> Result<(), Rejection> {
    let left_ms = (since_ms + rule.ttl.0).saturating_sub(now_ms);
    let payload = pack([since_ms, key.mod_revision]);
    Ok(timer::set(name(EXPIRY, &key.key), left_ms, RETRY_MS, payload)?)
}

fn changed(event: &Event, now_ms: u64) -> Result<(), Rejection> {
    let Some(rule) = rule_for(&event.key).filter(|_| event.key.len() <= KEY_BYTES) else {
        return Ok(());
    };
    match (&event.current, &event.previous, rule.from) {
        (None, _, _) => Ok(timer::cancel(name(EXPIRY, &event.key))?),
        (Some(_), Some(_), Start::Creation) => Ok(()),
        (Some(current), _, _) => schedule(current, rule, now_ms, now_ms),
    }
}

fn expire(key: &[u8], [since_ms, revision]: [u64; 2], now_ms: u64) -> Result<(), Rejection> {
    let Some(rule) = rule_for(key) else { return Ok(()) };
    let stored = match kv::get(key) {
        Ok(Some(stored)) => stored,
        // A key that is no longer granted no longer expires.
        Ok(None) | Err(kv::Refusal::NotGranted) => return Ok(()),
        Err(refusal) => return Err(refusal.into()),
    };
    let start = match rule.from {
        Start::LastWrite => stored.mod_revision,
        Start::Creation => stored.create_revision,
    };
    if start > revision {
        schedule(&stored, rule, now_ms, now_ms)
    } else if now_ms < since_ms + rule.ttl.0 {
        schedule(&stored, rule, since_ms, now_ms)
    } else {
        Ok(kv::delete(key)?)
    }
}

/// Starts the TTL of some keys under `prefix`, from `start` on, and continues in another entry.
fn adopt(prefix: &[u8], start: &[u8], now_ms: u64) -> Result<(), Rejection> {
    let keys = kv::range_keys(start.max(&[0]), kv::behind(prefix), ADOPTED_KEYS + 1)?;
    // A longer key does not fit the payload. Starting at its beginning could repeat keys forever.
    let next = keys.get(ADOPTED_KEYS as usize).map(|next| match next.key.get(..=KEY_BYTES) {
        Some(beginning) => kv::behind(beginning),
        None => next.key.clone(),
    });
    for stored in keys.iter().take(ADOPTED_KEYS as usize) {
        match rule_for(&stored.key) {
            Some(_) if stored.key.len() > KEY_BYTES => {
                log::warn(format!("{} is too long to expire", quoted(&stored.key)));
            }
            Some(rule) => schedule(stored, rule, now_ms, now_ms)?,
            None => {}
        }
    }
    match next.filter(|next| next.starts_with(prefix)) {
        Some(next) => timer::set(name(ADOPTION, prefix), 0, RETRY_MS, next)?,
        None => log::info(format!("adopted the keys under {}", quoted(prefix))),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
