//! Checks on a component before it is compiled, and on the names that it declares.

use wasmtime::wasmparser::{Parser, Payload};

use crate::RuntimeError;
use crate::limits::{COMPONENT_FUNCTIONS, MACHINE_NAME_BYTES};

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

/// Rejects a component with too many functions or memories. Parse errors are left for the compiler
/// to report. Call this only for new components: one that the cluster already runs must be
/// compiled regardless.
pub(crate) fn check_counts(component: &[u8]) -> Result<(), RuntimeError> {
    let mut functions = 0;
    let mut memories = 0;
    for payload in Parser::new(0).parse_all(component).map_while(Result::ok) {
        match payload {
            Payload::FunctionSection(section) => functions += u64::from(section.count()),
            Payload::MemorySection(section) => memories += u64::from(section.count()),
            _ => {}
        }
    }
    // wasmtime panics when it links two memories while the multi-memory feature is off.
    if memories > 1 {
        return Err(RuntimeError::TooManyMemories { memories });
    }
    if functions > COMPONENT_FUNCTIONS {
        return Err(RuntimeError::TooManyFunctions { functions });
    }
    Ok(())
}

/// Names appear in logs, metrics and terminals, so they must be short, printable ASCII without
/// spaces.
pub(crate) fn is_name(text: &str) -> bool {
    (1..=MACHINE_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}
