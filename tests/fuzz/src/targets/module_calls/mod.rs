//! The addresses, lengths and values that a module passes to its imports and returns from its
//! exports. The input's first byte selects the export, and the rest is a script for [`guest`].
//!
//! A module may fail, but never the member. It stays within its grants, and its next call sees
//! nothing of this one.

mod guest;
mod state;

use std::sync::LazyLock;

use bytes::Bytes;
use instar_runtime::parsers::{BareEngines, BareModule};
use instar_runtime::{CallError, Hook, Operation, TouchedKey, Written};

use self::guest::{CALL_WORDS, CALLS, IMPORTS, MEMORY_BYTES};
use super::Target;
use crate::input::take;

pub const TARGET: Target = Target { name: "module-calls", max_bytes: 512, seeds, check };

const FUEL: u64 = 20_000_000;

static MODULE: LazyLock<BareModule> = LazyLock::new(|| {
    let engines = BareEngines::new().expect("engines");
    let instrumented = engines.prepare(&guest::module()).expect("the module is valid");
    engines.start(&instrumented, MEMORY_BYTES).expect("it starts")
});

fn bytes_of(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

/// Calls each import twice. Most begin with a key and an end key, and those are at address 8.
fn seeds() -> Vec<Vec<u8>> {
    let seed = |((interface, _, parameters, _), number): (&(&str, _, &[u8], _), u32)| {
        let mut call: [u32; CALL_WORDS] = match *interface {
            "kv" | "store" | "timer" => [number, 8, 1, 9, 1, 5, 0, 0],
            "wasi" if parameters.len() == 2 => [number, 1_024, 0, 0, 0, 0, 0, 0],
            _ => [number, 1, 48, 1, 0, 0, 0, 0],
        };
        // The last parameter is usually the address for the result.
        call[parameters.len().max(1)] = 1_024;
        let mut script = [bytes_of(&[16, 4_096]), b"bc".to_vec()].concat();
        script.resize(CALLS, 0);
        [vec![0], script, bytes_of(&call).repeat(2)].concat()
    };
    IMPORTS.iter().zip(1..).map(seed).collect()
}

fn check(mut script: &[u8]) -> bool {
    let [export] = take(&mut script);
    let key = Bytes::copy_from_slice(script);
    let hook = match export % 5 {
        0 => Hook::Call { procedure: "", argument: script },
        1 => Hook::Query { procedure: "", argument: script, cursor: b"cursor" },
        2 => Hook::Timer { name: script, payload: b"payload" },
        3 => Hook::Admit(&[Operation::Delete { key, range_end: None }]),
        _ => Hook::React(&[TouchedKey { key, current: None, previous: None }]),
    };
    let result = MODULE.run(hook, state::access(), FUEL);
    check_memory_is_reset();
    let written = match result {
        Ok(finished) => finished.written,
        Err(CallError::Fault(_)) => return false,
        Err(CallError::Local(failure)) => panic!("a module made its member fail: {failure}"),
    };
    assert!(written.keys.keys().all(|key| key.starts_with(state::GRANTED)), "{written:?}");
    if let Hook::Query { .. } | Hook::Admit(_) = hook {
        assert_eq!(written, Written::default());
    }
    true
}

/// Runs a script that returns the whole memory, which must hold only that script.
fn check_memory_is_reset() {
    let mut script = bytes_of(&[8, 0, 0, 0, MEMORY_BYTES as u32]);
    let hook = Hook::Call { procedure: "", argument: &script };
    let finished = MODULE.run(hook, state::access(), FUEL).expect("a valid script");
    script.extend_from_slice(&[0; MEMORY_BYTES][script.len()..]);
    assert!(finished.reply.expect("a result").body == script, "a call left data in the memory");
}
