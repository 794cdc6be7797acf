//! A loop for every instruction that a guest may use. In each, a step needs the result of the one
//! before, so the CPU cannot overlap them.

mod benchmark;

use std::collections::BTreeSet;

use wasmtime::WasmFeatures;
use wasmtime::wasmparser::for_each_operator;

use super::validator;
use crate::engine::features::guest_features;
use crate::engine::prices::PRICES;

/// Steps in one round of a loop.
const STEPS: usize = 8;
const TYPES: [&str; 5] = ["v128", "i32", "i64", "f32", "f64"];

/// Bit patterns that are slow as some type: denormal, with all digits, NaN, and close to the
/// limits of the integers that floats are converted to.
const OPERANDS: [u64; 8] = [
    0x0000_0001_0000_0001,
    0x3fd5_5555_3fd5_5555,
    0x7fff_ffff_7fff_ffff,
    0x41ef_ffff_4f7f_ffff,
    0x43ef_ffff_5f7f_ffff,
    0xc1d5_5555_ced5_5555,
    u64::MAX,
    3,
];

/// Steps that cannot be derived from an instruction's type. `RANDOM` is a new random `i32`, `FAR`
/// a random address, and `$y` is each of the lengths.
const WRITTEN: [(&str, &str); 23] = [
    (
        "Nop Drop Block End I32Const I64Const F32Const F64Const V128Const",
        "(block nop (drop (i32.const 1)) (drop (i64.const 1)) (drop (f32.const 1)) (drop (f64.const 1)) (drop (v128.const i64x2 1 1)))",
    ),
    ("LocalGet LocalSet LocalTee", "(local.set $at (local.tee $at (local.get $at)))"),
    ("GlobalGet GlobalSet", "(global.set $global (i32.add (global.get $global) (local.get $y)))"),
    ("Loop Br", "(loop (block (br 0)))"),
    ("If Else", "(if BIT (then (global.set $global (local.get $y))) (else nop))"),
    (
        "BrIf Unreachable",
        "(block (br_if 0 BIT) (br_if 0 (local.get $y)) (br_if 0 (i32.eqz (local.get $y))) unreachable)",
    ),
    (
        "BrTable",
        "(block (block (block (block (br_table 0 1 2 3 BITS)) (global.set $global (i32.const 1))) (global.set $global (i32.const 2))) (global.set $global (i32.const 3)))",
    ),
    ("Call Return", "(call $a)"),
    ("Call", "(call $deep (local.get $y))"),
    ("CallIndirect", "(call_indirect BITS)"),
    ("ReturnCall", "(call $tail)"),
    ("ReturnCallIndirect", "(call $tail-indirect BITS)"),
    ("TypedSelect", "(local.set $at (select (result i32) (local.get $at) (local.get $y) BIT))"),
    ("MemorySize", "(global.set $global (memory.size))"),
    ("MemoryGrow", "(drop (memory.grow (i32.eqz (i32.or (local.get $y) (i32.const 1)))))"),
    ("MemoryCopy", "(memory.copy FAR FAR (local.get $y))"),
    ("MemoryFill", "(memory.fill FAR (i32.const 0) (local.get $y))"),
    ("MemoryInit", "(memory.init $bytes FAR (i32.const 0) (local.get $y))"),
    (
        "RefNull RefIsNull TableSize",
        "(global.set $global (i32.add (table.size) (ref.is_null (ref.null func))))",
    ),
    ("TableGet", "(global.set $global (ref.is_null (table.get BITS)))"),
    ("RefFunc", "(global.set $global (ref.is_null (ref.func $a)))"),
    ("Call", "(drop (call $wide WIDE))"),
    ("Call", "(call $many-results) DROPS"),
];

/// Like [`WRITTEN`], for what only state machines and version 1 modules may use.
const WRITTEN_FOR_COMPONENTS: [(&str, &str); 7] = [
    ("TableSet", "(table.set (i32.const 9) (table.get BITS))"),
    ("TableFill", "(table.fill (i32.const 9) (table.get BITS) (local.get $y))"),
    ("TableCopy", "(table.copy (i32.const 9) (i32.const 8) (local.get $y))"),
    ("TableInit", "(table.init $functions (i32.const 9) (i32.const 0) (local.get $y))"),
    ("TableGrow", "(drop (table.grow (ref.null func) (local.get $y)))"),
    ("DataDrop", "(data.drop $spare-bytes)"),
    ("ElemDrop", "(elem.drop $spare-functions)"),
];
const LENGTHS: [u64; 5] = [0, 1, 65, 1_000, 10_000];

struct Operator {
    name: &'static str,
    /// In the text format, with its immediates.
    text: String,
    operands: usize,
    has_address: bool,
}

fn enabled_operators() -> Vec<Operator> {
    let mut all = Vec::new();
    let mut add = |proposal: &str, name, visit: &str, immediates: &[&str], arity: &str| {
        let feature = || WasmFeatures::from_name(&proposal.to_uppercase()).expect("a feature");
        // No module with `TypedSelectMulti` is valid.
        if name == "TypedSelectMulti" || proposal != "mvp" && !guest_features().contains(feature())
        {
            return;
        }
        let mut text = visit.trim_start_matches("visit_").replacen('_', ".", 1);
        text += if immediates.contains(&"lane") { " 1" } else { "" };
        text +=
            if immediates == ["lanes"] { " 3 17 9 0 31 5 22 8 1 30 12 7 19 2 27 14" } else { "" };
        let operands = arity.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
        all.push(Operator { name, text, operands, has_address: immediates.contains(&"memarg") });
    };
    macro_rules! add_all {
        ($(@$proposal:ident $name:ident $({ $($field:ident: $kind:ty),* })? => $visit:ident ($($arity:tt)*))*) => {
            for (proposal, name, visit, immediates, arity) in [$((
                stringify!($proposal), stringify!($name), stringify!($visit),
                &[$($(stringify!($field)),*)?] as &[&str], stringify!($($arity)*),
            )),*] {
                add(proposal, name, visit, immediates, arity);
            }
        };
    }
    for_each_operator!(add_all);
    all
}

/// The types of an instruction's operands and result, by asking the validator.
fn signature(operator: &Operator) -> Option<(Vec<&'static str>, &'static str)> {
    let is_valid = |operands: &[&str], result: &str, end: &str| {
        let gets: String = (0..operands.len()).map(|at| format!("local.get {at} ")).collect();
        let (operands, text) = (operands.join(" "), &operator.text);
        let function = format!("(func (param {operands}) (result {result}) {gets} {text} {end})");
        let wasm = wat::parse_str(format!("(module (memory 1) {function})"));
        wasm.is_ok_and(|wasm| wasmtime::Module::validate(validator(), &wasm).is_ok())
    };
    let places = 0..operator.operands as u32;
    let nth = |number: usize| -> Vec<_> {
        places.clone().map(|at| TYPES[number / TYPES.len().pow(at) % TYPES.len()]).collect()
    };
    let mut candidates = (0..TYPES.len().pow(places.end)).map(nth);
    let operands = candidates.find(|it| is_valid(it, "", "unreachable"))?;
    let result = TYPES.into_iter().chain([""]).find(|it| is_valid(&operands, it, ""))?;
    Some((operands, result))
}

/// A step that gives the instruction the operands `$a` and `$b`, or a random address. It keeps the
/// result in a local, which the next step masks with `$zero`.
fn derived_step(operator: &Operator) -> Option<(String, &'static str)> {
    let (operands, result) = signature(operator)?;
    let is_vector = result == "v128";
    let carried = match result {
        "i32" => "(i64.extend_i32_u (local.get $i32))",
        "f32" => "(i64.extend_i32_u (i32.reinterpret_f32 (local.get $f32)))",
        "f64" => "(i64.reinterpret_f64 (local.get $f64))",
        "v128" => "(i64x2.extract_lane 0 (local.get $v128))",
        _ => "(local.get $i64)",
    };
    let operand = |(at, kind): (usize, &&str)| {
        let own = if at == 0 { "a" } else { "b" };
        let bits = format!("(i64.xor (local.get ${own}) (i64.and (local.get $zero) {carried}))");
        match *kind {
            _ if at == 0 && operator.has_address && result.is_empty() => "FAR".to_owned(),
            _ if at == 0 && operator.has_address => {
                format!("(i32.xor FAR (i32.wrap_i64 (i64.and (local.get $zero) {carried})))")
            }
            "i32" => format!("(i32.wrap_i64 {bits})"),
            "f32" => format!("(f32.reinterpret_i32 (i32.wrap_i64 {bits}))"),
            "f64" => format!("(f64.reinterpret_i64 {bits})"),
            "v128" if is_vector => format!(
                "(v128.xor (i64x2.splat (local.get ${own})) \
                 (v128.and (i64x2.splat (local.get $zero)) (local.get $v128)))"
            ),
            "v128" => format!("(i64x2.splat {bits})"),
            _ => bits,
        }
    };
    let operands: String = operands.iter().enumerate().map(operand).collect();
    let keep = if result.is_empty() { String::new() } else { format!("local.set ${result}") };
    Some((format!("{operands} {} {keep}\n", operator.text), result))
}

struct Loop {
    /// The instructions that it is for.
    names: &'static str,
    step: String,
    /// The price of the instruction, if the rest of the step only passes its result on.
    price: Option<u8>,
    /// The values of `$a` and `$b` to try.
    inputs: Vec<[u64; 2]>,
}

fn written_loop(&(names, step): &(&'static str, &str)) -> Loop {
    let lengths = if step.contains("$y") { &LENGTHS[..] } else { &LENGTHS[..1] };
    let inputs = lengths.iter().map(|length| [0, *length]).collect();
    Loop { names, step: step.to_owned(), price: None, inputs }
}

/// The loops for version 2 modules, and those that only components can have.
fn loops() -> [Vec<Loop>; 2] {
    let mut loops: Vec<_> = WRITTEN.iter().map(written_loop).collect();
    let others: Vec<_> = WRITTEN_FOR_COMPONENTS.iter().map(written_loop).collect();
    let written: BTreeSet<_> =
        loops.iter().chain(&others).flat_map(|it| it.names.split(' ')).collect();
    for operator in enabled_operators().iter().filter(|it| !written.contains(it.name)) {
        let name = operator.name;
        let (step, result) = derived_step(operator).unwrap_or_else(|| panic!("{name} has no loop"));
        let price = PRICES.iter().find(|it| it.0 == name).map(|it| it.1);
        let seconds = &OPERANDS[..if operator.operands > 1 { OPERANDS.len() } else { 1 }];
        let inputs = OPERANDS.iter().flat_map(|a| seconds.iter().map(|b| [*a, *b]));
        let inputs = inputs.take(if operator.has_address { 1 } else { usize::MAX }).collect();
        loops.push(Loop { names: name, step, price: price.filter(|_| !result.is_empty()), inputs });
    }
    [loops, others]
}

/// A module with the largest memory, which exports each loop under its position.
fn module(loops: &[Loop]) -> Vec<u8> {
    let function = |(number, it): (usize, &Loop)| {
        format!(
            r#"(func (export "{number}") (param $rounds i32) (param $a i64) (param $b i64)
                (param $zero i64) (result i32 i64 f32 f64 v128)
                (local $at i32) (local $y i32) (local $i32 i32) (local $i64 i64) (local $f32 f32)
                (local $f64 f64) (local $v128 v128)
                (local.set $at (global.get $seed)) (local.set $y (i32.wrap_i64 (local.get $b)))
                (loop {} (br_if 0 (local.tee $rounds (i32.sub (local.get $rounds) (i32.const 1)))))
                (global.set $seed (local.get $at))
                local.get $i32 local.get $i64 local.get $f32 local.get $f64 local.get $v128)"#,
            it.step.repeat(STEPS)
        )
    };
    let functions: String = loops.iter().enumerate().map(function).collect();
    let (bytes, elements) = ("x".repeat(10_000), "$a ".repeat(10_000));
    let (types, values) = ("i64 ".repeat(1_000), "local.get 0 ".repeat(1_000));
    let text = format!(
        r#"(module (memory 8192) (table 10009 10009 funcref) (elem (i32.const 0) $a $b $c $d)
            (global $global (mut i32) (i32.const 0)) (global $seed (mut i32) (i32.const 1))
            (data $bytes "{bytes}") (elem $functions func {elements})
            (data $spare-bytes "x") (elem $spare-functions func $a)
            (func $a return) (func $b) (func $c) (func $d) (func $tail (return_call $a))
            (func $tail-indirect (param i32) (return_call_indirect (local.get 0)))
            (func $deep (param i32)
                (if (local.get 0) (then (call $deep (i32.sub (local.get 0) (i32.const 1))))))
            (func $wide (param {types}) (result i64) (local.get 999))
            (func $many-results (result {types}) (local i64) {values})
            (func (export "touch") (memory.fill (i32.const 0) (i32.const 1) (i32.const 0x20000000)))
            {functions})"#
    );
    let random = "(local.tee $at (i32.add (i32.mul (local.get $at) (i32.const 1664525)) (i32.const 1013904223)))";
    let text = text
        .replace("FAR", "(i32.and RANDOM (i32.const 0x1fff7fff))")
        .replace("BITS", "(i32.shr_u RANDOM (i32.const 30))")
        .replace("BIT", "(i32.shr_u RANDOM (i32.const 31))")
        .replace("WIDE", &"(local.get $a)".repeat(1_000))
        .replace("DROPS", &"drop ".repeat(1_000))
        .replace("RANDOM", random);
    wat::parse_str(text).expect("valid text")
}

#[test]
fn every_enabled_operator_has_one_price_and_a_loop() {
    let enabled: BTreeSet<_> = enabled_operators().iter().map(|it| it.name).collect();
    let priced: BTreeSet<_> = PRICES.iter().map(|it| it.0).collect();
    let different: Vec<_> = enabled.symmetric_difference(&priced).collect();
    assert!(different.is_empty(), "run the benchmark, and update the prices of {different:?}");
    assert_eq!(priced.len(), PRICES.len(), "an operator has two prices");
    for loops in loops() {
        wasmtime::Module::validate(validator(), &module(&loops)).expect("valid loops");
    }
}
