//! The WebAssembly features that guests may use, listed explicitly in case wasmtime's defaults
//! change. Only deterministic features with tier 1 support are enabled.

use wasmtime::WasmFeatures;

/// Everything that a guest may use: what [`features`] enables, and the rest of wasmtime's defaults.
pub(crate) fn guest_features() -> WasmFeatures {
    let mut all = WasmFeatures::WASM3;
    features().into_iter().for_each(|(feature, enabled)| all.set(feature, enabled));
    all
}

pub(super) fn features() -> [(WasmFeatures, bool); 20] {
    [
        (WasmFeatures::BULK_MEMORY, true),
        (WasmFeatures::EXTENDED_CONST, true),
        (WasmFeatures::MULTI_VALUE, true),
        (WasmFeatures::SIGN_EXTENSION, true),
        (WasmFeatures::SATURATING_FLOAT_TO_INT, true),
        (WasmFeatures::SIMD, true),
        (WasmFeatures::COMPONENT_MODEL, true),
        (WasmFeatures::RELAXED_SIMD, false),
        (WasmFeatures::THREADS, false),
        (WasmFeatures::SHARED_EVERYTHING_THREADS, false),
        (WasmFeatures::MEMORY64, false),
        (WasmFeatures::MULTI_MEMORY, false),
        (WasmFeatures::CUSTOM_PAGE_SIZES, false),
        (WasmFeatures::GC, false),
        (WasmFeatures::GC_TYPES, false),
        (WasmFeatures::FUNCTION_REFERENCES, false),
        (WasmFeatures::EXCEPTIONS, false),
        (WasmFeatures::STACK_SWITCHING, false),
        (WasmFeatures::WIDE_ARITHMETIC, false),
        (WasmFeatures::CM_ASYNC, false),
    ]
}
