//! Rewrites a guest to count its own stack, so that its code alone decides at which depth the
//! stack overflows. Wasmtime's own limit includes host frames, whose size differs between builds.
//!
//! An added global holds the bytes that are left. A function subtracts its *frame size* on entry,
//! traps if the rest is negative, and adds the size again when it returns. The frame size is
//! computed from the function's instructions, and is the most that the native frame can take. That
//! is usually many times its real size: the optimiser may keep every value that a function computes.
//!
//! Invariant: the native limit ([`DepthLimit::native_bytes`]) is not reached before the count is.
//!
//! The added instructions cost fuel, so a change here needs a new `Environment`.

use wasm_encoder::{
    BlockType, CodeSection, ComponentSectionId, ConstExpr, GlobalSection, GlobalType, HeapType,
    InstructionSink,
};
use wasmtime::Trap;
use wasmtime::wasmparser::{
    BinaryReaderError, FuncValidator, FunctionBody, Operator, OperatorsReader, Parser, Payload,
    ValType, ValidPayload, Validator, ValidatorResources,
};

use super::features::guest_features;
use super::rewrite::{AddedTypes, NESTING, RewriteError, Sections};

/// How the added code reports an overflow. No instruction that a guest may use raises this trap.
pub(crate) const OVERFLOW_TRAP: Trap = Trap::NullReference;

/// For the return address, saved registers, alignment and the values of added instructions.
const FRAME_BASE_BYTES: u64 = 512;
/// The stack slot of an integer or a reference, and that of a float or a vector.
const WORD_BYTES: u64 = 8;
const VECTOR_BYTES: u64 = 16;
/// For the host frames between an import and the `cabi_realloc` that it calls. These never nest.
const HOST_FRAME_BYTES: usize = 1 << 20;

/// The stack of a kind of guest, in counted bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DepthLimit {
    /// The limit on the total size of all stack frames of one core instance.
    pub bytes: u32,
    /// The limit on the size of one stack frame.
    pub frame_bytes: u32,
    /// The core instances that a guest can have. Each has its own count.
    pub instances: u32,
}

impl DepthLimit {
    /// State machines and version 1 modules.
    pub const COMPONENT: Self = Self { bytes: 8 << 20, frame_bytes: 8 << 20, instances: 3 };
    /// Version 2 modules. An interpreter's main function is large, and calls itself.
    pub const CORE_MODULE: Self = Self { bytes: 128 << 20, frame_bytes: 32 << 20, instances: 1 };

    /// The last frame is extra: it exists before it is counted, or is never counted.
    pub const fn native_bytes(self) -> usize {
        (self.instances * self.bytes + self.frame_bytes) as usize + HOST_FRAME_BYTES
    }
}

/// Instruments every core module of a component.
pub(crate) fn instrument_component(component: &[u8]) -> Result<Vec<u8>, RewriteError> {
    instrument_nested(component, NESTING)
}

fn instrument_nested(component: &[u8], levels: usize) -> Result<Vec<u8>, RewriteError> {
    let levels = levels.checked_sub(1).ok_or(RewriteError::TooDeeplyNested)?;
    let mut sections = Sections::parse(component)?;
    for (id, content) in &mut sections.list {
        if *id == ComponentSectionId::CoreModule as u8 {
            *content = instrument(content, DepthLimit::COMPONENT)?;
        } else if *id == ComponentSectionId::Component as u8 {
            *content = instrument_nested(content, levels)?;
        }
    }
    Ok(sections.finish())
}

/// Validates and instruments a core module. The count is its last global. A valid module cannot
/// refer to that, nor use the features that are enabled only for added code.
pub(crate) fn instrument(core: &[u8], limit: DepthLimit) -> Result<Vec<u8>, RewriteError> {
    let features = guest_features().difference(wasmtime::WasmFeatures::COMPONENT_MODEL);
    let mut validator = Validator::new_with_features(features);
    let mut parser = Parser::new(0);
    parser.set_features(features);
    let mut rewriter = Rewriter::default();
    let mut code = CodeSection::new();
    let mut allocations = Default::default();
    for payload in parser.parse_all(core) {
        let payload = payload?;
        if let ValidPayload::Func(function, body) = validator.payload(&payload)? {
            let mut function = function.into_validator(allocations);
            let frame = measure(&mut function, &body)?;
            if frame.bytes > limit.frame_bytes.into() {
                let (function, bytes) = (function.index(), frame.bytes);
                return Err(RewriteError::FrameTooLarge {
                    function,
                    bytes,
                    limit: limit.frame_bytes,
                });
            }
            if frame.has_calls {
                code.raw(&rewriter.rewrite(core, &function, &body, &frame)?)
            } else {
                code.raw(body.as_bytes())
            };
            allocations = function.into_allocations();
        } else if let (Payload::CodeSectionStart { .. }, Some(own)) = (payload, validator.types(0))
        {
            rewriter.counter = own.global_count();
            rewriter.types = AddedTypes::after(own.core_type_count_in_module());
        }
    }
    let mut sections = Sections::parse(core)?;
    let counter = GlobalType { val_type: wasm_encoder::ValType::I32, mutable: true, shared: false };
    let full = ConstExpr::i32_const(limit.bytes as i32);
    sections.append(GlobalSection::new().global(counter, &full))?;
    sections.append(rewriter.types.section())?;
    sections.replace(&code)?;
    Ok(sections.finish())
}

/// What a function needs of the stack.
struct Frame {
    bytes: u64,
    /// Whether the function calls any function. If not, its frame is always the top of the stack, and is not
    /// counted.
    has_calls: bool,
    /// The offset of the first instruction.
    start: usize,
    /// The offsets of `return` and of tail calls.
    exits: Vec<usize>,
}

fn slot_bytes(kind: Option<ValType>) -> u64 {
    match kind {
        Some(ValType::F32 | ValType::F64 | ValType::V128) => VECTOR_BYTES,
        _ => WORD_BYTES,
    }
}

/// Validates a function. Its frame has a slot for each local, each position of the operand stack,
/// and each value that an instruction computes.
fn measure(
    function: &mut FuncValidator<ValidatorResources>,
    body: &FunctionBody<'_>,
) -> Result<Frame, BinaryReaderError> {
    use Operator as Op;
    let mut reader = body.get_binary_reader();
    function.read_locals(&mut reader)?;
    // A parameter that is passed on the stack may be copied to a slot.
    let bytes = FRAME_BASE_BYTES + 2 * VECTOR_BYTES * u64::from(function.len_locals());
    let start = reader.original_position();
    let mut frame = Frame { bytes, has_calls: false, start, exits: Vec::new() };
    let mut operators = OperatorsReader::new(reader);
    let mut height = 0;
    while !operators.eof() {
        let (operator, offset) = operators.read_with_offset()?;
        let results = operator.operator_arity(function).map_or(0, |(_, results)| results);
        function.op(offset, &operator)?;
        height = height.max(function.operand_stack_height());
        match operator {
            // These compute nothing, or a constant that is computed again where it is used.
            Op::LocalGet { .. } | Op::LocalTee { .. } | Op::I32Const { .. } => continue,
            Op::Call { .. } | Op::CallIndirect { .. } => frame.has_calls = true,
            Op::Return | Op::ReturnCall { .. } | Op::ReturnCallIndirect { .. } => {
                frame.exits.push(offset);
            }
            _ => {}
        }
        let slot = |depth| slot_bytes(function.get_operand_type(depth).flatten());
        frame.bytes += (0..results as usize).map(slot).sum::<u64>();
        frame.bytes += hidden_bytes(body.as_bytes()[offset - body.range().start]);
    }
    operators.finish()?;
    // Arguments and results of calls are in a slot, and again in the area where they are passed.
    frame.bytes += 2 * VECTOR_BYTES * u64::from(height);
    Ok(frame)
}

/// The slots for an instruction's intermediate values that a later instruction could use again,
/// by its first byte.
fn hidden_bytes(opcode: u8) -> u64 {
    match opcode {
        // Calls, globals and loads: an address.
        0x10 | 0x12 | 0x23 | 0x24 | 0x28..=0x35 => WORD_BYTES,
        // Stores: also the address in the dirty map of a version 2 module.
        0x36..=0x3e => 2 * WORD_BYTES,
        // Indirect calls, tables, the size of the memory, bulk instructions and vectors.
        0x11 | 0x13 | 0x25 | 0x26 | 0x3f | 0x40 | 0xfc | 0xfd => 4 * VECTOR_BYTES,
        _ => 0,
    }
}

#[derive(Default)]
struct Rewriter {
    /// The index of the added global.
    counter: u32,
    types: AddedTypes,
}

impl Rewriter {
    /// Puts the body in a block, which takes the place of the function as a target of branches.
    fn rewrite(
        &mut self,
        core: &[u8],
        function: &FuncValidator<ValidatorResources>,
        body: &FunctionBody<'_>,
        frame: &Frame,
    ) -> Result<Vec<u8>, RewriteError> {
        let (counter, bytes) = (self.counter, frame.bytes as i32);
        let leave = |code: &mut Vec<u8>| {
            let mut sink = InstructionSink::new(code);
            sink.global_get(counter).i32_const(bytes).i32_add().global_set(counter);
        };
        let mut code = core[body.range().start..frame.start].to_vec();
        let mut sink = InstructionSink::new(&mut code);
        sink.global_get(counter).i32_const(bytes).i32_sub().global_set(counter);
        sink.global_get(counter).i32_const(0).i32_lt_s().if_(BlockType::Empty);
        sink.ref_null(HeapType::FUNC).ref_as_non_null().unreachable().end();
        sink.block(self.types.results_of(function)?);
        let mut copied = frame.start;
        for exit in frame.exits.iter().copied().chain([body.range().end]) {
            code.extend_from_slice(&core[copied..exit]);
            leave(&mut code);
            copied = exit;
        }
        InstructionSink::new(&mut code).end();
        Ok(code)
    }
}
