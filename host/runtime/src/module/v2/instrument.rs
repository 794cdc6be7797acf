//! Rewrites a module so that the host can undo everything that a call does to its instance.
//!
//! A fresh instance per call costs more than a put, and for a language runtime it means copying
//! megabytes. Instead, the rewritten module
//! - marks a block in a second memory, the *dirty map*, before each write to that block;
//! - keeps its memory size in a global, because real memory cannot shrink (`memory.rs`);
//! - exports its mutable globals, and its start function, which the host then meters.
//!
//! Instructions that change anything else (tables, segments) are rejected.
//!
//! The added instructions cost fuel, so a change here needs a new `Environment`.

use wasm_encoder::reencode::{self, Reencode, RoundtripReencoder};
use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, ExportKind, ExportSection, Function, GlobalSection,
    GlobalType, HeapType, InstructionSink, MemArg, MemorySection, MemoryType, Module, RawSection,
    RefType, TypeSection, ValType,
};
use wasmtime::wasmparser::{
    ExportSectionReader, FunctionBody, GlobalSectionReader, Operator, Parser, Payload,
};

use super::validate::{Shape, WASM_PAGE_BYTES, invalid};
use crate::RuntimeError;
use crate::engine::ruleset::Ruleset;
use crate::limits::MODULE_MAX_MEMORY_BYTES;

const BLOCK_SHIFT: i32 = 12;
/// The bytes of memory that one byte of the dirty map stands for.
pub(super) const BLOCK_BYTES: usize = 1 << BLOCK_SHIFT;
/// A store marks only the block in which it begins, and may end this far into the next.
pub(super) const OVERHANG_BYTES: usize = 15;

/// The added exports.
pub(super) const MEMORY: &str = "instar:memory";
pub(super) const DIRTY_MAP: &str = "instar:dirty-map";
pub(super) const START: &str = "instar:start";
/// The memory size that the module sees, and its limit, in pages. If a trap leaves the size above
/// the limit, the module asked for too much.
pub(super) const PAGES: &str = "instar:pages";
pub(super) const PAGE_LIMIT: &str = "instar:page-limit";
/// Takes the place of [`PAGE_LIMIT`] under [`Ruleset::Bounded`]: a global that refers to the host's
/// `memory.grow`. Unlike an import, it changes no function's index.
pub(super) const GROW: &str = "instar:grow";
/// Followed by the global's index.
pub(super) const GLOBAL_PREFIX: &str = "instar:global:";

/// The maximum of a memory that declares none.
const ADDRESSABLE_PAGES: u64 = 1 << 16;

const MAP_INDEX: u32 = 1;
const IN_MAP: MemArg = MemArg { offset: 0, align: 0, memory_index: MAP_INDEX };
/// One spare page holds the marks just beyond the largest memory. A mark that is out of bounds
/// traps just as the write itself would.
const MAP_PAGES: u64 = (MODULE_MAX_MEMORY_BYTES / BLOCK_BYTES / WASM_PAGE_BYTES) as u64 + 1;

impl From<reencode::Error> for RuntimeError {
    fn from(error: reencode::Error) -> Self {
        invalid(error)
    }
}

/// Rewrites a module that `validate::check` has accepted.
pub(super) fn instrument(
    core: &[u8],
    shape: &Shape,
    ruleset: Ruleset,
) -> Result<Vec<u8>, RuntimeError> {
    let mut module = Module::new();
    let mut code = CodeSection::new();
    let mut globals = None;
    let mut parameters = shape.parameters.iter();
    // The type of the host's `memory.grow`, if the module calls that.
    let mut grow_type = None;
    for payload in Parser::new(0).parse_all(core) {
        match payload? {
            Payload::TypeSection(own) if ruleset == Ruleset::Bounded => {
                let mut types = TypeSection::new();
                RoundtripReencoder.parse_type_section(&mut types, own)?;
                grow_type = Some(types.len());
                types.ty().function([ValType::I32; 2], [ValType::I32]);
                module.section(&types);
            }
            Payload::MemorySection(_) => drop(module.section(&memories(shape))),
            // Written with the exports, which follow it, because a module need not have globals.
            Payload::GlobalSection(section) => globals = Some(section),
            Payload::ExportSection(section) => {
                module.section(&with_added_globals(globals.take(), shape, grow_type)?);
                module.section(&with_added_exports(section, shape, ruleset)?);
            }
            Payload::CodeSectionEntry(body) => {
                let count = parameters.next().ok_or_else(|| invalid("a function has no type"))?;
                code.function(&rewrite(core, &body, *count, shape, grow_type)?);
                if parameters.len() == 0 {
                    module.section(&code);
                }
            }
            Payload::StartSection { .. }
            | Payload::CodeSectionStart { .. }
            | Payload::CustomSection(_) => {}
            other => {
                if let Some((id, range)) = other.as_section() {
                    module.section(&RawSection { id, data: &core[range] });
                }
            }
        }
    }
    Ok(module.finish())
}

fn memories(shape: &Shape) -> MemorySection {
    let mut section = MemorySection::new();
    for minimum in [shape.pages, MAP_PAGES] {
        let (memory64, shared, page_size_log2) = (false, false, None);
        section.memory(MemoryType { minimum, maximum: None, memory64, shared, page_size_log2 });
    }
    section
}

fn with_added_globals(
    own: Option<GlobalSectionReader<'_>>,
    shape: &Shape,
    grow_type: Option<u32>,
) -> Result<GlobalSection, RuntimeError> {
    let mut section = GlobalSection::new();
    if let Some(own) = own {
        RoundtripReencoder.parse_global_section(&mut section, own)?;
    }
    let counter = GlobalType { val_type: ValType::I64, mutable: true, shared: false };
    section.global(counter, &ConstExpr::i64_const(shape.pages as i64));
    match grow_type.map(HeapType::Concrete) {
        None => section.global(counter, &ConstExpr::i64_const(0)),
        Some(heap_type) => {
            let val_type = ValType::Ref(RefType { nullable: true, heap_type });
            section.global(GlobalType { val_type, ..counter }, &ConstExpr::ref_null(heap_type))
        }
    };
    Ok(section)
}

fn with_added_exports(
    own: ExportSectionReader<'_>,
    shape: &Shape,
    ruleset: Ruleset,
) -> Result<ExportSection, RuntimeError> {
    let mut section = ExportSection::new();
    RoundtripReencoder.parse_export_section(&mut section, own)?;
    section.export(MEMORY, ExportKind::Memory, 0);
    section.export(DIRTY_MAP, ExportKind::Memory, MAP_INDEX);
    section.export(PAGES, ExportKind::Global, shape.globals);
    let growth = if ruleset == Ruleset::Bounded { GROW } else { PAGE_LIMIT };
    section.export(growth, ExportKind::Global, shape.globals + 1);
    for index in &shape.mutable_globals {
        section.export(&format!("{GLOBAL_PREFIX}{index}"), ExportKind::Global, *index);
    }
    if let Some(start) = shape.start {
        section.export(START, ExportKind::Func, start);
    }
    Ok(section)
}

/// The locals that are added to every function, to hold operands while a block is marked.
#[derive(Clone, Copy)]
enum Spare {
    Address,
    Length,
    I32,
    I64,
    F32,
    F64,
    V128,
}

const SPARE_TYPES: [(u32, ValType); 5] = [
    (3, ValType::I32),
    (1, ValType::I64),
    (1, ValType::F32),
    (1, ValType::F64),
    (1, ValType::V128),
];

fn rewrite(
    core: &[u8],
    body: &FunctionBody<'_>,
    parameters: u32,
    shape: &Shape,
    grow_type: Option<u32>,
) -> Result<Function, RuntimeError> {
    let mut locals = Vec::new();
    for group in body.get_locals_reader()? {
        let (count, kind) = group?;
        locals.push((count, RoundtripReencoder.val_type(kind)?));
    }
    let first_spare = parameters + locals.iter().map(|(count, _)| count).sum::<u32>();
    let added = Added { first_spare, pages: shape.globals, growth: shape.globals + 1 };
    locals.extend(SPARE_TYPES);
    let mut function = Function::new(locals);
    let mut operators = body.get_operators_reader()?;
    while !operators.eof() {
        let (operator, start) = operators.read_with_offset()?;
        let sink = &mut function.instructions();
        match operator {
            Operator::MemorySize { .. } => {
                sink.global_get(added.pages).i32_wrap_i64();
                continue;
            }
            Operator::MemoryGrow { .. } => {
                match grow_type {
                    None => added.grow(sink),
                    Some(grow_type) => added.grow_in_host(sink, shape, grow_type),
                }
                continue;
            }
            Operator::MemoryCopy { .. }
            | Operator::MemoryFill { .. }
            | Operator::MemoryInit { .. } => {
                added.mark_range(sink);
                if grow_type.is_some() {
                    added.check_range(sink, matches!(operator, Operator::MemoryCopy { .. }));
                }
                added.push_source_and_length(sink);
            }
            Operator::TableSet { .. }
            | Operator::TableGrow { .. }
            | Operator::TableFill { .. }
            | Operator::TableCopy { .. }
            | Operator::TableInit { .. }
            | Operator::ElemDrop { .. }
            | Operator::DataDrop { .. } => {
                return Err(invalid(format!(
                    "it changes a function table or drops a segment (at offset {start:#x}): link \
                     it statically and without threads"
                )));
            }
            other => {
                if let Some((offset, value)) = store(&other) {
                    added.mark_store(sink, offset, value);
                }
            }
        }
        function.raw(core[start..operators.original_position()].iter().copied());
    }
    Ok(function)
}

/// The static offset of a store, and the local that can hold its value. The engine enables no
/// feature with further stores; its pinned test guards that.
fn store(operator: &Operator<'_>) -> Option<(u64, Spare)> {
    use Operator as Op;
    Some(match operator {
        Op::I32Store { memarg } | Op::I32Store8 { memarg } | Op::I32Store16 { memarg } => {
            (memarg.offset, Spare::I32)
        }
        Op::I64Store { memarg }
        | Op::I64Store8 { memarg }
        | Op::I64Store16 { memarg }
        | Op::I64Store32 { memarg } => (memarg.offset, Spare::I64),
        Op::F32Store { memarg } => (memarg.offset, Spare::F32),
        Op::F64Store { memarg } => (memarg.offset, Spare::F64),
        Op::V128Store { memarg }
        | Op::V128Store8Lane { memarg, .. }
        | Op::V128Store16Lane { memarg, .. }
        | Op::V128Store32Lane { memarg, .. }
        | Op::V128Store64Lane { memarg, .. } => (memarg.offset, Spare::V128),
        _ => return None,
    })
}

/// The indices of the added locals and globals. Each method leaves the operand stack as the
/// instruction that follows expects it, or as the one that it replaces would.
struct Added {
    first_spare: u32,
    pages: u32,
    /// The index of the added global [`GROW`] or [`PAGE_LIMIT`], depending on the ruleset.
    growth: u32,
}

impl Added {
    fn local(&self, spare: Spare) -> u32 {
        self.first_spare + spare as u32
    }

    fn mark_store(&self, sink: &mut InstructionSink<'_>, offset: u64, value: Spare) {
        let (address, value) = (self.local(Spare::Address), self.local(value));
        sink.local_set(value).local_tee(address);
        if offset != 0 {
            // If the sum wraps, the store is out of bounds and writes nothing.
            sink.i32_const(offset as i32).i32_add();
        }
        sink.i32_const(BLOCK_SHIFT).i32_shr_u().i32_const(1).i32_store8(IN_MAP);
        sink.local_get(address).local_get(value);
    }

    /// For the bulk instructions, whose operands are the destination, a source and the length.
    /// Most are short, and touch at most the two blocks that one store marks. Leaves only the
    /// destination on the operand stack.
    fn mark_range(&self, sink: &mut InstructionSink<'_>) {
        let [address, source, length] =
            [Spare::Address, Spare::I32, Spare::Length].map(|it| self.local(it));
        sink.local_set(length).local_set(source).local_tee(address);
        sink.i32_const(BLOCK_SHIFT).i32_shr_u().i32_const(0x0101).i32_store16(IN_MAP);
        sink.local_get(length).i32_const(BLOCK_BYTES as i32).i32_gt_u().if_(BlockType::Empty);
        sink.local_get(address).i32_const(BLOCK_SHIFT).i32_shr_u().i32_const(1);
        sink.local_get(length).i32_const(BLOCK_SHIFT).i32_shr_u().i32_const(2).i32_add();
        sink.memory_fill(MAP_INDEX).end();
        sink.local_get(address);
    }

    /// Replaces the destination with one that traps, unless the ranges are within `memory.size`.
    fn check_range(&self, sink: &mut InstructionSink<'_>, has_source: bool) {
        let [address, source, length] =
            [Spare::Address, Spare::I32, Spare::Length].map(|it| self.local(it));
        let starts: &[u32] = if has_source { &[address, source] } else { &[address] };
        for &start in starts {
            sink.i32_const(-1).local_get(start).i64_extend_i32_u();
            sink.local_get(length).i64_extend_i32_u().i64_add();
            sink.global_get(self.pages).i64_const(WASM_PAGE_BYTES as i64).i64_mul();
            sink.i64_le_u().select();
        }
    }

    fn push_source_and_length(&self, sink: &mut InstructionSink<'_>) {
        sink.local_get(self.local(Spare::I32)).local_get(self.local(Spare::Length));
    }

    fn grow_in_host(&self, sink: &mut InstructionSink<'_>, shape: &Shape, grow_type: u32) {
        let maximum = shape.maximum_pages.unwrap_or(ADDRESSABLE_PAGES);
        sink.i32_const(maximum as i32).global_get(self.growth).call_ref(grow_type);
    }

    /// Replaces `memory.grow`. Exceeding the limit traps, as it does for state machines.
    fn grow(&self, sink: &mut InstructionSink<'_>) {
        let delta = self.local(Spare::Length);
        sink.local_set(delta).global_get(self.pages).i32_wrap_i64();
        sink.global_get(self.pages).local_get(delta).i64_extend_i32_u().i64_add();
        sink.global_set(self.pages);
        sink.global_get(self.pages).global_get(self.growth).i64_gt_u();
        sink.if_(BlockType::Empty).unreachable().end();
    }
}
