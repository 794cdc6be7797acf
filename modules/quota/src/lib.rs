//! Limits the number and size of keys, by prefix, by segment of the key, by Kubernetes namespace
//! and by user. `react` keeps a ledger, and `admit` checks puts against it.

mod admission;
mod config;
mod counting;
mod kubernetes;
mod ledger;

use common::{
    Bytes, PAGE_BYTES, PREFIXES_QUERY, Prefix, argument, invalid_cursor, pack, quoted, require,
    unpack,
};
use instar_sdk::context::{self, Caller};
use instar_sdk::{
    Config, ConfigError, Event, Module, Moment, Operation, Page, Procedure, Rejection, Served,
    export, kv, store,
};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use config::Per;
use ledger::{ACCOUNTS, Charge};

pub struct Quota;

struct Quotas {
    all: Vec<config::Quota>,
    /// The IDs of all, one after another.
    ids: Vec<u8>,
}

impl Quotas {
    fn with_id(&self, id: &[u8]) -> Option<&config::Quota> {
        self.all.iter().find(|quota| quota.id == id)
    }

    /// The caller, if a quota depends on it.
    fn caller(&self) -> Caller {
        if self.all.iter().any(|quota| quota.per == Per::User) {
            context::caller()
        } else {
            Caller::Anonymous
        }
    }
}

static QUOTAS: Config<Quotas> = Config::new();

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

#[derive(Serialize)]
struct Report {
    counted: bool,
    usage: Vec<Box<RawValue>>,
}

#[derive(Serialize)]
struct Usage<'a> {
    prefix: &'a str,
    per: Per,
    #[serde(skip_serializing_if = "Option::is_none")]
    segment: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<Bytes<'a>>,
    keys: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<common::config::Size>,
}

impl Module for Quota {
    const NAME: &'static str = "quota";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);
    const PROCEDURES: &'static [Procedure] = &[
        Procedure::call("recount", "Counts the existing keys again"),
        Procedure::query("usage", "Lists what each quota has used"),
    ];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let all = config::read(config)?;
        QUOTAS.set(Quotas { ids: all.iter().flat_map(|quota| quota.id.clone()).collect(), all });
        common::heap::prepare();
        Ok(())
    }

    fn admit(operations: &[Operation], _: Moment) -> Result<(), Rejection> {
        let quotas = QUOTAS.get();
        let caller = quotas.caller();
        let user = caller.user_name().map(str::as_bytes);
        quotas.all.iter().try_for_each(|quota| admission::check(quotas, quota, operations, user))
    }

    fn react(events: &[Event], _: Moment) {
        require(record(QUOTAS.get(), events));
    }

    fn call(procedure: &str, json: &[u8], _: Moment) -> Result<Vec<u8>, Rejection> {
        if procedure != "recount" {
            return Err(common::unknown_procedure::<Self>(procedure));
        }
        let NoFields {} = argument(json)?;
        for quota in QUOTAS.get().all.iter().filter(|quota| quota.per != Per::User) {
            kv::prefix_keys(&quota.prefix, 1).map_err(|refusal| {
                let Rejection { code, message } = refusal.into();
                Rejection::new(code, format!("{}: {message}", quoted(quota.prefix.as_bytes())))
            })?;
        }
        counting::start(QUOTAS.get(), true)?;
        Ok(b"{}".to_vec())
    }

    fn query(procedure: &str, json: &[u8], cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        if procedure == PREFIXES_QUERY {
            let quotas = QUOTAS.get().all.iter().enumerate();
            let all = quotas.map(|(at, quota)| Prefix::of_rule("quotas", at, &quota.prefix));
            return common::prefixes(&all.collect::<Vec<_>>());
        }
        if procedure != "usage" {
            return Err(common::unknown_procedure::<Self>(procedure));
        }
        let NoFields {} = argument(json)?;
        report(QUOTAS.get(), cursor)
    }

    fn on_timer(name: &[u8], _: &[u8], _: Moment) -> Result<(), Rejection> {
        if name == b"instar.enabled" {
            return counting::start(QUOTAS.get(), true);
        }
        counting::step(QUOTAS.get())
    }
}

export!(Quota, queries_ignore_time, notices_enabling);

fn record(quotas: &Quotas, events: &[Event]) -> Result<(), Rejection> {
    counting::start(quotas, false)?;
    let caller = quotas.caller();
    let user = caller.user_name().map(str::as_bytes);
    for quota in &quotas.all {
        let mut covered = events.iter().filter(|event| quota.covers(&event.key)).peekable();
        if covered.peek().is_none() || counting::is_forgetting(quota) {
            continue;
        }
        for event in covered {
            let charge = event.current.as_ref().and_then(|stored| Charge::of(quota, stored, user));
            ledger::settle(quota, &event.key, charge)?;
        }
    }
    Ok(())
}

/// Lists the accounts that have keys. The cursor is the position of a quota, and its last row.
fn report(quotas: &Quotas, cursor: &[u8]) -> Result<Page, Rejection> {
    let ([first], mut after) = match cursor {
        [] => ([0], cursor),
        _ => unpack(cursor).map_err(|_| invalid_cursor())?,
    };
    let mut report = Report { counted: counting::is_idle(quotas), usage: Vec::new() };
    let (budget, mut size) = (common::Budget::start(), 0);
    for (at, quota) in (0..).zip(&quotas.all).filter(|(at, _)| *at >= first) {
        let rows = ledger::row(ACCOUNTS, &quota.id, b"");
        for (row, sums) in store::iter_prefix(&rows).after(std::mem::take(&mut after)) {
            let (account, ([keys, bytes], _)) = (&row[rows.len()..], unpack(&sums)?);
            let config::Limits { max_keys, max_bytes } = quota.limits(account);
            let name = (quota.per != Per::Prefix).then_some(Bytes(account));
            let (prefix, per, segment) = (&quota.prefix, quota.per, quota.segment);
            let usage = to_raw_value(&Usage {
                prefix,
                per,
                segment,
                name,
                keys,
                bytes,
                max_keys,
                max_bytes,
            })?;
            size += usage.get().len() + 1;
            report.usage.push(usage);
            if size >= PAGE_BYTES || budget.is_used() {
                return Ok(Page::json(&report)?.with_next([pack([at]), row].concat()));
            }
        }
    }
    Page::json(&report)
}

#[cfg(test)]
mod kubernetes_tests;
#[cfg(test)]
mod tests;
