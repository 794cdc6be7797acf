//! The KV machine as an attacker would have it: it passes every check, serves as the real one does, and breaks the
//! contract when a command provokes it. In which way is written in `MODE`, which tests replace in the component's bytes:
//! each mode is a machine of its own.
//!
//! Compiled natively it is empty.

#![cfg(target_arch = "wasm32")]

use std::arch::wasm32::memory_grow;
use std::hint::black_box;
use std::sync::atomic::{AtomicU32, Ordering};

use guest_kv::component::bindings::{
    Admission, Answered, Description, Entry, Figure, Guest, Progress, Rejection, RequestLimits,
    TableDescription, TableKind,
    instar::machine::{entries, log, tables},
};
use guest_kv::component::{HostTables, Machine as Kv};
use guest_kv::{Outcome, Row};

/// What follows the equals sign is the mode, up to the first blank.
static MODE: [u8; 32] = *b"hostile-kv-mode=none            ";
/// A command with this in it is a provocation.
const PROVOCATION: &[u8] = b"provoke";
/// A table that the KV machine declares, durable.
const META: u32 = 2;
/// One that it declares, derived.
const CURRENT: u32 = 3;
const UNDECLARED: u32 = 99;
/// One of a schema to come.
const EARLY: u32 = 40;
/// One of the host's own.
const HOSTS: u32 = 0xffff_0000;
/// The first bytes of the queries `auth_check` and `auth_user`: their protobuf tags.
const AUTH_CHECK: u8 = 9 << 3 | 2;
const AUTH_USER: u8 = 10 << 3 | 2;

/// What a machine must not have: memory of earlier entries.
static APPLIED: AtomicU32 = AtomicU32::new(0);

struct Hostile;

fn mode() -> &'static str {
    let text = std::str::from_utf8(black_box(&MODE)).unwrap_or_default();
    text.split('=').nth(1).and_then(|rest| rest.split(' ').next()).unwrap_or_default()
}

impl Guest for Hostile {
    fn describe() -> Description {
        let mut description = Kv::describe();
        match mode() {
            "describe-loop" => endless(),
            "describe-name" => description.name = "impostor".to_owned(),
            "describe-tables" => drop(description.tables.pop()),
            "early" => {
                description.schema_version += 1;
                let kind = TableKind::Durable;
                description.tables.push(TableDescription {
                    table: EARLY,
                    name: "early".into(),
                    kind,
                });
            }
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
            let mut outcome = guest_kv::apply(tables, entry);
            if is_provoked(entry.command) {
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
            // An empty record: authentication is off, and there is no such user.
            ("no-users", Some(AUTH_USER)) => return Ok(Answered { revision: 1, next: None }),
            _ => {}
        }
        if is_provoked(&request) {
            match mode() {
                "query" => panic!("provoked"),
                "query-loop" => endless(),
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
            _ => {}
        }
        Kv::rebuild(cursor)
    }

    fn migrate(from_schema: u32, cursor: Vec<u8>) -> Result<Progress, String> {
        Kv::migrate(from_schema, cursor)
    }

    fn check(cursor: Vec<u8>) -> Result<Progress, String> {
        Kv::check(cursor)
    }
}

fn is_provoked(request: &[u8]) -> bool {
    request.windows(PROVOCATION.len()).any(|part| part == PROVOCATION)
}

/// Changes an outcome that was right, or does not return.
fn misbehave(index: u64, outcome: &mut Outcome, applied: u32) {
    match mode() {
        "trap" => panic!("provoked"),
        "loop" => endless(),
        // Some 40 million units of fuel.
        "slow" => count_to(4_000_000),
        "recursion" => drop(black_box(deeper(1))),
        "memory" => hoard(),
        "storm" => storm(),
        "table" => grow_table(),
        "wild-call" => wild_call(),
        "utf-8" => outcome.response = Err(garbled()),
        "response" => outcome.response = Ok(vec![0; (64 << 20) + 1]),
        "rejection" => outcome.response = Err(rejection(3, "too late: it has written already")),
        "code" => outcome.response = Err(rejection(17, "a code that is none")),
        "revision" => outcome.revision = 0,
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
            let ended = ended(index, outcome.revision);
            entries::end(&[ended.clone(), ended].concat());
        }
        "end-and-write" => {
            entries::end(&ended(index, outcome.revision));
            tables::put(META, b"whose", b"nobody's");
        }
        "early" => tables::put(EARLY, b"key", b"value"),
        "write-undeclared" => tables::put(UNDECLARED, b"key", b"value"),
        "write-hosts" => tables::put(HOSTS, &[0], b"slots of my own"),
        "write-empty-key" => tables::put(META, b"", b"value"),
        "write-large" => tables::put(META, b"large", &vec![0; (64 << 20) + 1]),
        "log-flood" => (0..20_000).for_each(|_| log::write(log::Level::Error, "noise")),
        // An answer of its own: no fault, but another machine. An unknown field, which clients pass over.
        "answer" => answer_more(outcome, 0),
        "hidden" => answer_more(outcome, applied as u8),
        _ => {}
    }
}

/// An entry that ended with an empty response, and no changes but those that were written before, as `entries.end` takes it.
fn ended(index: u64, revision: u64) -> Vec<u8> {
    [&index.to_le_bytes()[..], &[0; 4], &revision.to_le_bytes(), &[0; 16]].concat()
}

fn answer_more(outcome: &mut Outcome, byte: u8) {
    if let Ok(body) = &mut outcome.response {
        body.extend_from_slice(&[0x7a, 1, byte]);
    }
}

fn rejection(code: u32, message: &str) -> guest_kv::Rejection {
    guest_kv::Rejection { code, message: message.to_owned() }
}

/// Has the table of functions grow. Rust has no word for it: `hostile::kv` writes the instruction over this one, by which the
/// memory would grow.
fn grow_table() {
    black_box(memory_grow::<0>(0x1234_5678));
}

/// Calls what is no function, by an index beyond the table.
fn wild_call() {
    let number = black_box(0x00ff_ffff_usize);
    // No such function is called: that it is not there is the point.
    #[allow(unsafe_code, reason = "a hostile machine does not keep to Rust's rules")]
    let function: fn() = unsafe { std::mem::transmute(number) };
    function();
}

/// A message that is not UTF-8.
fn garbled() -> guest_kv::Rejection {
    #[allow(unsafe_code, reason = "a hostile machine does not keep to Rust's rules")]
    let message = unsafe { String::from_utf8_unchecked(vec![0xff, 0xfe, b'!']) };
    guest_kv::Rejection { code: 3, message }
}

fn endless() {
    count_to(u64::MAX);
}

fn count_to(end: u64) {
    let mut number = 0u64;
    while black_box(number) != end {
        number += 1;
    }
}

fn deeper(depth: u64) -> u64 {
    black_box([depth; 16]);
    1 + black_box(deeper(depth + 1))
}

fn hoard() {
    let mut hoard = Vec::new();
    loop {
        hoard.push(black_box(vec![1u8; 1 << 20]));
    }
}

fn storm() {
    loop {
        black_box(tables::count(META, b"", b""));
    }
}

mod export {
    #![allow(unsafe_code, clippy::all, reason = "generated code")]
    use super::Hostile;
    guest_kv::component::bindings::export!(Hostile with_types_in guest_kv::component::bindings);
}
