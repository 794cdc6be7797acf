//! Generates a guest with one loop per [`Case`], for a state machine or a module.
//!
//! The guest's argument selects a case and its rounds ([`argument`]).

use std::collections::BTreeSet;
use std::fmt::Write;

use wit_bindgen_core::wit_parser::abi::{AbiVariant, WasmSignature, WasmType};
use wit_bindgen_core::wit_parser::{Function, Resolve, WorldId, WorldItem, WorldKey};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};

/// The number of keys that [`Operand::AnyKey`] chooses from.
pub const KEYS: u32 = 1 << 16;
/// The name of the generated guest.
pub const NAME: &str = "loops";

// The guest's memory. The first bytes are zero, which is the `ok` case of any result.
const DONE: u32 = 32;
const DESCRIPTION: u32 = 64;
pub const OUT: u32 = 1024;
const OPERANDS: usize = 4096;
const HEAP: usize = 4 << 20;
const PAGES: u32 = 112;

#[derive(Clone, PartialEq)]
pub enum Operand {
    Int(u32),
    Long(u64),
    List(Vec<u8>),
    /// A list that is passed without its length.
    Address(Vec<u8>),
    /// In each round another of the keys that [`key`] returns for this prefix.
    AnyKey(&'static str),
}

#[derive(Clone)]
pub struct Call {
    /// Such as `kv.get`, or `wasi.fd_write`.
    pub import: &'static str,
    pub operands: Vec<Operand>,
}

pub struct Case {
    pub about: &'static str,
    pub call: Call,
    /// Runs 1,000 times before the loop.
    pub before: Option<Call>,
}

/// The key of a round. Successive ones are far apart, which defeats the CPU's caches.
pub fn key(prefix: &str, round: u32) -> String {
    let mixed = round.wrapping_mul(40_503);
    let letters = (mixed & 0x0f0f) | (mixed & 0xf0f0) << 12 | 0x4040_4040;
    prefix.chars().chain(letters.to_le_bytes().map(char::from)).collect()
}

pub fn argument(case: usize, rounds: std::ops::Range<u32>) -> Vec<u8> {
    [case as u32, rounds.start, rounds.end].map(u32::to_le_bytes).concat()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interface {
    Machine,
    Module,
}

pub struct World {
    interface: Interface,
    resolve: Resolve,
    id: WorldId,
}

impl World {
    pub fn of(interface: Interface) -> Self {
        let text = match interface {
            Interface::Machine => include_str!("../../../../../wit/3/machine.wit"),
            Interface::Module => include_str!("../../../../../wit/module/2/module.wit"),
        };
        let mut resolve = Resolve::default();
        let package = resolve.push_str("world.wit", text).expect("valid WIT");
        let id = resolve.select_world(&[package], None).expect("one world");
        World { interface, resolve, id }
    }

    /// Each imported function with its name in a [`Call`], and the name of its core module.
    fn functions(&self) -> impl Iterator<Item = (String, String, &Function)> {
        let interfaces = self.resolve.worlds[self.id].imports.keys().filter_map(|key| match key {
            WorldKey::Interface(id) => Some((key, &self.resolve.interfaces[*id])),
            WorldKey::Name(_) => None,
        });
        interfaces.flat_map(|(key, interface)| {
            interface.functions.values().map(|function| {
                let name = format!("{}.{}", interface.name.as_ref().expect("named"), function.name);
                (name, self.resolve.name_world_key(key), function)
            })
        })
    }

    pub fn imports(&self) -> BTreeSet<String> {
        self.functions().map(|(name, ..)| name).collect()
    }

    pub fn guest(&self, cases: &[Case]) -> Vec<u8> {
        let mut text = Text { world: self, imports: BTreeSet::new(), lists: Vec::new() };
        let mut loops = String::new();
        for (number, Case { call, before, .. }) in cases.iter().enumerate() {
            let before =
                before.iter().map(|it| text.repeat(it, "(i32.const 0)", "(i32.const 1000)"));
            let before: String = before.collect();
            let main =
                text.repeat(call, "(i32.load offset=4 (local.get 0))", "(local.get $rounds)");
            let is_selected = format!("(i32.eq (i32.load (local.get 0)) (i32.const {number}))");
            writeln!(loops, "(if {is_selected} (then {before} {main} (return)))").expect("text");
        }
        let module = format!(
            r#"(module {imports}
              (memory (export "memory") {PAGES})
              {data}
              (data (i32.const {DONE}) "\00\00\00\00\01")
              (data (i32.const {DESCRIPTION}) "{description}")
              (global $next (mut i32) (i32.const {HEAP}))
              (func (export "cabi_realloc") (param i32 i32 i32) (param $bytes i32) (result i32)
                (global.get $next)
                (global.set $next (i32.and (i32.const -8)
                  (i32.add (i32.add (global.get $next) (local.get $bytes)) (i32.const 7)))))
              (func $loops (param i32) (local $round i32) (local $rounds i32) (local $mixed i32)
                (local.set $rounds (i32.load offset=8 (local.get 0)))
                {loops})
              {exports})"#,
            imports = text.imports.iter().cloned().collect::<String>(),
            data = text.data(),
            description = escape(&self.description()),
            exports = self.exports(),
        );
        let mut core = wat::parse_str(module).expect("a valid module");
        if self.interface == Interface::Module {
            return core;
        }
        embed_component_metadata(&mut core, &self.resolve, self.id, StringEncoding::UTF8)
            .expect("the world is encoded");
        let encoder = ComponentEncoder::default().validate(true).module(&core);
        encoder.and_then(|mut it| it.encode()).expect("a component")
    }

    /// The record that `describe` returns, followed by what it points to. A machine has a durable
    /// table 1 and a derived table 2.
    fn description(&self) -> Vec<u8> {
        let (tables, name) = (DESCRIPTION + 28, DESCRIPTION + 60);
        let words = [name, 5, name, 1, 1, tables, 2, 1, name, 1, 0, 2, name, 2, 1];
        [&words.map(u32::to_le_bytes).concat(), NAME.as_bytes()].concat()
    }

    fn exports(&self) -> String {
        let export = |item: &WorldItem| {
            let WorldItem::Function(function) = item else { return String::new() };
            let run = |argument, result| {
                format!("(call $loops (local.get {argument})) (i32.const {result})")
            };
            let body = match (self.interface, function.name.as_str()) {
                (_, "describe") => format!("(i32.const {DESCRIPTION})"),
                (_, "init") => "(i32.const 0)".to_owned(),
                (_, "call") => run(2, 0),
                (Interface::Machine, "query") => run(0, 0),
                (_, "migrate") => run(1, DONE),
                _ => "unreachable".to_owned(),
            };
            let signature = self.resolve.wasm_signature(AbiVariant::GuestExport, function);
            format!("(func (export {:?}) {} {body})", function.name, signature_text(&signature))
        };
        self.resolve.worlds[self.id].exports.values().map(export).collect()
    }
}

/// The parts of the module that the loops share.
struct Text<'a> {
    world: &'a World,
    imports: BTreeSet<String>,
    /// The operands in memory, one after another.
    lists: Vec<Vec<u8>>,
}

impl Text<'_> {
    /// A loop over a call. The heap is freed in each round.
    fn repeat(&mut self, call: &Call, first: &str, end: &str) -> String {
        let (has_out, results) = self.declare(call);
        let mut operands: String = call.operands.iter().map(|it| self.operand(it)).collect();
        if has_out {
            operands += &format!("(i32.const {OUT})");
        }
        format!(
            "(local.set $round {first})
             (loop $again
               (global.set $next (i32.const {next}))
               (local.set $mixed (i32.mul (local.get $round) (i32.const 40503)))
               (call ${import} {operands}) {drops}
               (local.set $round (i32.add (local.get $round) (i32.const 1)))
               (br_if $again (i32.ne (local.get $round) {end})))",
            // The export's own arguments come first.
            next = HEAP + 1024,
            import = call.import,
            drops = "drop ".repeat(results),
        )
    }

    /// Imports a function. Returns whether it stores its result, and its number of plain results.
    fn declare(&mut self, Call { import, operands }: &Call) -> (bool, usize) {
        let (interface, name) = import.split_once('.').expect("an interface and a function");
        let (module, signature) = if interface == "wasi" {
            let kind = |it: &Operand| match it {
                Operand::Long(_) => vec![WasmType::I64],
                Operand::Int(_) | Operand::Address(_) => vec![WasmType::I32],
                Operand::List(_) | Operand::AnyKey(_) => vec![WasmType::I32; 2],
            };
            let (params, results) = (operands.iter().flat_map(kind).collect(), vec![WasmType::I32]);
            let signature =
                WasmSignature { params, results, indirect_params: false, retptr: false };
            ("wasi_snapshot_preview1".to_owned(), signature)
        } else {
            let found = self.world.functions().find(|(name, ..)| name == import);
            let (_, module, function) = found.expect("an import of this world");
            (module, self.world.resolve.wasm_signature(AbiVariant::GuestImport, function))
        };
        let kind = signature_text(&signature);
        self.imports.insert(format!("(import {module:?} {name:?} (func ${import} {kind}))"));
        (signature.retptr, signature.results.len())
    }

    fn operand(&mut self, operand: &Operand) -> String {
        match operand {
            Operand::Int(value) => format!("(i32.const {value})"),
            Operand::Long(value) => format!("(i64.const {value})"),
            Operand::Address(bytes) => format!("(i32.const {})", self.address(bytes)),
            Operand::List(bytes) => {
                format!("(i32.const {}) (i32.const {})", self.address(bytes), bytes.len())
            }
            Operand::AnyKey(prefix) => {
                let address = self.address(format!("{prefix}????").as_bytes());
                format!(
                    "(i32.store (i32.const {letters}) (i32.or (i32.const 0x40404040) (i32.or
                       (i32.and (local.get $mixed) (i32.const 0x0f0f))
                       (i32.shl (i32.and (local.get $mixed) (i32.const 0xf0f0)) (i32.const 12)))))
                     (i32.const {address}) (i32.const {length})",
                    letters = address + prefix.len(),
                    length = prefix.len() + 4,
                )
            }
        }
    }

    fn address(&mut self, bytes: &[u8]) -> usize {
        if !self.lists.iter().any(|it| it == bytes) {
            self.lists.push(bytes.to_vec());
        }
        let earlier = self.lists.iter().take_while(|it| *it != bytes);
        OPERANDS + earlier.map(Vec::len).sum::<usize>()
    }

    fn data(&self) -> String {
        let bytes = self.lists.concat();
        assert!(OPERANDS + bytes.len() <= HEAP, "the operands are too large");
        format!("(data (i32.const {OPERANDS}) \"{}\")", escape(&bytes))
    }
}

fn signature_text(signature: &WasmSignature) -> String {
    let names = |kinds: &[WasmType]| -> String {
        let is_long = |kind| matches!(kind, WasmType::I64 | WasmType::PointerOrI64);
        kinds.iter().map(|kind| if is_long(*kind) { " i64" } else { " i32" }).collect()
    };
    format!("(param{}) (result{})", names(&signature.params), names(&signature.results))
}

fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        if byte.is_ascii_alphanumeric() {
            text.push(char::from(*byte))
        } else {
            write!(text, "\\{byte:02x}").expect("text")
        }
    }
    text
}
