//! A module that runs a script, so that tests can use every import from every hook.
//!
//! # Steps
//!
//! A script is a JSON list of steps, such as `[{"op":"get","key":"/a"},{"op":"caller"}]`.
//! It yields the JSON list of their results. A step that the host refuses yields
//! `{"refusal":"not-granted"}`, with the WIT's name, and the script continues. Keys and values are
//! text. Fields in brackets are optional.
//!
//! | `op` | Fields | Result, if not `null` |
//! |---|---|---|
//! | `get` | `key` | `{key, value, create_revision, mod_revision, version, lease}` |
//! | `range` | `start`, \[`end`, `limit`, `keys_only`\] | A list of those |
//! | `put` | `key`, \[`value`, `lease`\] | |
//! | `delete` | `key` | |
//! | `delete_range` | `start`, \[`end`, `limit`\] | The number of keys |
//! | `add` | `key` | The number in the key, after adding 1 to it |
//! | `row_get` | `key` | The value |
//! | `row_scan` | \[`start`, `end`, `limit`\] | A list of `[key, value]` |
//! | `row_put` | `key`, \[`value`\] | |
//! | `row_delete` | `key` | |
//! | `row_delete_range` | \[`start`, `end`, `limit`\] | The number of rows |
//! | `grant` | `ttl` in seconds | The lease ID |
//! | `revoke` | `lease` | |
//! | `timer_set` | `name`, \[`after_ms`, `every_ms`, `payload`: a script or text\] | |
//! | `timer_cancel` | `name` | |
//! | `caller` | | `"anonymous"`, `{"user":{name, roles}}`, `"lease_expiry"` or `{"timer":module}` |
//! | `wall_time`, `fuel_left` | | The number |
//! | `random` | `length` | The bytes in hexadecimal |
//! | `log` | \[`message`, `level`\] | |
//! | `warn` | \[`message`\] | |
//! | `moment` | | `{index, time_ms, revision}` |
//! | `config` | | The configuration as text |
//! | `init_results` | | The results of the configuration's `init` script |
//! | `input` | | The operations, events, timer name or cursor that the hook received |
//! | `count` | | A static and a heap counter, after adding 1 to each: `[1,1]` in fresh memory |
//! | `grow` | `mib` | Nothing, after allocating that much and writing to every page |
//! | `page` | `of` | The page's number, from 0. The query ends after `of` pages. |
//! | `repeat` | `times`, `steps` | The results of the last round, or of the first with a refusal |
//! | `await` | `key`, \[`timeout_ms`\] | The value. The call waits for it; a timeout ends it with `[null]`. Only in Rust. |
//! | `spin`, `trap` | | Never returns |
//! | `reject` | \[`message`\] | Ends the script with FAILED_PRECONDITION |
//!
//! - Without `value` or `message`, a step uses the results so far. That is how a timer or `admit`
//!   reports what it saw.
//! - `lease` is an ID, or `"granted"` for the last that this script granted.
//! - In `key` and `name`, `{index}` stands for the log index and `{i}` for the round of `repeat`,
//!   each as eight digits.
//! - `end` defaults to no upper bound, and `limit` to the largest number.
//!
//! # Hooks
//!
//! - `call` and `query` run their argument. The procedure is `run`, or any name that starts so.
//! - `on-timer` runs its payload, unless that is empty.
//! - The configuration is empty, or JSON with any of these fields. Anything else is rejected.
//!   - `init`, `admit`, `react`: a script that the hook runs first.
//!   - `warnings`: a list of warnings that `admit` returns.
//!   - `record`: the key of a row to which `react` writes `{events, results}`.
//! - A put of `steps:[…]` makes both `admit` and `react` run that script. `steps:{…}` takes
//!   separate scripts: `admit`, `react`, and `deleted`, which `react` runs for its deletion.

mod script;
mod step;

use std::cell::Cell;

use instar_sdk::{
    Config, ConfigError, Event, Module, Moment, Operation, Page, Rejection, Served, export,
    parse_json, store, warn,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::script::{Script, key_value, text};
use crate::step::Step;

static CONFIG: Config<Configured> = Config::new();

struct Configured {
    text: String,
    settings: Settings,
    init_results: Vec<Value>,
    heap_counter: Cell<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    init: Vec<Step>,
    admit: Vec<Step>,
    react: Vec<Step>,
    warnings: Vec<String>,
    record: Option<String>,
}

/// The scripts in a value.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Scripts {
    admit: Vec<Step>,
    react: Vec<Step>,
    deleted: Vec<Step>,
}

impl Scripts {
    fn of(value: &[u8]) -> Result<Self, Rejection> {
        match value.strip_prefix(b"steps:") {
            None => Ok(Scripts::default()),
            Some(both @ [b'[', ..]) => {
                Ok(Scripts { admit: parse_json(both)?, react: parse_json(both)?, deleted: vec![] })
            }
            Some(each) => parse_json(each),
        }
    }
}

pub struct Probe;

impl Module for Probe {
    const NAME: &'static str = "probe";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL.and(Served::ADMIT).and(Served::REACT);

    fn init(config: &[u8]) -> Result<(), ConfigError> {
        let settings = parse_json::<Option<Settings>>(config)?.unwrap_or_default();
        let mut script = Script::new(Moment { index: 0, time_ms: 0, revision: 0 }, &|| Value::Null);
        script.run(&settings.init)?;
        let (text, init_results) = (text(config), script.results);
        CONFIG.set(Configured { text, settings, init_results, heap_counter: Cell::new(0) });
        Ok(())
    }

    fn call(procedure: &str, argument: &[u8], moment: Moment) -> Result<Vec<u8>, Rejection> {
        Self::query(procedure, argument, b"", moment).map(|page| page.body)
    }

    fn query(
        procedure: &str,
        argument: &[u8],
        cursor: &[u8],
        moment: Moment,
    ) -> Result<Page, Rejection> {
        if !procedure.starts_with("run") {
            return Err(Rejection::no_procedure(procedure));
        }
        let input = || json!(text(cursor));
        let mut script = Script::new(moment, &input);
        script.cursor = cursor;
        script.run(&parse_json::<Vec<Step>>(argument)?)?;
        Ok(Page::json(&script.results)?.with_next(script.next))
    }

    fn admit(operations: &[Operation], moment: Moment) -> Result<(), Rejection> {
        let settings = &CONFIG.get().settings;
        settings.warnings.iter().for_each(warn);
        let input = || operations.iter().map(operation).collect();
        let mut script = Script::new(moment, &input);
        script.run(&settings.admit)?;
        for operation in operations {
            if let Operation::Put { value, .. } = operation {
                script.run(&Scripts::of(value)?.admit)?;
            }
        }
        Ok(())
    }

    fn react(events: &[Event], moment: Moment) {
        react(events, moment).expect("`react` cannot reject");
    }

    fn on_timer(name: &[u8], payload: &[u8], moment: Moment) -> Result<(), Rejection> {
        let steps: Option<Vec<Step>> = parse_json(payload)?;
        Script::new(moment, &|| json!(text(name))).run(&steps.unwrap_or_default())
    }
}

fn react(events: &[Event], moment: Moment) -> Result<(), Rejection> {
    let settings = &CONFIG.get().settings;
    let input = || events.iter().map(event).collect();
    let mut script = Script::new(moment, &input);
    script.run(&settings.react)?;
    for event in events {
        match (&event.current, &event.previous) {
            (Some(current), _) => script.run(&Scripts::of(&current.value)?.react)?,
            (None, Some(previous)) => script.run(&Scripts::of(&previous.value)?.deleted)?,
            (None, None) => {}
        }
    }
    if let Some(row) = &settings.record {
        let record = json!({ "events": input(), "results": script.results });
        store::put(script.expand(row), record.to_string())?;
    }
    Ok(())
}

fn operation(operation: &Operation) -> Value {
    match operation {
        Operation::Put { key, value, lease } => {
            json!({ "put": text(key), "value": text(value), "lease": lease })
        }
        Operation::Delete { key, range_end } => {
            json!({ "delete": text(key), "range_end": range_end.as_deref().map(text) })
        }
    }
}

fn event(event: &Event) -> Value {
    json!({
        "key": text(&event.key),
        "current": event.current.as_ref().map(key_value),
        "previous": event.previous.as_ref().map(key_value),
    })
}

export!(Probe);
