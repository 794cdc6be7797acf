//! Compiles the components that runs use, once for all of them.
//!
//! A run must find them in the cache. Compiling would take longer than the run, and it reads the
//! clock and draws randomness, so the first run of a seed would differ from later ones.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use instar_config::Environment;
use instar_runtime::{BUILT_IN, Runtime, RuntimeError};

use crate::work::machines::FAULTY;

/// Loading compiles for the newest environment only.
fn compile_machine(runtime: &Runtime, machine: &[u8]) -> Result<(), RuntimeError> {
    runtime.load(machine)?.in_environment(Environment::OLDEST).compile()
}

pub fn compile(cache: &Path) -> Result<()> {
    let runtime = Runtime::new(Some(cache.to_owned()))?.sharing_cache();
    std::thread::scope(|scope| {
        let runtime = &runtime;
        let machines = [BUILT_IN, machines::KV_1_1, &FAULTY];
        let machines =
            machines.map(|machine| scope.spawn(move || compile_machine(runtime, machine)));
        runtime.load_module(modules::PROBE, &Arc::default())?.compile(Environment::OLDEST)?;
        for compiling in machines {
            compiling.join().map_err(|_| anyhow!("the compiler panicked"))??;
        }
        Ok(())
    })
}
