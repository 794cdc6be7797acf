//! Records who changed which key, and when, in the transaction of the change.
//!
//! Records are stored as private rows, which need no extra grant and which no client can change.

mod journal;
mod list;
mod object;
mod record;

use std::num::NonZeroU64;

use common::config::{Millis, parse, scalar};
use common::kubernetes::Format;
use common::{PREFIXES_QUERY, Prefix, argument, require, unknown_procedure};
use instar_sdk::context::{self, Caller};
use instar_sdk::{
    Config, ConfigError, Event, Module, Moment, Page, Procedure, Rejection, Served, export,
};
use serde::Deserialize;

use journal::{Journal, is_published};
use record::Request;

const DEFAULT_RECORDS: NonZeroU64 = NonZeroU64::new(100_000).unwrap();
/// The length of `publish`.
const PREFIX_BYTES: usize = 256;

pub struct Audit;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    #[serde(deserialize_with = "scalar")]
    max_records: NonZeroU64,
    max_age: Option<Millis>,
    #[serde(deserialize_with = "scalar")]
    values: bool,
    format: Format,
    publish: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            max_records: DEFAULT_RECORDS,
            max_age: None,
            values: false,
            format: Format::Plain,
            publish: None,
        }
    }
}

static SETTINGS: Config<Settings> = Config::new();

impl Module for Audit {
    const NAME: &'static str = "audit";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::REACT;
    const PROCEDURES: &'static [Procedure] =
        &[Procedure::query("list", "Lists records of changes")];

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let settings: Settings = parse(config)?;
        if settings.publish.as_ref().is_some_and(|it| !(1..=PREFIX_BYTES).contains(&it.len())) {
            return Err(format!("publish: the prefix must have 1 to {PREFIX_BYTES} bytes").into());
        }
        if settings.max_age == Some(Millis(0)) {
            return Err("max_age: it must be more than 0; omit it for no limit".into());
        }
        SETTINGS.set(settings);
        common::heap::prepare();
        Ok(())
    }

    fn react(events: &[Event], moment: Moment) {
        require(record_all(events, moment));
    }

    fn query(procedure: &str, json: &[u8], cursor: &[u8], _: Moment) -> Result<Page, Rejection> {
        match procedure {
            "list" => list::page(&argument(json)?, cursor),
            PREFIXES_QUERY => {
                let publish = SETTINGS.get().publish.as_deref();
                common::prefixes(publish.map(|it| Prefix::written("publish", it)).as_slice())
            }
            _ => Err(unknown_procedure::<Self>(procedure)),
        }
    }

    fn on_timer(_: &[u8], _: &[u8], moment: Moment) -> Result<(), Rejection> {
        Journal::open(SETTINGS.get(), &[])?.delete_expired(moment.time_ms)
    }
}

export!(Audit, queries_ignore_time);

fn record_all(events: &[Event], moment: Moment) -> Result<(), Rejection> {
    let settings = SETTINGS.get();
    let caller = context::caller();
    // Otherwise each published record that expires would cause a new one. The timer cannot be
    // recognised by its module's name, which `--as` changes.
    let is_timer = matches!(caller, Caller::Timer(_));
    let is_expiry =
        |event: &&Event| is_timer && event.current.is_none() && is_published(settings, &event.key);
    let mut recorded = events.iter().filter(|event| !is_expiry(event)).peekable();
    if recorded.peek().is_none() {
        return Ok(());
    }
    let mut journal = Journal::open(settings, events)?;
    let mut request = Request::new(caller, settings.values, settings.format, moment);
    for event in recorded {
        journal.append(&request.record(journal.next_id(), event)?, moment.time_ms)?;
    }
    journal.close()
}

#[cfg(test)]
mod tests;
