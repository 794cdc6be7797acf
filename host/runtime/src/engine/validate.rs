//! Checks on a component before it is compiled, and on the names that it declares.
//!
//! Invariant: these limits, and `check_fits_slot`, alone decide which components a cluster accepts. Wasmtime's
//! instance pool accepts everything within them, so members with and without a pool decide the same.

use wasmtime::wasmparser::{ComponentInstance, Instance, Parser, Payload};

use super::depth::DepthLimit;
use crate::RuntimeError;
use crate::limits::{COMPONENT_FUNCTIONS, COMPONENT_GLOBALS, MACHINE_NAME_BYTES, TABLE_ELEMENTS};

/// The unit of a Wasm memory.
const PAGE_BYTES: u64 = 64 << 10;

/// Rejects bytes that are not a component, with a shorter message than wasmtime's.
pub(crate) fn check_preamble(component: &[u8]) -> Result<(), RuntimeError> {
    let reason = if !component.starts_with(b"\0asm") {
        "not a WebAssembly binary"
    } else if Parser::is_core_wasm(component) {
        "it is a core module; convert it with `wasm-tools component new`"
    } else {
        return Ok(());
    };
    Err(RuntimeError::Invalid(reason.to_owned()))
}

/// What a component declares. Parse errors are left for the compiler to report.
#[derive(Default)]
struct Counts {
    functions: u64,
    memories: u64,
    globals: u64,
    core_instances: u64,
    component_instances: u64,
    has_nested_core_instance: bool,
    /// The greatest of any core module, whether or not it is instantiated.
    tables_per_module: u64,
    table_elements: u64,
    memory_bytes: u64,
}

impl Counts {
    fn of(component: &[u8]) -> Self {
        let mut counts = Self::default();
        let mut depth = 0;
        for payload in Parser::new(0).parse_all(component).map_while(Result::ok) {
            match payload {
                Payload::Version { .. } => depth += 1,
                Payload::End(_) => depth -= 1,
                Payload::FunctionSection(section) => counts.functions += u64::from(section.count()),
                Payload::GlobalSection(section) => counts.globals += u64::from(section.count()),
                Payload::MemorySection(section) => {
                    counts.memories += u64::from(section.count());
                    for memory in section.into_iter().map_while(Result::ok) {
                        let bytes = memory.initial.saturating_mul(PAGE_BYTES);
                        counts.memory_bytes = counts.memory_bytes.max(bytes);
                    }
                }
                Payload::TableSection(section) => {
                    counts.tables_per_module = counts.tables_per_module.max(section.count().into());
                    for table in section.into_iter().map_while(Result::ok) {
                        counts.table_elements = counts.table_elements.max(table.ty.initial);
                    }
                }
                Payload::InstanceSection(section) => {
                    for instance in section {
                        if let Ok(Instance::Instantiate { .. }) = instance {
                            counts.core_instances += 1;
                            counts.has_nested_core_instance |= depth > 1;
                        }
                    }
                }
                Payload::ComponentInstanceSection(section) => {
                    for instance in section {
                        if let Ok(ComponentInstance::Instantiate { .. }) = instance {
                            counts.component_instances += 1;
                        }
                    }
                }
                _ => {}
            }
        }
        counts
    }
}

/// Rejects a component that exceeds a limit. `memory_bytes` is the most memory of its kind, or `None`
/// for a module of version 2, which has limits of its own. Call this only for new components: one
/// that the cluster already runs must be compiled regardless.
pub(crate) fn check_limits(
    component: &[u8],
    memory_bytes: Option<usize>,
) -> Result<(), RuntimeError> {
    let counts = Counts::of(component);
    // wasmtime panics when it links two memories while the multi-memory feature is off.
    if counts.memories > 1 {
        return Err(RuntimeError::TooManyMemories { memories: counts.memories });
    }
    let check = |what, found: u64, allowed: u64| {
        if found > allowed { Err(RuntimeError::OverLimit { what, found, allowed }) } else { Ok(()) }
    };
    check("functions", counts.functions, COMPONENT_FUNCTIONS)?;
    let Some(memory_bytes) = memory_bytes else { return Ok(()) };
    check("globals", counts.globals, COMPONENT_GLOBALS)?;
    check("core instances", counts.core_instances, DepthLimit::COMPONENT.instances.into())?;
    if counts.has_nested_core_instance {
        // Each could create that core instance again.
        check("instances of nested components", counts.component_instances, 1)?;
    }
    check("tables in one core module", counts.tables_per_module, 1)?;
    check("elements in one table", counts.table_elements, TABLE_ELEMENTS as u64)?;
    check("bytes of initial memory", counts.memory_bytes, memory_bytes as u64)
}

/// Names appear in logs, metrics and terminals, so they must be short, printable ASCII without
/// spaces.
pub(crate) fn is_name(text: &str) -> bool {
    (1..=MACHINE_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}
