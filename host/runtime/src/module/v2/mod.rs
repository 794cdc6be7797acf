//! Version 2 of the module interface (`wit/module/2/module.wit`): a core module whose calls all
//! start from the memory that `init` left.
//!
//! ```text
//! validate -> instrument -> meter -> compile = Program -> init(config) = Image -> call, reset, ...
//! ```
//!
//! An [`Image`] is a cache. It depends only on the module, its configuration and its memory limit,
//! so every member builds the same one, and a call's result does not depend on which instance runs
//! it or on what that instance ran before.

mod canonical;
mod exports;
mod imports;
mod instance;
mod instrument;
mod memory;
mod state;
#[cfg(test)]
mod tests;
mod validate;
mod wasi;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use instance::{Instance, Linked, Snapshot};
use parking_lot::Mutex;
use state::{Call, Random};
pub(crate) use validate::core_module;
use wasmtime::{Engine, Linker, Module};

use super::log::Lines;
use super::session::{Session, WriteLimits};
use super::types::{Access, Finished, Hook, ModuleDescription, Moment};
use crate::engine::depth::{self, DepthLimit};
use crate::engine::meter::meter_module;
use crate::engine::prices::Prices;
use crate::engine::ruleset::Ruleset;
use crate::limits::{
    MODULE_IDLE_INSTANCES, MODULE_INIT_FUEL, MODULE_MAX_MEMORY_BYTES, MODULE_RESET_BYTES,
};
use crate::{CallError, Fault, LocalFailure, QueryError, Rejection, RuntimeError};

/// gRPC's `INVALID_ARGUMENT`.
const INVALID_ARGUMENT: u32 = 3;
/// The images that a program keeps: the one in use, and one that is about to replace it.
const CACHED_IMAGES: usize = 2;

/// Validates a core module with `validator`, an engine with a single memory, and instruments it.
pub(crate) fn prepare(
    validator: &Engine,
    core: &[u8],
    ruleset: Ruleset,
) -> Result<Vec<u8>, RuntimeError> {
    let unmetered = prepare_unmetered(validator, core, ruleset)?;
    meter_module(&unmetered, &Prices::of_modules(ruleset)).map_err(validate::invalid)
}

fn prepare_unmetered(
    validator: &Engine,
    core: &[u8],
    ruleset: Ruleset,
) -> Result<Vec<u8>, RuntimeError> {
    let mut shape = validate::check(validator, core)?;
    if ruleset == Ruleset::Original {
        return instrument::instrument(core, &shape, ruleset);
    }
    let counted = depth::instrument(core, DepthLimit::CORE_MODULE).map_err(validate::invalid)?;
    // A trap leaves the count where it was, so it is reset like the module's own globals.
    shape.mutable_globals.push(shape.globals);
    shape.globals += 1;
    instrument::instrument(&counted, &shape, ruleset)
}

/// A linked module.
pub(crate) struct Program {
    pre: Linked,
    /// The most recently used is first.
    images: Mutex<VecDeque<Arc<Image>>>,
}

impl Program {
    /// Links the compiled output of [`prepare`].
    pub fn new(compiled: &Module, ruleset: Ruleset) -> Result<Self, RuntimeError> {
        let mut linker = Linker::new(compiled.engine());
        wasi::add_failing(&mut linker, compiled)
            .and_then(|()| wasi::add_to_linker(&mut linker))
            .and_then(|()| imports::add_to_linker(&mut linker))
            .map_err(|error| RuntimeError::Engine(format!("{error:#}")))?;
        let pre = linker.instantiate_pre(compiled).map_err(|error| {
            validate::invalid(format!(
                "{error:#}; a module may import only instar:module@2.0.0 and {}",
                wasi::WASI
            ))
        })?;
        Ok(Program { pre: Linked { pre, ruleset }, images: Mutex::default() })
    }

    pub(super) fn describe(&self) -> Result<ModuleDescription, RuntimeError> {
        let mut instance = Instance::new(&self.pre, MODULE_MAX_MEMORY_BYTES)?;
        let mut call = Call::default();
        let mut fuel = MODULE_INIT_FUEL;
        match instance.run(&mut call, &mut fuel, |exports, guest| exports.describe(guest)) {
            Ok(description) => Ok(description),
            Err(QueryError::Failed(CallError::Fault(fault))) => Err(validate::invalid(format!(
                "it failed to start: {}",
                explain_start(&fault, &call.lines)
            ))),
            Err(QueryError::Failed(local)) => Err(local.into()),
            // Only reads are rejected, and `describe` cannot read.
            Err(QueryError::Rejected(_)) => Err(LocalFailure::Broken.into()),
        }
    }

    /// The image for this configuration, from the cache if possible.
    pub(super) fn image(
        &self,
        name: &str,
        config: &Bytes,
        memory_bytes: usize,
        lines: &mut Lines,
    ) -> Result<Arc<Image>, QueryError> {
        let is_wanted = |it: &Arc<Image>| it.memory_bytes == memory_bytes && it.config == *config;
        let cached = self.images.lock().iter().find(|it| is_wanted(it)).cloned();
        let image = match cached {
            Some(image) => image,
            None => {
                let mut call = Call::default();
                let built = self.build_image(config, memory_bytes, &mut call);
                *lines = call.lines;
                Arc::new(built.map_err(|error| explain_init(name, error, lines))?)
            }
        };
        let mut images = self.images.lock();
        images.retain(|it| !is_wanted(it));
        images.push_front(image.clone());
        images.truncate(CACHED_IMAGES);
        Ok(image)
    }

    fn build_image(
        &self,
        config: &Bytes,
        memory_bytes: usize,
        call: &mut Call,
    ) -> Result<Image, QueryError> {
        let mut instance = new_instance(&self.pre, memory_bytes)?;
        let mut fuel = MODULE_INIT_FUEL;
        let ruleset = self.pre.ruleset;
        let accepted =
            instance.run(call, &mut fuel, |exports, guest| exports.init(guest, config, ruleset))?;
        accepted.map_err(|message| Rejection { code: INVALID_ARGUMENT, message })?;
        Ok(Image {
            pre: self.pre.clone(),
            config: config.clone(),
            memory_bytes,
            snapshot: instance.snapshot(),
            monotonic_ns: call.monotonic_ns,
            idle: Mutex::new(vec![instance]),
        })
    }
}

/// A module after `init`, and its idle instances.
pub(crate) struct Image {
    pre: Linked,
    config: Bytes,
    memory_bytes: usize,
    snapshot: Snapshot,
    /// WASI's monotonic clock after `init`. Calls add replicated time to it.
    monotonic_ns: u64,
    #[expect(clippy::vec_box, reason = "an instance is moved in and out for every call")]
    idle: Mutex<Vec<Box<Instance>>>,
}

impl Image {
    pub(super) fn run(
        &self,
        hook: Hook<'_>,
        access: Access,
        moment: Moment,
        fuel: &mut u64,
        lines: &mut Lines,
    ) -> Result<Finished, CallError> {
        let mut instance = self.instance()?;
        let elapsed_ns = moment.time_ms.saturating_mul(wasi::NANOS_PER_MS);
        let mut call = Call {
            random: Random::new(access.seed),
            session: Session::new(access, hook.export(), WriteLimits::VERSION_2, self.memory_bytes),
            monotonic_ns: self.monotonic_ns.saturating_add(elapsed_ns),
            ..Call::default()
        };
        let result =
            instance.run(&mut call, fuel, |exports, guest| exports.run(guest, hook, moment));
        let reset = instance.reset(&self.snapshot, MODULE_RESET_BYTES, fuel)?;
        let mut idle = self.idle.lock();
        if idle.len() < MODULE_IDLE_INSTANCES {
            idle.extend(reset);
        }
        *lines = call.lines;
        let reply = match result {
            Ok(reply) => reply,
            Err(QueryError::Rejected(rejection)) => Err(rejection),
            Err(QueryError::Failed(error)) => return Err(error),
        };
        Ok(Finished {
            reply,
            written: call.session.into_written(),
            wall_time_ms: call.wall_time_ms,
        })
    }

    fn instance(&self) -> Result<Box<Instance>, CallError> {
        if let Some(idle) = self.idle.lock().pop() {
            return Ok(idle);
        }
        let mut instance = new_instance(&self.pre, self.memory_bytes)?;
        instance.load(&self.snapshot)?;
        Ok(instance)
    }
}

/// Instantiates a module whose exports `describe` has checked.
fn new_instance(pre: &Linked, memory_bytes: usize) -> Result<Box<Instance>, CallError> {
    match Instance::new(pre, memory_bytes) {
        Ok(instance) => Ok(Box::new(instance)),
        Err(RuntimeError::Call(error)) => Err(error),
        Err(_) => Err(LocalFailure::Broken.into()),
    }
}

/// Turns a module's objection or fault in `init` into a rejection for the operator.
fn explain_init(name: &str, error: QueryError, lines: &Lines) -> QueryError {
    let message = match error {
        QueryError::Rejected(Rejection { message, .. }) => {
            format!("instar: the module {name:?} rejects its configuration: {message}")
        }
        QueryError::Failed(CallError::Fault(fault)) => {
            let reason = explain_start(&fault.with_memory_advice(name), lines);
            format!("instar: the module {name:?} failed in `init`: {reason}")
        }
        local @ QueryError::Failed(CallError::Local(_)) => return local,
    };
    Rejection { code: INVALID_ARGUMENT, message }.into()
}

/// Describes a fault during initialisation. The operator cannot see the module's log yet.
fn explain_start(fault: &Fault, lines: &Lines) -> String {
    match lines.first_error() {
        _ if fault.is_out_of_fuel() => {
            format!("it used up the {MODULE_INIT_FUEL} units of fuel for initialisation")
        }
        Some(line) => format!("{fault}; it logged: {}", line.escape_debug()),
        None => fault.to_string(),
    }
}
