//! Recognises version 2 modules, and checks their size and shape before they are compiled.
//!
//! The checks depend only on the bytes, so all members agree however busy they are.

use wasmtime::Engine;
use wasmtime::wasmparser::{BinaryReaderError, Parser, Payload, TypeRef, ValType};

use crate::RuntimeError;
use crate::limits::{
    COMPONENT_FUNCTIONS, MODULE_FUNCTION_BYTES, MODULE_GLOBALS, MODULE_MAX_MEMORY_BYTES,
    MODULE_TABLE_ELEMENTS,
};

/// The size of a page of linear memory.
pub(super) const WASM_PAGE_BYTES: usize = 64 << 10;
/// An export that version 1 does not have.
const TELLTALE_EXPORT: &str = "on-timer";

/// What the instrumentation needs to know about a module.
#[derive(Default)]
pub(super) struct Shape {
    /// The number of parameters of each defined function.
    pub parameters: Vec<u32>,
    pub globals: u32,
    pub mutable_globals: Vec<u32>,
    /// The initial size of the memory.
    pub pages: u64,
    /// Its declared maximum.
    pub maximum_pages: Option<u64>,
    pub start: Option<u32>,
}

/// The core module of a version 2 module: the bytes themselves, or the first core module of a
/// component. `None` for anything else.
pub(crate) fn core_module(bytes: &[u8]) -> Option<&[u8]> {
    if Parser::is_core_wasm(bytes) {
        return has_telltale_export(bytes).then_some(bytes);
    }
    let first = Parser::new(0).parse_all(bytes).map_while(Result::ok).find_map(|it| match it {
        Payload::ModuleSection { unchecked_range, .. } => bytes.get(unchecked_range),
        _ => None,
    });
    first.filter(|core| has_telltale_export(core))
}

fn has_telltale_export(core: &[u8]) -> bool {
    Parser::new(0).parse_all(core).map_while(Result::ok).any(|payload| match payload {
        Payload::ExportSection(exports) => {
            exports.into_iter().map_while(Result::ok).any(|it| it.name == TELLTALE_EXPORT)
        }
        _ => false,
    })
}

pub(super) fn invalid(reason: impl ToString) -> RuntimeError {
    RuntimeError::InvalidModule(reason.to_string())
}

impl From<BinaryReaderError> for RuntimeError {
    fn from(error: BinaryReaderError) -> Self {
        invalid(error)
    }
}

/// Validates a core module. `engine` must not allow several memories: then the module cannot name
/// the one that the instrumentation adds.
pub(super) fn check(engine: &Engine, core: &[u8]) -> Result<Shape, RuntimeError> {
    wasmtime::Module::validate(engine, core).map_err(|error| invalid(format!("{error:#}")))?;
    let mut shape = Shape::default();
    let mut types = Vec::new();
    let mut elements = 0;
    let mut has_memory = false;
    for payload in Parser::new(0).parse_all(core) {
        match payload? {
            Payload::TypeSection(section) => {
                for function in section.into_iter_err_on_gc_types() {
                    types.push(function?.params().len() as u32);
                }
            }
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    let import = import?;
                    if !matches!(import.ty, TypeRef::Func(_)) {
                        let name = format!("{}.{}", import.module, import.name);
                        return Err(invalid(format!("it imports {name:?}, which is no function")));
                    }
                }
            }
            Payload::FunctionSection(section) => {
                check_limit("functions", section.count().into(), COMPONENT_FUNCTIONS)?;
                for index in section {
                    shape.parameters.extend(types.get(index? as usize));
                }
            }
            Payload::TableSection(section) => {
                for table in section {
                    elements += table?.ty.initial;
                }
            }
            Payload::MemorySection(section) => {
                for memory in section {
                    let memory = memory?;
                    (has_memory, shape.pages) = (true, memory.initial);
                    shape.maximum_pages = memory.maximum;
                }
            }
            Payload::GlobalSection(section) => {
                shape.globals = section.count();
                for (index, global) in (0..).zip(section) {
                    let global = global?.ty;
                    if global.mutable && matches!(global.content_type, ValType::Ref(_)) {
                        return Err(invalid("it has a mutable global that holds a reference"));
                    }
                    if global.mutable {
                        shape.mutable_globals.push(index);
                    }
                }
            }
            Payload::StartSection { func, .. } => shape.start = Some(func),
            Payload::CodeSectionEntry(body) => {
                let (bytes, limit) = (body.range().len() as u64, MODULE_FUNCTION_BYTES as u64);
                check_limit("bytes in one function", bytes, limit)?;
            }
            _ => {}
        }
    }
    if !has_memory {
        return Err(invalid("it defines no memory"));
    }
    let memory_bytes = shape.pages * WASM_PAGE_BYTES as u64;
    check_limit("bytes of initial memory", memory_bytes, MODULE_MAX_MEMORY_BYTES as u64)?;
    check_limit("mutable globals", shape.mutable_globals.len() as u64, MODULE_GLOBALS as u64)?;
    check_limit("table elements", elements, MODULE_TABLE_ELEMENTS)?;
    Ok(shape)
}

fn check_limit(what: &str, found: u64, limit: u64) -> Result<(), RuntimeError> {
    if found <= limit {
        Ok(())
    } else {
        Err(invalid(format!("it has {found} {what}, and the limit is {limit}")))
    }
}
