//! Runs the steps of a script and collects their results.

use std::fmt::Debug;
use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use instar_sdk::kv::KeyValue;
use instar_sdk::{
    Moment, Rejection, Wait, context, kv, lease, log, parse_json, store, timer, warn,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::CONFIG;
use crate::step::{Lease, Level, Range, Step};

static STATIC_COUNTER: AtomicU64 = AtomicU64::new(0);

pub struct Script<'a> {
    moment: Moment,
    /// Describes the hook's arguments. That costs fuel, so it is done only on request.
    input: &'a dyn Fn() -> Value,
    granted: i64,
    round: u64,
    pub cursor: &'a [u8],
    pub next: String,
    pub results: Vec<Value>,
}

impl<'a> Script<'a> {
    pub fn new(moment: Moment, input: &'a dyn Fn() -> Value) -> Self {
        let (next, results) = (String::new(), Vec::new());
        Script { moment, input, granted: 0, round: 0, cursor: &[], next, results }
    }

    pub fn run(&mut self, steps: &[Step]) -> Result<(), Rejection> {
        for step in steps {
            let result = self.step(step)?;
            self.results.push(result);
        }
        Ok(())
    }

    /// Replaces the placeholders in a key or a name.
    pub fn expand(&self, key: &str) -> String {
        if !key.contains('{') {
            return key.to_owned();
        }
        let key = key.replace("{index}", &format!("{:08}", self.moment.index));
        key.replace("{i}", &format!("{:08}", self.round))
    }

    fn step(&mut self, step: &Step) -> Result<Value, Rejection> {
        Ok(match step {
            Step::Get { key } => {
                outcome(kv::get(self.expand(key)).map(|kv| kv.as_ref().map(key_value)))
            }
            Step::Range(range) => outcome(read_range(range)),
            Step::Put { key, value, lease } => {
                let lease = lease.map_or(0, |lease| self.lease(lease));
                outcome(kv::put_with_lease(self.expand(key), self.or_results(value), lease))
            }
            Step::Delete { key } => outcome(kv::delete(self.expand(key))),
            Step::DeleteRange(it) => outcome(kv::delete_range(&it.start, &it.end, it.limit)),
            Step::Add { key } => add(&self.expand(key))?,
            Step::RowGet { key } => json!(store::get(self.expand(key)).as_deref().map(text)),
            Step::RowScan(it) => {
                let rows = store::scan(&it.start, &it.end, it.limit);
                rows.iter().map(|(key, value)| json!([text(key), text(value)])).collect()
            }
            Step::RowPut { key, value } => {
                outcome(store::put(self.expand(key), self.or_results(value)))
            }
            Step::RowDelete { key } => outcome(store::delete(self.expand(key))),
            Step::RowDeleteRange(it) => outcome(store::delete_range(&it.start, &it.end, it.limit)),
            Step::Grant { ttl } => outcome(lease::grant(*ttl).inspect(|id| self.granted = *id)),
            Step::Revoke { lease } => outcome(lease::revoke(self.lease(*lease))),
            Step::TimerSet { name, after_ms, every_ms, payload } => {
                let (after_ms, every_ms) = (after_ms.unwrap_or(0), every_ms.unwrap_or(0));
                let payload = payload.as_ref().map(payload_text).unwrap_or_default();
                outcome(timer::set(self.expand(name), after_ms, every_ms, payload))
            }
            Step::TimerCancel { name } => outcome(timer::cancel(self.expand(name))),
            Step::Caller => json!(context::caller()),
            Step::WallTime => json!(context::wall_time_ms()),
            Step::FuelLeft => json!(context::fuel_left()),
            Step::Random { length } => json!(hexadecimal(&context::random(*length))),
            Step::Log { message, level } => json!(write_log(*level, &self.or_results(message))),
            Step::Warn { message } => json!(warn(self.or_results(message))),
            Step::Moment => json!(self.moment),
            Step::Config => json!(CONFIG.get().text),
            Step::InitResults => json!(CONFIG.get().init_results),
            Step::Input => (self.input)(),
            Step::Count => count(),
            Step::Grow { mib } => json!(grow(*mib)),
            Step::Page { of } => json!(self.page(*of)?),
            Step::Repeat { times, steps } => json!(self.repeat(*times, steps)?),
            Step::Spin => loop {
                black_box(step);
            },
            Step::Await { key, timeout_ms } => awaited(key, *timeout_ms)?,
            Step::Trap => panic!("on demand"),
            Step::Reject { message } => {
                return Err(Rejection::failed_precondition(self.or_results(message)));
            }
        })
    }

    fn page(&mut self, pages: u64) -> Result<u64, Rejection> {
        let number = parse_json::<Option<u64>>(self.cursor)?.unwrap_or(0);
        if number < pages.saturating_sub(1) {
            self.next = (number + 1).to_string();
        }
        Ok(number)
    }

    fn repeat(&mut self, times: u64, steps: &[Step]) -> Result<Vec<Value>, Rejection> {
        let mut results = Vec::new();
        for round in 0..times {
            self.round = round;
            results = steps.iter().map(|step| self.step(step)).collect::<Result<_, _>>()?;
            if results.iter().any(|result| result.get("refusal").is_some()) {
                break;
            }
        }
        Ok(results)
    }

    fn lease(&self, lease: Lease) -> i64 {
        match lease {
            Lease::Granted => self.granted,
            Lease::Id(id) => id,
        }
    }

    fn or_results(&self, given: &Option<String>) -> String {
        given.clone().unwrap_or_else(|| json!(self.results).to_string())
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn key_value(kv: &KeyValue) -> Value {
    json!({
        "key": text(&kv.key),
        "value": text(&kv.value),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease,
    })
}

fn outcome(result: Result<impl Serialize, impl Debug>) -> Value {
    result.map_or_else(|refusal| refused(&refusal), |value| json!(value))
}

/// Spells a refusal as the WIT does: `NotGranted` is `not-granted`.
fn refused(refusal: &dyn Debug) -> Value {
    let mut name = String::new();
    for letter in format!("{refusal:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    json!({ "refusal": name })
}

fn read_range(range: &Range) -> Result<Vec<Value>, kv::Refusal> {
    let read = if range.keys_only { kv::range_keys } else { kv::range };
    Ok(read(&range.start, &range.end, range.limit)?.iter().map(key_value).collect())
}

fn awaited(key: &str, timeout_ms: Option<u64>) -> Result<Value, Rejection> {
    let wait = Wait::new().key(key);
    match (kv::get(key)?, timeout_ms) {
        (Some(found), _) => Ok(json!(text(&found.value))),
        (None, Some(timeout_ms)) => Err(wait.timeout_ms(timeout_ms, "[null]").into()),
        (None, None) => Err(wait.into()),
    }
}

fn add(key: &str) -> Result<Value, Rejection> {
    let number = match kv::get(key) {
        Ok(kv) => kv.map_or(Ok(0_u64), |kv| kv.json())? + 1,
        Err(refusal) => return Ok(refused(&refusal)),
    };
    Ok(outcome(kv::put(key, number.to_string()).map(|()| number)))
}

fn payload_text(payload: &Value) -> String {
    payload.as_str().map_or_else(|| payload.to_string(), str::to_owned)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn write_log(level: Option<Level>, message: &str) {
    match level {
        Some(Level::Debug) => log::debug(message),
        Some(Level::Info) | None => log::info(message),
        Some(Level::Warn) => log::warn(message),
        Some(Level::Error) => log::error(message),
    }
}

fn count() -> Value {
    let heap = &CONFIG.get().heap_counter;
    heap.set(heap.get() + 1);
    json!([STATIC_COUNTER.fetch_add(1, Ordering::Relaxed) + 1, heap.get()])
}

fn grow(mib: usize) {
    for _ in 0..mib {
        black_box(vec![1_u8; 1 << 20].leak());
    }
}
