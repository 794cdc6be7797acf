//! Random core modules with every construct at which fuel is deducted, saved or checked.
//!
//! They import `probe`, and call it often, above all around bulk instructions. Lengths are mostly
//! constants that have passed through locals, blocks and loops.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

const FUNCTIONS: usize = 3;
/// A condition that changes each time it is evaluated.
const COIN: &str = "(global.set $coin (i32.rotl (global.get $coin) (i32.const 1)))
    (i32.and (global.get $coin) (i32.const 1))";

/// Items that make instantiation cost fuel, and some that do not.
const AT_START: [&str; 13] = [
    "(global i32 (i32.add (i32.const 1) (i32.const 2)))",
    "(global funcref (ref.func $f0))",
    "(elem funcref (ref.func $f1) (ref.null func))",
    "(elem (table $fixed) (i32.const 4) funcref (ref.func $f1))",
    "(elem (table $fixed) (offset (i32.add (i32.const 1) (i32.const 4))) func $f1 $f2)",
    "(elem (table $fixed) (i32.const 3) func $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2 $f2
        $f2 $f2 $f2 $f2)",
    "(elem declare func $f0)",
    r#"(data (i32.const 100) "text")"#,
    r#"(data (i32.const 100) "\00\00\00\00")"#,
    r#"(data (i32.const 200) "")"#,
    r#"(data (offset (i32.mul (i32.const 9) (i32.const 9))) "computed")"#,
    "(func $start (call $probe) (drop (call $f2 (i32.const 1)))) (start $start)",
    "(elem func $f1)",
];

/// The fields of a module that exports `run`. With `has_start`, it may do work at instantiation.
pub fn fields(random: &mut StdRng, has_start: bool) -> String {
    let coin: i32 = random.random();
    let mut text = format!(
        r#"(import "host" "probe" (func $probe))
        (memory (export "memory") 1 4)
        (table $fixed (export "table") 20 20 funcref) (table $growing 4 64 funcref)
        (global $coin (mut i32) (i32.const {coin}))
        (global $constant i32 (i32.const 2)) (global $variable (mut i32) (i32.const 2))
        (elem (table $fixed) (i32.const 0) func $f2 $probe)
        (data $bytes "0123456789")
        (func $pair (param i32) (result i32 i32)
            (br_if 0 (i32.const 1) (i32.const 2) (local.get 0)) (call $probe))
        (func (export "run") (result i32) (call $f0 (i32.const 1)))"#
    );
    let has_elements = random.random();
    if has_elements {
        text += "(elem $functions func $f2 $f2 $f2 $f2)";
    }
    for item in AT_START {
        if has_start && random.random_ratio(1, 5) {
            text += item;
        }
    }
    for function in 0..FUNCTIONS {
        let mut body = Body { random, function, has_elements, labels: vec![true] };
        let (statements, result) = (body.statements(4), body.value(2));
        text += &format!(
            "(func $f{function} (param i32) (result i32) (local i32 i32 i64 i32)
                {statements} {result})"
        );
    }
    text
}

struct Body<'a> {
    random: &'a mut StdRng,
    /// It calls only later ones.
    function: usize,
    has_elements: bool,
    /// Whether a branch to each enclosing label takes a value, from the outside in.
    labels: Vec<bool>,
}

impl Body<'_> {
    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(self.random).expect("an option")
    }

    fn local(&mut self) -> u32 {
        self.pick(&[0, 1, 1, 1, 2, 2, 4])
    }

    fn inside(&mut self, takes_value: bool, body: impl FnOnce(&mut Self) -> String) -> String {
        self.labels.push(takes_value);
        let text = body(self);
        self.labels.pop();
        text
    }

    /// The depth of a label with or without a value, and what to pass to it.
    fn label(&mut self) -> (usize, String) {
        let depth = self.random.random_range(0..self.labels.len());
        let depth = self.random.random_range(0..=depth);
        let takes_value = self.labels[self.labels.len() - 1 - depth];
        (depth, if takes_value { self.value(0) } else { String::new() })
    }

    fn statements(&mut self, levels: u32) -> String {
        let count = self.random.random_range(1..5);
        (0..count).map(|_| self.statement(levels)).collect()
    }

    fn statement(&mut self, levels: u32) -> String {
        let less = levels.saturating_sub(1);
        let nested = |it: &mut Self| it.statements(less);
        match self.random.random_range(0..if levels == 0 { 12 } else { 20 }) {
            0..3 => format!("(local.set {} {})", self.local(), self.value(less)),
            3..7 => format!("(call $probe) {} (call $probe)", self.bulk(less)),
            7 => format!("(drop {})", self.value(less)),
            8 | 9 => {
                let (depth, value) = self.label();
                let drop = if value.is_empty() { "" } else { "drop" };
                format!("{value} {COIN} (br_if {depth}) {drop} ")
            }
            10 => self.bulk(less),
            11 if self.random.random() => self.exit(),
            11 => "(call $probe)".to_owned(),
            12 | 13 => format!("(block {})", self.inside(false, nested)),
            14 | 15 => format!("(loop {} {COIN} (br_if 0))", self.inside(false, nested)),
            16 => format!("(loop {})", self.inside(false, nested)),
            17 | 18 => format!("{COIN} (if (then {}))", self.inside(false, nested)),
            _ => {
                let (first, second) = (self.inside(false, nested), self.inside(false, nested));
                format!("{COIN} (if (then {first}) (else {second}))")
            }
        }
    }

    /// A statement after which the code is unreachable.
    fn exit(&mut self) -> String {
        let (depth, value) = self.label();
        match self.random.random_range(0..12) {
            0 => "(unreachable)".to_owned(),
            1 => format!("(return {})", self.value(0)),
            2 => format!("(drop (i32.load offset={} (i32.const 0)))", self.pick(&[262140, 262141])),
            3 if self.function < 2 => format!("(return_call $f2 {})", self.value(0)),
            4 if self.function < 2 => {
                "(return_call_indirect $fixed (param i32) (result i32) (i32.const 1) (i32.const 0))"
                    .to_owned()
            }
            5..9 => format!("{value} (br {depth})"),
            _ => {
                let (other, other_value) = self.label();
                let other = if other_value.is_empty() == value.is_empty() { other } else { depth };
                format!("{value} {COIN} (br_table {depth} {other} {depth})")
            }
        }
    }

    fn bulk(&mut self, levels: u32) -> String {
        let length = self.value(levels);
        let zeros = "(i32.const 0) (i32.const 0)";
        match self.random.random_range(0..20) {
            0 => format!("(drop (memory.grow {length}))"),
            1 => format!("(memory.init $bytes {zeros} {length})"),
            2 => format!("(drop (table.grow $growing (ref.func $f2) {length}))"),
            3 => format!("(table.fill $growing (i32.const 0) (ref.null func) {length})"),
            4 => format!("(table.copy $fixed $fixed {zeros} {length})"),
            5 if self.has_elements => format!("(table.init $growing $functions {zeros} {length})"),
            6..12 => format!("(memory.copy {zeros} {length})"),
            _ => format!("(memory.fill {zeros} {length})"),
        }
    }

    /// Instructions that push one `i32`.
    fn value(&mut self, levels: u32) -> String {
        let less = levels.saturating_sub(1);
        let nested = |it: &mut Self| it.statements(less) + &it.value(less);
        match self.random.random_range(0..if levels == 0 { 13 } else { 22 }) {
            0..3 => format!("(i32.const {})", self.pick(&[0, 1, 1, 2, 3, 4, 16, 17, 128, 129])),
            3..12 => format!("(local.get {})", self.local()),
            12 => self
                .pick(&[
                    "(global.get $constant)",
                    "(global.get $variable)",
                    "(table.size $fixed)",
                    "(table.size $growing)",
                    "(ref.is_null (ref.func $f2))",
                    "(ref.is_null (ref.null func))",
                    "(i32.load (i32.const 500))",
                    "(i32.add (call $pair (local.get 0)))",
                ])
                .to_owned(),
            13 => format!("(local.tee {} {})", self.local(), self.value(less)),
            14 => format!("{} {} (drop)", self.value(less), self.value(less)),
            15 => format!("(block (result i32) {})", self.inside(true, nested)),
            16 => {
                let (first, second) = (self.inside(true, nested), self.inside(true, nested));
                format!("{COIN} (if (result i32) (then {first}) (else {second}))")
            }
            17 => {
                let (value, body) = (self.value(less), self.inside(true, |it| it.statements(less)));
                format!("{value} (loop (param i32) (result i32) {body} {COIN} (br_if 0))")
            }
            18 => {
                let (value, body) = (self.value(less), self.inside(true, |it| it.statements(less)));
                format!("{value} {COIN} (if (param i32) (result i32) (then {body}))")
            }
            19 if self.function < 2 => format!("(call $f{} {})", self.function + 1, self.value(0)),
            20 if self.function < 2 => {
                let (value, element) = (self.value(0), self.pick(&[0, 0, 0, 0, 0, 1, 2, 20]));
                format!(
                    "{value} (call_indirect $fixed (param i32) (result i32) (i32.const {element}))"
                )
            }
            _ => {
                let operator = self.pick(&["add", "add", "mul", "and", "div_u"]);
                format!("{} {} (i32.{operator})", self.value(less), self.value(less))
            }
        }
    }
}
