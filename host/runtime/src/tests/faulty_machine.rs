//! A state machine that violates its interface: the process survives, and the entry is rejected and
//! leaves no writes, regardless of batching.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::requests::put_of;
use super::{Replica, hostile, runtime};

/// Commands that violate the interface or a limit, with their rejection texts.
const VIOLATIONS: [(&[u8], &str); 20] = [
    (b"l", "it did not end within its limit on computing"),
    (b"n", "it did not end within its limit on computing"),
    (b"M", "it asked for more memory than it may have"),
    (b"s", "it called itself too deeply"),
    (b"t", "it panicked"),
    (b"e", "it named an event for a row that it did not write"),
    (b"D", "it named an event for a row that it did not write"),
    (b"U", "it named table 99, which it does not declare"),
    (b"w", "it rejected an entry and wrote all the same"),
    (b"W", "it rejected an entry and wrote all the same"),
    (b"b", "it set the revision back"),
    (b"u", "it named table 98, which it does not declare"),
    (b"k", "it named a row with an empty key"),
    (b"K", "it named a row with an empty key"),
    (b"h", "its response is longer than 67108864 bytes"),
    (b"g", "its rejection's message is longer than 4096 bytes"),
    (b"q", "it built an answer in a call that is no query"),
    (b"o", "it panicked"),
    (b"?", "it panicked"),
    (b"z", "it returned before it had applied an entry"),
];

/// Regression test: the batch had too few outcomes, which stopped a member that runs modules.
#[test]
fn entry_that_is_begun_and_never_ended_is_applied_alone() {
    let outcomes = Replica::new(hostile()).apply(&[&b"B"[..], b"pone", b"ptwo"]);
    let revisions: Vec<_> = outcomes.iter().map(|outcome| outcome.revision).collect();
    assert_eq!(revisions, [0, 1, 2]);
}

#[test]
fn violation_is_rejected_and_leaves_no_writes() {
    for (violation, reason) in VIOLATIONS {
        let mut alone = Replica::new(hostile());
        alone.apply(&[b"pone"]);
        let before = alone.rows();
        let outcome = alone.apply(&[violation]).remove(0);
        let command = String::from_utf8_lossy(violation);
        let rejection = outcome.response.as_ref().expect_err("a rejection");
        assert_eq!(rejection.code, 13, "{command}");
        assert!(rejection.message.ends_with(reason), "{command}: {}", rejection.message);
        assert_eq!((outcome.revision, outcome.events.len()), (1, 0), "{command}");
        assert!(!outcome.task_pending, "{command}");
        assert_eq!(alone.rows(), before, "{command}");

        // The result is the same in the middle of a batch.
        let mut together = Replica::new(hostile());
        let outcomes = together.apply(&[b"pone", violation, b"ptwo"]);
        assert_eq!(outcomes[1], outcome, "{command}");
        assert_eq!(outcomes[2], alone.apply(&[b"ptwo"])[0], "{command}");
        assert_eq!(together.rows(), alone.rows(), "{command}");
    }
}

/// Indirectly called functions live in a table, which may not grow beyond its declared size.
#[test]
fn growing_the_function_table_faults() {
    let machine = runtime().load(&::hostile::kv("table")).expect("a machine");
    let outcome = Replica::new(&machine).apply(&[b"provoke"]).remove(0);
    let message = outcome.response.expect_err("a rejection").message;
    assert!(message.ends_with("it asked for a larger function table than allowed"), "{message}");
}

#[test]
fn rejection_with_invalid_code_faults() {
    let mut replica = Replica::new(hostile());
    for code in [0, 17, 255] {
        let outcome = replica.apply(&[[b'c', code]]).remove(0);
        let rejection = outcome.response.expect_err("a rejection");
        assert!(rejection.message.ends_with(&format!("it rejected with {code}, no gRPC code")));
    }
    let outcome = replica.apply(&[b"r"]).remove(0);
    let rejection = outcome.response.expect_err("a rejection");
    assert_eq!((rejection.code, &*rejection.message), (5, "no"));
}

/// Builds a command that writes a packed list of changes.
fn changes(changes: &[(u32, &str, Option<&str>)]) -> Vec<u8> {
    let mut command = vec![b'a'];
    for (table, key, value) in changes {
        let value_length = value.map_or(u32::MAX, |value| value.len() as u32);
        for number in [*table, key.len() as u32, value_length] {
            command.extend_from_slice(&number.to_le_bytes());
        }
        command.extend_from_slice([key, value.unwrap_or_default()].concat().as_bytes());
    }
    command
}

#[test]
fn packed_changes_apply_in_order_and_atomically() {
    let mut replica = Replica::new(hostile());
    let list = [(1, "a", Some("1")), (1, "b", Some("")), (1, "a", None), (1, "a", Some("2"))];
    let whole = changes(&list);
    let row = |key: &str, value: &str| (1, key.as_bytes().to_vec(), value.as_bytes().to_vec());
    assert!(replica.apply(&[&whole])[0].response.is_ok());
    assert_eq!(replica.rows_of(1), [row("a", "2"), row("b", "")]);

    let before = replica.rows();
    let is_boundary = |length: usize| [1, 15, 28, 41].contains(&length);
    for length in (1..whole.len()).filter(|length| !is_boundary(*length)) {
        let rejection = replica.apply(&[&whole[..length]]).remove(0).response.expect_err("none");
        assert!(rejection.message.ends_with("a list of changes that is none"), "{rejection:?}");
    }
    for (violation, reason) in [
        ((98, "k", Some("")), "it named table 98, which it does not declare"),
        ((1, "", None), "it named a row with an empty key"),
    ] {
        let command = changes(&[(1, "c", Some("")), violation]);
        let rejection = replica.apply(&[command]).remove(0).response.expect_err("a violation");
        assert!(rejection.message.ends_with(reason), "{rejection:?}");
    }
    assert_eq!(replica.rows(), before);
}

#[test]
fn entry_budget_is_independent_of_earlier_entries() {
    let mut replica = Replica::new(hostile());
    // Each leaks 5 MB, so a shared instance is full after two.
    let hoard = vec![b"m\x05"; 9];
    // More fuel than the shared budget, less than the solo budget: at least 10 units per iteration.
    let long: &[u8] = b"f\x00\x00\x30";
    let (hoarded, computed) = (replica.apply(&hoard), replica.apply(&[long; 2]));
    for outcome in hoarded.iter().chain(&computed) {
        assert!(outcome.response.is_ok(), "{outcome:?}");
    }
}

#[test]
fn batching_does_not_affect_outcomes() {
    let seed = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut commands = Vec::new();
    let cheap: Vec<_> = VIOLATIONS.iter().filter(|(it, _)| !b"lnMh".contains(&it[0])).collect();
    for _ in 0..300 {
        let key = random.random_range(b'a'..=b'h');
        commands.push(match random.random_range(0..20) {
            0..8 => vec![b'p', key],
            8..12 => vec![b'd', key],
            12 => vec![b'r'],
            13 => vec![],
            14 => vec![b'm', random.random_range(1..8)],
            15 => vec![b'f', 0, 0, random.random_range(1..20)],
            _ => cheap.choose(&mut random).expect("some").0.to_vec(),
        });
    }
    let divided = |random: &mut StdRng, max_batch: usize| {
        let (mut replica, mut outcomes) = (Replica::new(hostile()), Vec::new());
        let mut rest = &commands[..];
        while !rest.is_empty() {
            let (batch, after) = rest.split_at(random.random_range(1..=max_batch.min(rest.len())));
            outcomes.extend(replica.apply(batch));
            rest = after;
        }
        (outcomes, replica.rows())
    };
    let one_by_one = divided(&mut random, 1);
    for max_batch in [3, 17, 300] {
        assert!(
            divided(&mut random, max_batch) == one_by_one,
            "batches of up to {max_batch} differ"
        );
    }
}

/// When several entries begin together, the host learns which one failed only when the guest ends
/// them.
#[test]
fn violation_in_a_group_fails_only_its_own_entry() {
    for mode in ["trap", "rejection", "event-foreign", "begin-early", "end-twice", "end-and-write"]
    {
        let machine = runtime().load(&::hostile::kv(mode)).expect("a machine");
        let put = |number: usize| match number {
            5 | 40 | 41 | 59 => put_of("provoke", 10),
            // Larger than the limit on entries that begin at once.
            20 => put_of("large", 10_000),
            number => put_of(&format!("key/{}", number % 7), 100),
        };
        let puts: Vec<_> = (0..60).map(put).collect();
        let (mut alone, mut together) = (Replica::new(&machine), Replica::new(&machine));
        let outcomes: Vec<_> = puts.iter().flat_map(|put| alone.apply(&[put])).collect();
        assert_eq!(together.apply(&puts), outcomes, "{mode}");
        assert_eq!(together.rows(), alone.rows(), "{mode}");
        let failed = outcomes.iter().filter(|outcome| outcome.fault.is_some()).count();
        assert_eq!(failed, if mode.starts_with("end-") { 0 } else { 4 }, "{mode}");
    }
}
