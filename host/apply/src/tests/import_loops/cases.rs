//! The operands that make each import slowest for its fuel.

use super::guest::Operand::{Address, AnyKey, Int, List, Long};
use super::guest::{Call, Case, OUT, Operand, key};

/// The prefix of the small keys and rows.
pub const SMALL: &str = "/p/k";
/// The key and row with a large value.
pub const LARGE: &str = "/p/large";
pub const LARGE_BYTES: usize = 1 << 20;
/// A lease with many keys, the last of which is outside the module's grant.
pub const LEASE: i64 = 7;
pub const DURABLE: u32 = 1;
pub const DERIVED: u32 = 2;

/// Imports that end an entry or begin the next, so that a guest cannot repeat them. They charge
/// for their changes as `tables.write` does.
pub const ONCE_PER_ENTRY: [&str; 3] = ["entries.begin", "entries.end", "entries.next"];

/// A key that is as slow to compare as any, because a row has it.
pub fn long_key() -> String {
    format!("/p/m{}", "m".repeat(256 << 10))
}

fn text(text: &str) -> Operand {
    List(text.into())
}

fn large() -> Operand {
    List(vec![b'v'; LARGE_BYTES])
}

fn case(import: &'static str, about: &'static str, operands: &[Operand]) -> Case {
    Case { about, call: Call { import, operands: operands.to_vec() }, before: None }
}

/// The first two write the small rows and the large one.
pub fn of_module() -> Vec<Case> {
    let (any, end) = (|| AnyKey(SMALL), || text("/p/l"));
    let range =
        |about, start, end, limit| case("kv.range", about, &[start, end, Int(limit), Int(0)]);
    let after =
        |import, case| Case { before: Some(Call { import, operands: vec![any()] }), ..case };
    let scan = |about, start, limit| case("store.scan", about, &[start, end(), Int(limit)]);
    let mut cases = vec![
        case("store.put", "small rows", &[any(), text("v")]),
        case("store.put", "a large row", &[text(LARGE), large()]),
        case("store.get", "small rows", &[any()]),
        case("store.get", "missing rows", &[AnyKey("/p/j")]),
        case("store.get", "a large row", &[text(LARGE)]),
        case("store.get", "a long key", &[text(&long_key())]),
        scan("one row", any(), 1),
        scan("1,000 rows", any(), 1_000),
        after("store.delete", scan("after deletions", text(SMALL), 1)),
        case("store.scan", "a large row", &[text(LARGE), text(""), Int(1)]),
        case("store.delete", "small rows", &[any()]),
        case("kv.get", "small keys", &[any()]),
        case("kv.get", "missing keys", &[AnyKey("/p/j")]),
        case("kv.get", "a large value", &[text(LARGE)]),
        case("kv.get", "a long key", &[text(&long_key())]),
        case("kv.get", "no grant", &[text("/other")]),
        range("one key", any(), end(), 1),
        range("no key", text("/p/a"), text("/p/b"), 1),
        range("1,000 keys", any(), end(), 1_000),
        range("a large value", text(LARGE), text("/p/m"), 1),
        range("a long key", text("/p/m"), text("/p/n"), 1),
        after("kv.delete", range("after deletions", text(SMALL), end(), 1)),
        case("kv.put", "small keys", &[any(), text("v"), Long(0)]),
        case("kv.put", "a large value", &[text(LARGE), large(), Long(0)]),
        case("kv.delete", "small keys", &[any()]),
        case("log.write", "an empty line", &[Int(1), text("")]),
        case("log.write", "mixed UTF-8", &[Int(1), text(&"aé€𝄞".repeat(100))]),
    ];
    cases.extend(of_version_2());
    cases.extend(of_wasi());
    cases
}

fn of_version_2() -> Vec<Case> {
    let (any, end) = (|| AnyKey(SMALL), || text("/p/l"));
    let payload = List(vec![b'v'; 4 << 10]);
    vec![
        case("kv.range", "1,000 keys only", &[any(), end(), Int(1_000), Int(1)]),
        case("kv.delete-range", "one key", &[any(), end(), Int(1)]),
        case("kv.delete-range", "too many keys", &[text(SMALL), end(), Int(u32::MAX)]),
        case("store.delete-range", "one row", &[any(), end(), Int(1)]),
        case("store.delete-range", "too many rows", &[text(SMALL), end(), Int(u32::MAX)]),
        case("lease.grant", "", &[Int(60)]),
        case("lease.revoke", "a missing lease", &[Long(1)]),
        case("lease.revoke", "many keys", &[Long(LEASE as u64)]),
        case("timer.set", "a large payload", &[any(), Long(10), Long(10), payload]),
        case("timer.cancel", "", &[any()]),
        case("context.caller", "a user", &[]),
        case("context.wall-time-ms", "", &[]),
        case("context.random", "one byte", &[Int(1)]),
        case("context.random", "64 KiB", &[Int(64 << 10)]),
        case("context.fuel-left", "", &[]),
        case("log.write", "invalid UTF-8", &[Int(1), List(vec![0xff; 1 << 10])]),
    ]
}

/// All but `proc_exit`, which does not return. `fd_close` stands for those that only fail.
fn of_wasi() -> Vec<Case> {
    let out = || Int(OUT);
    // The operands begin with rows of text, which serve as the data to write.
    let vector = [8_192_u32, 4_096].map(u32::to_le_bytes).concat();
    vec![
        case("wasi.args_sizes_get", "", &[out(), out()]),
        case("wasi.environ_sizes_get", "", &[out(), out()]),
        case("wasi.args_get", "", &[out(), out()]),
        case("wasi.environ_get", "", &[out(), out()]),
        case("wasi.sched_yield", "", &[]),
        case("wasi.clock_res_get", "", &[Int(0), out()]),
        case("wasi.clock_time_get", "", &[Int(0), Long(0), out()]),
        case("wasi.random_get", "", &[out(), Int(1 << 10)]),
        case("wasi.fd_write", "4 KiB", &[Int(1), Address(vector), Int(1), out()]),
        case("wasi.fd_write", "empty parts", &[Int(1), Address(vec![0; 800]), Int(100), out()]),
        case("wasi.poll_oneoff", "", &[Address(vec![0; 4_800]), out(), Int(100), out()]),
        case("wasi.fd_close", "", &[Int(3)]),
    ]
}

pub fn of_machine() -> Vec<Case> {
    let any = || AnyKey(SMALL);
    let mut cases = vec![
        case("answer.append", "one byte", &[text("v")]),
        case("answer.append", "1 MiB", &[large()]),
        case("answer.length", "", &[]),
        case("entries.has-compact-outcomes", "", &[]),
        case("log.write", "mixed UTF-8", &[Int(0), text(&"aé€𝄞".repeat(100))]),
    ];
    let rows = |about, keys: Operand, length: usize| {
        case("answer.append-rows", about, &[Int(DURABLE), keys, Int(length as u32), Int(1)])
    };
    let scattered: String = (0..1_000).map(|round| key(SMALL, round)).collect();
    cases.extend([
        rows("one row", any(), SMALL.len() + 4),
        rows("1,000 rows", text(&scattered), SMALL.len() + 4),
        rows("a large row", text(LARGE), LARGE.len()),
    ]);
    for table in [DURABLE, DERIVED] {
        let on =
            |import, about, rest: &[Operand]| case(import, about, &[&[Int(table)], rest].concat());
        let deletion = |round| {
            let header = [table, SMALL.len() as u32 + 4, u32::MAX].map(u32::to_le_bytes).concat();
            [header, key(SMALL, round).into()].concat()
        };
        cases.extend([
            on("tables.get", "small rows", &[any()]),
            on("tables.get", "missing rows", &[AnyKey("/p/j")]),
            on("tables.get", "a large row", &[text(LARGE)]),
            on("tables.get", "a long key", &[text(&long_key())]),
            on("tables.scan", "one row", &[any(), text(""), Int(1), Int(0)]),
            on("tables.scan", "one row, in reverse", &[text(""), any(), Int(1), Int(1)]),
            on("tables.scan", "a full page", &[text(""), text(""), Int(0), Int(0)]),
            on("tables.count", "no row", &[any(), text("/p/k")]),
            on("tables.count", "a few rows", &[text("/p/k@@@"), text("/p/k@@A")]),
            on("tables.count-at", "a few rows", &[text("/p/k@@@"), text("/p/k@@A"), Long(1)]),
            on("tables.checksum", "one row", &[any(), text(""), Int(1), Int(1 << 20)]),
            on("tables.put", "small rows", &[any(), text("v")]),
            on("tables.put", "a large row", &[text(LARGE), large()]),
            on("tables.delete", "small rows", &[any()]),
            on("tables.delete-range", "no row", &[text("/p/a"), text("/p/b")]),
            on("tables.delete-range", "deleted rows", &[text("/p/k@@@"), text("/p/k@@A")]),
            case(
                "tables.write",
                "1,000 deletions",
                &[List((0..1_000).flat_map(deletion).collect())],
            ),
        ]);
    }
    cases
}
