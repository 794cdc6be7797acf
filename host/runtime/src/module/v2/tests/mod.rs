//! Tests of the instrumentation, the reset and WASI, with modules in the text format.

mod bounds;
mod operators;
mod plain;
mod specification;

use std::sync::LazyLock;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::engine::{GuestKind, engine};
use crate::limits::MODULE_DEFAULT_FUEL;

const MEMORY_BYTES: usize = 256 << 10;
const MOMENT: Moment = Moment { index: 1, time_ms: 0, revision: 1 };

/// A module whose `call` runs `body`. It has one page of memory, and `$result` is a valid result.
fn text(items: &str, body: &str) -> String {
    format!(
        r#"(module {items}
            (memory 1)
            (global $result i32 (i32.const 16))
            (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 64))
            (func (export "describe") (result i32) (global.get $result))
            (func (export "init") (param i32 i32) (result i32) (global.get $result))
            (func (export "call") (param i32 i32 i32 i32 i64 i64 i64) (result i32)
                {body} (global.get $result))
            (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable)
            (func (export "admit") (param i32 i32 i64 i64 i64) (result i32) unreachable)
            (func (export "react") (param i32 i32 i64 i64 i64))
            (func (export "on-timer") (param i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable))"#
    )
}

fn validator() -> &'static Engine {
    static ENGINE: LazyLock<Engine> =
        LazyLock::new(|| engine(GuestKind::Module, Ruleset::Original).unwrap());
    &ENGINE
}

fn instrumented_engine(ruleset: Ruleset) -> &'static Engine {
    static ENGINES: LazyLock<[Engine; 2]> =
        LazyLock::new(|| Ruleset::ALL.map(|it| engine(GuestKind::InstrumentedModule, it).unwrap()));
    &ENGINES[ruleset as usize]
}

fn program_of(text: &str, ruleset: Ruleset) -> Result<Program, RuntimeError> {
    let wasm = wat::parse_str(text).expect("valid text");
    let instrumented = prepare(validator(), core_module(&wasm).expect("version 2"), ruleset)?;
    let compiled = Module::new(instrumented_engine(ruleset), instrumented);
    Program::new(&compiled.expect("the rewritten module is valid"), ruleset)
}

fn program(text: &str) -> Result<Program, RuntimeError> {
    program_of(text, Ruleset::Bounded)
}

fn image_of(text: &str, ruleset: Ruleset) -> Result<Arc<Image>, QueryError> {
    let program = program_of(text, ruleset).expect("a valid module");
    program.image("m", &Bytes::new(), MEMORY_BYTES, &mut Lines::default())
}

fn image(items: &str, body: &str) -> Result<Arc<Image>, QueryError> {
    image_of(&text(items, body), Ruleset::Bounded)
}

/// Runs `call` without any state, and resets the instance. Returns the fault and the fuel used.
fn call(image: &Image, call: &mut Call) -> (Option<String>, u64) {
    call_with(image, call, b"")
}

fn call_with(image: &Image, call: &mut Call, argument: &[u8]) -> (Option<String>, u64) {
    let (mut instance, mut fuel) = (image.instance().unwrap(), MODULE_DEFAULT_FUEL);
    let hook = Hook::Call { procedure: "written by the host", argument };
    let result = instance.run(call, &mut fuel, |exports, guest| exports.run(guest, hook, MOMENT));
    image.idle.lock().extend(instance.reset(&image.snapshot, MEMORY_BYTES, &mut fuel).unwrap());
    (result.err().map(|error| error.to_string()), MODULE_DEFAULT_FUEL - fuel)
}

/// All the memory of an idle instance, or of a new one if there is none.
fn memory(image: &Image) -> Vec<u8> {
    let all = canonical::Span(0, MEMORY_BYTES as u32);
    let read = |_: &_, guest: &mut canonical::Guest<'_>| guest.bytes(all).map(<[u8]>::to_vec);
    image.instance().unwrap().run(&mut Call::default(), &mut 0, read).unwrap()
}

/// An instruction that writes memory, often across the boundary of a block.
fn random_write(random: &mut StdRng) -> String {
    let block = instrument::BLOCK_BYTES;
    let address = random.random_range(1..50) * block - random.random_range(0..20);
    let (offset, length) = (random.random_range(0..2 * block), random.random_range(0..3 * block));
    let vector = "v128.const i64x2 -1 -1";
    let stores = [
        ("i32.store", "", "i32.const -1"),
        ("i32.store8", "", "i32.const -1"),
        ("i32.store16", "", "i32.const -1"),
        ("i64.store", "", "i64.const -1"),
        ("i64.store8", "", "i64.const -1"),
        ("i64.store16", "", "i64.const -1"),
        ("i64.store32", "", "i64.const -1"),
        ("f32.store", "", "f32.const 1.1"),
        ("f64.store", "", "f64.const 1.1"),
        ("v128.store", "", vector),
        ("v128.store8_lane", "0", vector),
        ("v128.store16_lane", "0", vector),
        ("v128.store32_lane", "0", vector),
        ("v128.store64_lane", "0", vector),
    ];
    match stores.get(random.random_range(0..stores.len() + 6)) {
        Some((store, lane, value)) => {
            let offset = if random.random() { offset } else { 0 };
            format!("({store} offset={offset} {lane} (i32.const {address}) ({value}))")
        }
        None => {
            let (bulk, source, length) = [
                ("memory.fill", 255, length),
                ("memory.copy", 1024, length),
                ("memory.init $passive", 0, 20),
            ][random.random_range(0..3)];
            format!("({bulk} (i32.const {address}) (i32.const {source}) (i32.const {length}))")
        }
    }
}

#[test]
fn reset_undoes_every_kind_of_write() {
    let seed =
        std::env::var("INSTAR_SEED").map_or_else(|_| rand::random(), |it| it.parse().unwrap());
    println!("INSTAR_SEED={seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    for round in 0..60 {
        let mut writes = || (0..4).map(|_| random_write(random)).collect::<String>();
        let (at_start, in_call) = (writes(), writes());
        let items = format!(
            r#"(data (i32.const 1024) "active") (data $passive "01234567890123456789")
               (func $start (drop (memory.grow (i32.const 3))) {at_start}) (start $start)"#
        );
        let end = if round % 2 == 0 { "unreachable" } else { "" };
        let ruleset = Ruleset::ALL[round / 2 % 2];
        let image = image_of(&text(&items, &format!("{in_call} {end}")), ruleset).unwrap();
        let after_init = memory(&image);
        assert!(memory(&image) == after_init, "a new instance differs after {at_start}");
        assert_eq!(call(&image, &mut Call::default()).0.is_some(), round % 2 == 0);
        assert!(memory(&image) == after_init, "the reset misses one of {in_call}");
    }
}

#[test]
fn globals_and_memory_size_are_reset() {
    let body = "(if (i32.or (global.get $used) (i32.ne (memory.grow (i32.const 3)) (i32.const 1)))
                    (then unreachable))
                (if (i32.ne (memory.size) (i32.const 4)) (then unreachable))
                (global.set $used (i32.const 1))";
    let image = image("(global $used (mut i32) (i32.const 0))", body).unwrap();
    let first = call(&image, &mut Call::default());
    assert_eq!(first.0, None);
    assert_eq!(call(&image, &mut Call::default()), first);
}

#[test]
fn exceeding_the_memory_limit_names_both_sizes() {
    for (ruleset, pages, wanted) in [
        (Ruleset::Original, 15, "1.0"),
        (Ruleset::Original, u32::MAX, "268435456.0"),
        (Ruleset::Bounded, 15, "1.0"),
        (Ruleset::Bounded, 65_535, "4096.0"),
    ] {
        let body = format!("(drop (memory.grow (i32.const {pages})))");
        let image = image_of(&text("", &body), ruleset).unwrap();
        let fault = call(&image, &mut Call::default()).0.expect("the limit is 4 pages");
        assert!(
            fault.ends_with(&format!("{wanted} MiB of memory, and its limit is 0.2 MiB")),
            "{fault}"
        );
    }
}

#[test]
fn start_function_is_metered() {
    let start = "(func $start (loop (drop (i32.load (i32.const 0))) (br 0))) (start $start)";
    let error = program(&text(start, "")).unwrap().describe().unwrap_err().to_string();
    assert!(error.ends_with("20000000000 units of fuel for initialisation"), "{error}");
}

#[test]
fn modules_that_cannot_be_reset_or_linked_are_rejected() {
    for (items, body, expected) in [
        (
            "(table 1 funcref)",
            "(table.set (i32.const 0) (ref.null func))",
            "changes a function table",
        ),
        ("(data $passive \"x\")", "(data.drop $passive)", "drops a segment"),
        ("(global (mut funcref) (ref.null func))", "", "holds a reference"),
        ("(memory 1)", "", "multiple memories"),
        ("(table 100001 funcref)", "", "100001 table elements, and the limit is 100000"),
        (r#"(import "env" "now" (func))"#, "", "may import only instar:module@2.0.0"),
        (r#"(import "env" "base" (global i32))"#, "", "which is no function"),
    ] {
        let error = program(&text(items, body)).err().expect(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn addresses_outside_the_memory_are_faults() {
    let log = r#"(import "instar:module/log@2.0.0" "write" (func $log (param i32 i32 i32)))"#;
    for body in
        ["(call $log (i32.const 0) (i32.const -1) (i32.const 9))", "(return (i32.const -1))"]
    {
        let fault = call(&image(log, body).unwrap(), &mut Call::default()).0.expect(body);
        assert!(fault.ends_with("an address outside its memory"), "{fault}");
    }
}

#[test]
fn wasi_logs_output_by_line_and_has_no_files() {
    let items = r#"
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "path_unlink_file" (func $unlink (param i32 i32 i32) (result i32)))
        (data (i32.const 200) "\d0\00\00\00\07\00\00\00one\ntwo")"#;
    let write = |descriptor| {
        format!(
            "(call $write (i32.const {descriptor}) (i32.const 200) (i32.const 1) (i32.const 300))"
        )
    };
    let expect =
        |call: &str, errno| format!("(if (i32.ne {call} (i32.const {errno})) (then unreachable))");
    let unlink = "(call $unlink (i32.const 3) (i32.const 208) (i32.const 3))";
    let body = [expect(&write(2), 0), expect(&write(3), 8), expect(unlink, 52)].concat();
    let mut state = Call::default();
    assert_eq!(call(&image(items, &body).unwrap(), &mut state).0, None);
    assert_eq!(state.lines.emit("m"), [("error", "one".to_owned()), ("error", "two".to_owned())]);
}
