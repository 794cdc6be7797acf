//! Engines for modules, with the server's WebAssembly features and fuel costs.

#[path = "../../../../host/src/runtime/engine/features.rs"]
mod features;
#[path = "../../../../host/src/runtime/engine/fuel.rs"]
pub mod fuel;

use std::sync::LazyLock;

use wasmtime::{Config, Engine};

pub static FOR_UPLOADED: LazyLock<Engine> = LazyLock::new(|| engine(false));
pub static FOR_INSTRUMENTED: LazyLock<Engine> = LazyLock::new(|| engine(true));

fn engine(has_dirty_map: bool) -> Engine {
    let mut config = Config::new();
    config.consume_fuel(true).operator_cost(fuel::module_operator_cost());
    config.concurrency_support(false).wasm_backtrace_max_frames(None);
    for (feature, enabled) in features::features() {
        config.wasm_features(feature, enabled);
    }
    Engine::new(config.wasm_multi_memory(has_dirty_map)).expect("a valid configuration")
}
