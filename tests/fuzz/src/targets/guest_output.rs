//! The packed outcomes, changes and count requests that a state machine passes to the host.
//!
//! What is decoded must encode to the same bytes. An outcome must be accepted exactly if it keeps
//! the rules of `wit/3/machine.wit`, and those of `wit/README.md` for events by prefix.

use std::path::Path;
use std::sync::LazyLock;

use instar_config::Environment;
use instar_runtime::parsers::{Change, CountAt, Decoder, EndedEntry, UncheckedOutcome, accept};
use instar_runtime::{Description, Rejection};
use instar_storage::{Overlay, State, TableKind, TableSpec, in_memory};

use super::Target;

pub const TARGET: Target = Target { name: "guest-output", max_bytes: 512, seeds, check };

const DURABLE: u32 = 1;
const DERIVED: u32 = 2;
/// The table number of an event by prefix.
const BY_PREFIX: u32 = u32::MAX;
const MAX_PREFIXES: usize = 16;
/// The revision before each entry.
const REVISION: u64 = 5;

static MACHINE: LazyLock<Description> = LazyLock::new(|| {
    let table = |id: u32, kind| TableSpec { id, name: id.to_string(), kind };
    let tables = vec![table(DURABLE, TableKind::Durable), table(DERIVED, TableKind::Derived)];
    Description { name: "fuzz".into(), version: "1".into(), schema_version: 1, tables }
});

thread_local! {
    static STATE: State =
        State::open(Path::new(""), &in_memory(), &MACHINE.tables).expect("an empty state");
}

fn seeds() -> Vec<Vec<u8>> {
    let put = |table| encode_change(&Change { table, key: b"k", value: Some(b"v") });
    let delete = encode_change(&Change { table: DURABLE, key: b"old", value: None });
    let outcome =
        |response, events| UncheckedOutcome { response, revision: 6, events, task_pending: true };
    let written = outcome(Ok(b"body".to_vec()), vec![(DURABLE, b"k".to_vec())]);
    let rejected = outcome(Err(Rejection { code: 3, message: "no".into() }), Vec::new());
    let prefix = |bytes: &[u8]| (BY_PREFIX, [&DURABLE.to_le_bytes(), bytes].concat());
    let by_prefix = outcome(Ok(Vec::new()), vec![prefix(b"k"), prefix(b"unwritten")]);
    let changes = [put(DURABLE), put(DERIVED), delete].concat();
    vec![
        [encode_entry(1, &changes, &written), encode_entry(2, &[], &rejected)].concat(),
        encode_entry(1, &changes, &by_prefix),
        encode_count(&CountAt { revision: 7, start: b"a", end: b"b" }),
    ]
}

fn check(input: &[u8]) -> bool {
    if let Some(count) = CountAt::parse(input, &[0], 0) {
        assert_eq!(encode_count(&count), input);
        return true;
    }
    let view = STATE.with(State::view);
    let (mut list, mut overlay) = (Decoder::new(input), Overlay::new(view));
    while !list.is_empty() {
        let rest = &input[input.len() - list.len()..];
        let Some(EndedEntry { index, mut changes, unchecked }) = list.ended() else { return false };
        let (mut encoded, mut written) = (Vec::new(), Vec::new());
        while !changes.is_empty() {
            let Some(change) = changes.change() else { return false };
            encoded.extend(encode_change(&change));
            let Change { table, key, value } = change;
            if MACHINE.kind(table).is_err() {
                return false;
            }
            match value {
                Some(value) => overlay.put(table, key, value).expect("a put"),
                None => overlay.delete(table, key).expect("a delete"),
            }
            written.push((table, key));
        }
        assert_eq!(encode_entry(index, &encoded, &unchecked), rest[..rest.len() - list.len()]);
        let is_valid = is_valid(&unchecked, &written);
        let kind = |table| MACHINE.kind(table);
        let accepted = accept(unchecked, &mut overlay, REVISION, Environment::NEWEST, kind);
        assert_eq!(accepted.is_ok(), is_valid, "{accepted:?}");
        if !is_valid {
            return false;
        }
    }
    true
}

/// Inputs are too short to exceed a limit on size.
fn is_valid(outcome: &UncheckedOutcome, written: &[(u32, &[u8])]) -> bool {
    let events = outcome.events.iter().map(|(table, key)| (*table, &key[..]));
    let (prefixes, rows): (Vec<_>, Vec<_>) = events.partition(|(table, _)| *table == BY_PREFIX);
    let is_rejection_valid = |it: &Rejection| {
        (1..=16).contains(&it.code) && written.is_empty() && outcome.events.is_empty()
    };
    outcome.revision >= REVISION
        && rows.iter().all(|row| row.0 == DURABLE && written.contains(row))
        && are_prefixes_valid(prefixes.into_iter().map(|(_, key)| key).collect())
        && outcome.response.as_ref().err().is_none_or(is_rejection_valid)
}

/// Each key is a table number and a prefix. The entry need not have written a row under it.
fn are_prefixes_valid(mut keys: Vec<&[u8]>) -> bool {
    keys.sort_unstable();
    keys.len() <= MAX_PREFIXES
        && keys.iter().all(|key| key.starts_with(&DURABLE.to_le_bytes()))
        && keys.array_windows().all(|[earlier, later]| !later.starts_with(earlier))
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

fn encode_change(&Change { table, key, value }: &Change<'_>) -> Vec<u8> {
    let head = [table, key.len() as u32, value.map_or(u32::MAX, |value| value.len() as u32)];
    [head.map(u32::to_le_bytes).as_flattened(), key, value.unwrap_or_default()].concat()
}

fn encode_entry(index: u64, changes: &[u8], outcome: &UncheckedOutcome) -> Vec<u8> {
    let (code, body) = match &outcome.response {
        Ok(body) => (0, &body[..]),
        Err(rejection) => (rejection.code, rejection.message.as_bytes()),
    };
    let mut entry = index.to_le_bytes().to_vec();
    entry.extend(with_length(changes));
    entry.extend(outcome.revision.to_le_bytes());
    entry.extend(u32::from(outcome.task_pending).to_le_bytes());
    entry.extend(code.to_le_bytes());
    entry.extend(with_length(body));
    entry.extend((outcome.events.len() as u32).to_le_bytes());
    for (table, key) in &outcome.events {
        entry.extend(table.to_le_bytes());
        entry.extend(with_length(key));
    }
    entry
}

fn encode_count(CountAt { revision, start, end }: &CountAt<'_>) -> Vec<u8> {
    [&b"instar:count-at"[..], &revision.to_le_bytes(), &with_length(start), end].concat()
}
