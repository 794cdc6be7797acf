//! Version 2 of the module interface, without the server's telemetry and cache.

#[path = "../../../../host/src/runtime/module/log.rs"]
mod log;
#[path = "../../../../host/src/runtime/module/session.rs"]
mod session;
#[path = "../../../../host/src/runtime/module/types.rs"]
pub mod types;
#[path = "../../../../host/src/runtime/module/v2/mod.rs"]
mod v2;

use std::sync::Arc;

use bytes::Bytes;
use wasmtime::Module;

use self::log::Lines;
use self::types::{Access, Finished, Hook, Moment};
use super::{CallError, engine};

/// Validates and instruments an upload. Returns `None` if it is rejected.
pub fn prepare(upload: &[u8]) -> Option<Vec<u8>> {
    v2::prepare(&engine::FOR_UPLOADED, v2::core_module(upload)?).ok()
}

pub fn validate_instrumented(module: &[u8]) -> wasmtime::Result<()> {
    Module::validate(&engine::FOR_INSTRUMENTED, module)
}

/// A module that is ready to run.
pub struct Image(Arc<v2::Image>);

impl Image {
    pub fn new(upload: &[u8], memory_bytes: usize) -> Self {
        let instrumented = prepare(upload).expect("the module is valid");
        let compiled = Module::new(&engine::FOR_INSTRUMENTED, instrumented).expect("it compiles");
        let program = v2::Program::new(&compiled).expect("it links");
        let image = program.image("fuzz", &Bytes::new(), memory_bytes, &mut Lines::default());
        Self(image.expect("it starts"))
    }

    pub fn run(
        &self,
        hook: Hook<'_>,
        access: Access,
        fuel: &mut u64,
    ) -> Result<Finished, CallError> {
        let moment = Moment { index: 1, time_ms: 1, revision: 1 };
        self.0.run(hook, access, moment, fuel, &mut Lines::default())
    }
}
