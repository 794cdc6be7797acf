//! Exposes each step of loading and running a version 2 module, for fuzzing. There is no cache, no
//! telemetry and no call of `describe`.

use std::sync::Arc;

use bytes::Bytes;
use wasmtime::{Engine, Module};

use super::log::Lines;
use super::types::{Access, Finished, Hook, Moment};
use super::v2;
use crate::CallError;
use crate::engine::ruleset::Ruleset;
use crate::engine::{GuestKind, engine};

/// The server's engines for modules, in the newest environment.
pub struct BareEngines {
    uploaded: Engine,
    instrumented: Engine,
}

impl BareEngines {
    pub fn new() -> wasmtime::Result<Self> {
        let instrumented = engine(GuestKind::InstrumentedModule, Ruleset::Bounded)?;
        Ok(Self { uploaded: engine(GuestKind::Module, Ruleset::Original)?, instrumented })
    }

    /// Validates and instruments an upload. Returns `None` if it is rejected.
    pub fn prepare(&self, upload: &[u8]) -> Option<Vec<u8>> {
        v2::prepare(&self.uploaded, v2::core_module(upload)?, Ruleset::Bounded).ok()
    }

    /// Validates the output of [`Self::prepare`], as the compiler would.
    pub fn validate(&self, instrumented: &[u8]) -> wasmtime::Result<()> {
        Module::validate(&self.instrumented, instrumented)
    }

    /// Compiles the output of [`Self::prepare`], and runs `init` with an empty configuration.
    pub fn start(&self, instrumented: &[u8], memory_bytes: usize) -> wasmtime::Result<BareModule> {
        let program =
            v2::Program::new(&Module::new(&self.instrumented, instrumented)?, Ruleset::Bounded)?;
        Ok(BareModule(program.image("bare", &Bytes::new(), memory_bytes, &mut Lines::default())?))
    }
}

/// A module that is ready to run.
pub struct BareModule(Arc<v2::Image>);

impl BareModule {
    pub fn run(
        &self,
        hook: Hook<'_>,
        access: Access,
        mut fuel: u64,
    ) -> Result<Finished, CallError> {
        let moment = Moment { index: 1, time_ms: 1, revision: 1 };
        self.0.run(hook, access, moment, &mut fuel, &mut Lines::default())
    }
}
