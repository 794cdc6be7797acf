//! Checks that the host lets this process run compiled code, before anything depends on it.

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use wasm_encoder::{
    CodeSection, ExportKind, ExportSection, Function, FunctionSection, MemorySection, MemoryType,
    TypeSection,
};
use wasmtime::{Instance, Module, Store};

use super::ruleset::Ruleset;
use super::stack::GuestStack;
use super::{GuestKind, engine};

/// With less, a member starts but may fail under load. One with all standard modules uses about 5 GiB.
const LEAST_ADDRESS_BYTES: u64 = 8 << 30;

/// What the host forbids.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(
        "this host forbids executable memory, which Instar needs to run its state machine; remove \
         MemoryDenyWriteExecute=yes from the systemd unit, or allow execmem in the SELinux policy"
    )]
    ExecutableMemory,
    #[error(
        "cannot run compiled code on this host: {0}; check the limits on memory, and allow 16 GiB of \
         address space (LimitAS, ulimit -v)"
    )]
    Resources(String),
    #[error(
        "this process may use only {0} MiB of address space, and Instar needs at least 8 GiB; allow \
        16 GiB or more (LimitAS, ulimit -v)"
    )]
    AddressSpace(u64),
}

/// Reserves what a state machine's engine reserves, and compiles and runs a function with it.
pub fn check_host() -> Result<(), HostError> {
    if let Some(bytes) = getrlimit(Resource::As).current.filter(|it| *it < LEAST_ADDRESS_BYTES) {
        return Err(HostError::AddressSpace(bytes >> 20));
    }
    run().map_err(|error| match error.downcast_ref::<Errno>() {
        Some(&Errno::ACCESS | &Errno::PERM) => HostError::ExecutableMemory,
        _ => HostError::Resources(format!("{error:#}")),
    })
}

fn run() -> wasmtime::Result<()> {
    let engine = engine(GuestKind::Machine, Ruleset::Bounded)?;
    let module = Module::from_binary(&engine, &smallest_guest())?;
    let mut store = Store::new(&engine, ());
    let instance = Instance::new(&mut store, &module, &[])?;
    let function = instance.get_typed_func::<(), ()>(&mut store, "run")?;
    GuestStack::of(&engine).run(|| function.call(&mut store, ()))?
}

/// A module with a memory, and a function that returns at once.
fn smallest_guest() -> Vec<u8> {
    let (mut types, mut body) = (TypeSection::new(), Function::new([]));
    types.ty().function([], []);
    body.instructions().end();
    let memory = MemoryType {
        minimum: 1,
        maximum: None,
        memory64: false,
        shared: false,
        page_size_log2: None,
    };
    let mut module = wasm_encoder::Module::new();
    module
        .section(&types)
        .section(FunctionSection::new().function(0))
        .section(MemorySection::new().memory(memory))
        .section(ExportSection::new().export("run", ExportKind::Func, 0))
        .section(CodeSection::new().function(&body));
    module.finish()
}
