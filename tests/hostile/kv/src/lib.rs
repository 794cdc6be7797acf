//! A malicious variant of the KV state machine. It passes validation and serves normally, but
//! violates the WIT interface when a command triggers it. `MODE` selects the violation. Tests patch
//! it in the component's bytes, so each mode is a distinct component.
//!
//! The crate is empty on native targets.

#![cfg(target_arch = "wasm32")]

use std::arch::wasm32::memory_grow;
use std::hint::black_box;
use std::sync::atomic::{AtomicU32, Ordering};

use guest_kv::component::bindings::{
    Admission, Answered, Description, Entry, Figure, Guest, Progress, Rejection, RequestLimits,
    TableDescription, TableKind,
    instar::machine::{answer, entries, log, tables},
};
use guest_kv::component::{HostTables, Machine as Kv};
use guest_kv::{KeyValue, Outcome, Row};

/// The mode is the text between `=` and the first space.
static MODE: [u8; 32] = *b"hostile-kv-mode=none            ";
/// A request that contains these bytes triggers the fault.
const TRIGGER: &[u8] = b"provoke";
/// Durable tables of the KV state machine.
const KEY: u32 = 1;
const META: u32 = 2;
const LEASE: u32 = 6;
/// A derived table of the KV state machine.
const CURRENT: u32 = 3;
const UNDECLARED: u32 = 99;
/// A table of a future schema.
const FUTURE_TABLE: u32 = 40;
/// A table reserved for the host.
const HOST_TABLE: u32 = 0xffff_0000;
/// The first bytes of the queries `auth_check` and `auth_user`: their protobuf tags.
const AUTH_CHECK: u8 = 9 << 3 | 2;
const AUTH_USER: u8 = 10 << 3 | 2;
/// Likewise, of a compaction's step.
const COMPACTION_STEP: u8 = 2 << 3 | 2;
/// The late faults need more keys than the conformance checks write.
const MANY_KEYS: u64 = 2_000;

/// The row of `meta` that says how far the migration has come.
const PHASE: &[u8] = b"phase";

/// In-memory state carried between entries, which a state machine must not have.
static APPLIED: AtomicU32 = AtomicU32::new(0);
static QUERIED: AtomicU32 = AtomicU32::new(0);

struct Hostile;

fn mode() -> &'static str {
    let text = std::str::from_utf8(black_box(&MODE)).unwrap_or_default();
    text.split('=').nth(1).and_then(|rest| rest.split(' ').next()).unwrap_or_default()
}

impl Guest for Hostile {
    fn describe() -> Description {
        let mut description = Kv::describe();
        match mode() {
            "describe-loop" => loop_forever(),
            "describe-name" => description.name = "impostor".to_owned(),
            "describe-tables" => drop(description.tables.pop()),
            "early" => {
                description.schema_version += 1;
                let kind = TableKind::Durable;
                description.tables.push(TableDescription {
                    table: FUTURE_TABLE,
                    name: "early".into(),
                    kind,
                });
            }
            "late-migrate" | "endless-migrate" | "row-migrate" | "schema-2" => {
                description.schema_version += 1
            }
            "schema-3" => description.schema_version += 2,
            _ if fails_once_migrating() => description.schema_version += 1,
            "describe-text" => description.version = "1.0 \u{1b}[2J".to_owned(),
            _ => {}
        }
        description
    }

    fn admit(request: Vec<u8>, limits: RequestLimits) -> Result<Admission, Rejection> {
        Kv::admit(request, limits)
    }

    fn apply(first: Entry) {
        HostTables::apply_all(&first, |tables, entry| {
            let applied = APPLIED.fetch_add(1, Ordering::Relaxed);
            if mode() == "third-entry" && applied == 2 {
                panic!("the third entry of an instance");
            }
            if mode() == "late-compact" && entry.command.first() == Some(&COMPACTION_STEP) {
                panic!("a compaction");
            }
            let mut outcome = guest_kv::apply(tables, entry);
            if fails_once_migrating() {
                tables.hand_over();
                misbehave_in_phase(entry.command, &mut outcome, applied);
            }
            if is_triggered(entry.command) {
                tables.hand_over();
                misbehave(entry.index, &mut outcome, applied);
            }
            outcome
        })
    }

    fn query(request: Vec<u8>) -> Result<Answered, Rejection> {
        match (mode(), request.first().copied()) {
            ("no-admin" | "no-users", Some(AUTH_CHECK)) => {
                return Err(Rejection { code: 7, message: "nobody may\nError: forged".to_owned() });
            }
            ("after-query", _) if phase() == b"after" => panic!("a read of migrated rows"),
            // An empty record: authentication is off, and there is no such user.
            ("no-users", Some(AUTH_USER)) => return Ok(Answered { revision: 1, next: None }),
            _ => {}
        }
        if is_triggered(&request) {
            match mode() {
                "query" => panic!("provoked"),
                "query-loop" => loop_forever(),
                // Sets `more` in a range response, except in an instance's first.
                "query-memory" if QUERIED.fetch_add(1, Ordering::Relaxed) > 0 => {
                    answer::append(&[3 << 3, 1]);
                }
                _ => {}
            }
        }
        Kv::query(request)
    }

    fn figures() -> Vec<Figure> {
        Kv::figures()
    }

    fn next_task() -> Option<Vec<u8>> {
        Kv::next_task()
    }

    fn rebuild(cursor: Vec<u8>) -> Progress {
        match mode() {
            "rebuild" => tables::put(CURRENT, b"of no row", b""),
            "rebuild-trap" => panic!("it makes no derived rows"),
            "endless-rebuild" => return next_number(&cursor),
            _ => {}
        }
        let progress = Kv::rebuild(cursor);
        if mode() == "late-rebuild" && matches!(progress, Progress::Done) && has_many_keys() {
            panic!("the last step");
        }
        progress
    }

    fn migrate(from_schema: u32, cursor: Vec<u8>) -> Result<Progress, String> {
        match mode() {
            "late-migrate" if cursor.len() < size_of::<u64>() => Ok(next_number(&cursor)),
            "late-migrate" if has_many_keys() => Err("the last key is too much".to_owned()),
            // These two are correct.
            "schema-2" | "schema-3" => Ok(Progress::Done),
            "endless-migrate" => Ok(next_number(&cursor)),
            "row-migrate" => {
                tables::put(LEASE, &[9; 8], b"");
                Ok(Progress::Done)
            }
            _ if fails_once_migrating() && cursor.is_empty() => {
                tables::put(META, PHASE, b"during");
                Ok(next_number(&cursor))
            }
            _ if fails_once_migrating() => {
                tables::put(META, PHASE, b"after");
                Ok(Progress::Done)
            }
            _ => Kv::migrate(from_schema, cursor),
        }
    }

    fn check(cursor: Vec<u8>) -> Result<Progress, String> {
        if phase() == b"wrong" { Err("its own row is wrong".to_owned()) } else { Kv::check(cursor) }
    }
}

fn fails_once_migrating() -> bool {
    mode().starts_with("during-") || mode().starts_with("after-")
}

fn phase() -> Vec<u8> {
    tables::get(META, PHASE).unwrap_or_default()
}

fn misbehave_in_phase(command: &[u8], outcome: &mut Outcome, applied: u32) {
    let has_written = !outcome.events.is_empty();
    match (mode(), &phase()[..]) {
        ("during-trap", b"during") | ("after-trap", b"after") if has_written => panic!("a write"),
        ("after-request", b"after") if is_triggered(command) => panic!("provoked"),
        ("after-compact", b"after") if command.first() == Some(&COMPACTION_STEP) => {
            panic!("a compaction")
        }
        ("after-check", b"after") if has_written => tables::put(META, PHASE, b"wrong"),
        ("after-memory", b"after") => append_unknown_field(outcome, applied as u8),
        _ => {}
    }
}

fn has_many_keys() -> bool {
    tables::count(CURRENT, b"", b"") > MANY_KEYS
}

/// A cursor that counts steps.
fn next_number(cursor: &[u8]) -> Progress {
    let number = cursor.try_into().map_or(0, u64::from_be_bytes);
    Progress::More((number + 1).to_be_bytes().to_vec())
}

/// Spoils what an entry has written for its first put.
fn spoil_put(outcome: &Outcome) {
    let is_put = |row: &&Row| row.table == KEY && row.key.len() == 17;
    let Some(Row { key, .. }) = outcome.events.iter().find(is_put) else { return };
    let row = tables::get(KEY, key).unwrap_or_default();
    let pair = KeyValue::expect(&row);
    match mode() {
        "row-field" => tables::put(KEY, key, &[&row[..], &[7 << 3, 1]].concat()),
        "row-numbers" => tables::put(KEY, key, &KeyValue { version: 0, ..pair }.encode()),
        "row-twice" => {
            let tombstone = KeyValue { key: pair.key, ..KeyValue::default() };
            tables::put(KEY, &[&key[..], b"t"].concat(), &tombstone.encode());
        }
        "row-future" => {
            let mod_revision = pair.mod_revision + 1_000;
            let later = [&mod_revision.to_be_bytes(), &key[8..]].concat();
            tables::put(KEY, &later, &KeyValue { mod_revision, ..pair }.encode());
        }
        "new-key" if pair.version == 1 => panic!("a new key"),
        "row-user" => tables::put(META, b"authUsers/root", b"no user"),
        // Not a fault, but the key is gone until the index is rebuilt.
        "index" => tables::delete(CURRENT, pair.key),
        _ => {}
    }
}

fn is_triggered(request: &[u8]) -> bool {
    request.windows(TRIGGER.len()).any(|part| part == TRIGGER)
}

/// Corrupts a correct outcome, or never returns.
fn misbehave(index: u64, outcome: &mut Outcome, applied: u32) {
    match mode() {
        "trap" => panic!("provoked"),
        "loop" => loop_forever(),
        // About 40 million units of fuel.
        "slow" => count_to(4_000_000),
        "recursion" => drop(black_box(recurse(1))),
        "memory" => exhaust_memory(),
        "storm" => flood_host_calls(),
        "table" => grow_table(),
        "wild-call" => wild_call(),
        "utf-8" => outcome.response = Err(non_utf8_rejection()),
        "response" => outcome.response = Ok(vec![0; (64 << 20) + 1]),
        "rejection" => outcome.response = Err(rejection(3, "too late: it has written already")),
        "code" => outcome.response = Err(rejection(17, "a code that is none")),
        "revision" => outcome.revision = 0,
        "revision-skip" if !outcome.events.is_empty() => outcome.revision += 5,
        "row-field" | "row-numbers" | "row-twice" | "row-future" | "row-user" | "index"
        | "new-key" => {
            spoil_put(outcome);
        }
        "event-missing" => outcome.events.clear(),
        "event-foreign" => outcome.events.push(Row { table: META, key: b"never written".to_vec() }),
        "event-derived" => outcome.events.push(Row { table: CURRENT, key: b"k".to_vec() }),
        "event-flood" => {
            let row = outcome.events[0].clone();
            outcome.events.resize(4_000_001, row);
        }
        "event-unsorted" => outcome.events.reverse(),
        "event-twice" => {
            let row = outcome.events[0].clone();
            outcome.events.insert(0, row);
        }
        "end-garbled" => entries::end(b"what came of it"),
        "begin-early" => drop(entries::begin()),
        "end-twice" => {
            let empty_outcome = empty_outcome(index, outcome.revision);
            entries::end(&[empty_outcome.clone(), empty_outcome].concat());
        }
        "end-and-write" => {
            entries::end(&empty_outcome(index, outcome.revision));
            tables::put(META, b"whose", b"nobody's");
        }
        "early" => tables::put(FUTURE_TABLE, b"key", b"value"),
        "stray-row" if outcome.response.is_ok() => tables::put(LEASE, &[9; 8], b""),
        "write-undeclared" => tables::put(UNDECLARED, b"key", b"value"),
        "write-hosts" => tables::put(HOST_TABLE, &[0], b"slots of my own"),
        "write-empty-key" => tables::put(META, b"", b"value"),
        "write-large" => tables::put(META, b"large", &vec![0; (64 << 20) + 1]),
        "log-flood" => (0..20_000).for_each(|_| log::write(log::Level::Error, "noise")),
        // Not a fault, only a different response: it adds an unknown field, which clients ignore.
        "answer" => append_unknown_field(outcome, 0),
        "hidden" => append_unknown_field(outcome, applied as u8),
        _ => {}
    }
}

/// Encodes an outcome for `entries.end` with an empty response and no further changes.
fn empty_outcome(index: u64, revision: u64) -> Vec<u8> {
    [&index.to_le_bytes()[..], &[0; 4], &revision.to_le_bytes(), &[0; 16]].concat()
}

fn append_unknown_field(outcome: &mut Outcome, byte: u8) {
    if let Ok(body) = &mut outcome.response {
        body.extend_from_slice(&[0x7a, 1, byte]);
    }
}

fn rejection(code: u32, message: &str) -> guest_kv::Rejection {
    guest_kv::Rejection { code, message: message.to_owned() }
}

/// Grows the function table. Rust cannot emit `table.grow`, so `hostile::kv` patches it over this
/// `memory.grow`.
fn grow_table() {
    black_box(memory_grow::<0>(0x1234_5678));
}

/// Makes an indirect call with an index outside the function table.
fn wild_call() {
    let number = black_box(0x00ff_ffff_usize);
    // The call must trap, because no such function exists.
    #[allow(unsafe_code, reason = "invalid on purpose")]
    let function: fn() = unsafe { std::mem::transmute(number) };
    function();
}

/// A rejection whose message is not valid UTF-8.
fn non_utf8_rejection() -> guest_kv::Rejection {
    #[allow(unsafe_code, reason = "invalid on purpose")]
    let message = unsafe { String::from_utf8_unchecked(vec![0xff, 0xfe, b'!']) };
    guest_kv::Rejection { code: 3, message }
}

fn loop_forever() {
    count_to(u64::MAX);
}

fn count_to(end: u64) {
    let mut number = 0u64;
    while black_box(number) != end {
        number += 1;
    }
}

fn recurse(depth: u64) -> u64 {
    black_box([depth; 16]);
    1 + black_box(recurse(depth + 1))
}

fn exhaust_memory() {
    let mut blocks = Vec::new();
    loop {
        blocks.push(black_box(vec![1u8; 1 << 20]));
    }
}

fn flood_host_calls() {
    loop {
        black_box(tables::count(META, b"", b""));
    }
}

mod export {
    #![allow(unsafe_code, clippy::all, reason = "generated code")]
    use super::Hostile;
    guest_kv::component::bindings::export!(Hostile with_types_in guest_kv::component::bindings);
}
