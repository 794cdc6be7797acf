//! Checks on a component before it is compiled, and on the names that it declares.

use instar_config::limits::{COMPONENT_FUNCTIONS, MACHINE_NAME_BYTES};
use wasmtime::wasmparser::{Parser, Payload};

use crate::runtime::RuntimeError;

/// Rejects bytes that are not a component, with a shorter message than wasmtime's.
pub(crate) fn check_preamble(component: &[u8]) -> Result<(), RuntimeError> {
    let reason = if !component.starts_with(b"\0asm") {
        "it is no WebAssembly"
    } else if Parser::is_core_wasm(component) {
        "it is a core module, and `wasm-tools component new` makes a component of it"
    } else {
        return Ok(());
    };
    Err(RuntimeError::Invalid(reason.to_owned()))
}

/// Rejects a component with too many functions. Parse errors are left for the compiler to report.
/// Call this only for new components: one that the cluster already runs must be compiled
/// regardless.
pub(crate) fn check_functions(component: &[u8]) -> Result<(), RuntimeError> {
    let payloads = Parser::new(0).parse_all(component).map_while(Result::ok);
    let functions = payloads.map(|payload| match payload {
        Payload::FunctionSection(functions) => u64::from(functions.count()),
        _ => 0,
    });
    match functions.sum() {
        0..=COMPONENT_FUNCTIONS => Ok(()),
        functions => Err(RuntimeError::TooManyFunctions { functions }),
    }
}

/// Names appear in logs, metrics and terminals, so they must be short, printable ASCII without
/// spaces.
pub(crate) fn is_name(text: &str) -> bool {
    (1..=MACHINE_NAME_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_graphic())
}
