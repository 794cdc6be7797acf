//! Modules: the operator's code, which runs as part of applying an entry or serving a query.
//!
//! - No call sees what another left in memory, so a module keeps only what it writes.
//! - A call deducts the fuel that it uses from the caller's budget.
//! - Writes are returned to the caller ([`Written`]), never stored here.
//!
//! [`Module`] hides which version of the interface (`wit/module/`) the code was written for.
//!
//! ```text
//! bare > v1 | v2 > session, log > read_limit, telemetry, types
//! ```

pub(crate) mod bare;
mod log;
mod read_limit;
mod session;
mod telemetry;
mod types;
pub(crate) mod v1;
pub(crate) mod v2;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use instar_config::{Environment, MODULE_NAME_SECTION};
use instar_metrics::metrics;
use log::{Level, Lines};
use telemetry::{Answer, Run};
pub use telemetry::{Line, Page, Telemetry, Usage};
pub use types::{
    Access, Actor, Export, Finished, Hook, Hooks, KeyValue, ModuleDescription, Moment, Operation,
    Read, Reply, StateReader, Timer, TouchedKey, WAIT_MARK, Written, split_path,
};
use wasmtime::wasmparser::{Parser, Payload};

use super::engine::ruleset::{Ruleset, Variants};
use super::engine::validate::is_name;
use super::{CallError, Fault, LocalFailure, QueryError, Rejection, RuntimeError};
use crate::limits::{MACHINE_NAME_BYTES, MODULE_RESULT_BYTES};

/// gRPC's `FAILED_PRECONDITION`.
const FAILED_PRECONDITION: u32 = 9;
/// The code with which the SDKs reject an unknown procedure.
const UNIMPLEMENTED: u32 = 12;

/// A compiled module. Clones share the compiled code.
#[derive(Clone)]
pub struct Module {
    inner: Arc<Inner>,
}

struct Inner {
    code: Variants<Code>,
    digest: [u8; 32],
    telemetry: Arc<Telemetry>,
}

pub(crate) enum Program {
    V1(Arc<v1::Program>),
    V2(v2::Program),
}

/// A module's code for one ruleset.
pub(crate) struct Code {
    program: Program,
    /// `describe` can see its fuel, so this can differ between rulesets.
    description: Arc<ModuleDescription>,
}

/// The custom sections with which a module makes the declarations of its description.
const NOTICES_ENABLING_SECTION: &str = "instar-notices-enabling";
const IGNORES_TIME_SECTION: &str = "instar-queries-ignore-time";

impl Code {
    /// `component` is what the program was compiled from.
    pub fn new(program: Program, component: &[u8]) -> Result<Self, RuntimeError> {
        let mut description = match &program {
            Program::V1(program) => program.describe()?,
            Program::V2(program) => program.describe()?,
        };
        description.name = given_name(component).unwrap_or(description.name);
        description.queries_ignore_time = custom_section(component, IGNORES_TIME_SECTION).is_some();
        description.notices_enabling =
            custom_section(component, NOTICES_ENABLING_SECTION).is_some();
        for (what, text) in [("name", &description.name), ("version", &description.version)] {
            // Names are used in paths.
            if !is_name(text) || text.contains('/') {
                let reason = format!(
                    "its {what} is {text:?}, and not 1 to {MACHINE_NAME_BYTES} printable ASCII characters without spaces or slashes"
                );
                return Err(RuntimeError::Description(reason));
            }
        }
        Ok(Code { program, description: Arc::new(description) })
    }
}

/// The name that `--as` has appended to a component. Each instance of a module is thereby a
/// component of its own, which is versioned and removed independently.
fn given_name(component: &[u8]) -> Option<String> {
    let name = custom_section(component, MODULE_NAME_SECTION)?;
    Some(String::from_utf8_lossy(name).into_owned())
}

/// The content of the last custom section with this name.
fn custom_section<'c>(component: &'c [u8], name: &str) -> Option<&'c [u8]> {
    let sections = Parser::new(0).parse_all(component).map_while(Result::ok);
    let named = sections.filter_map(|section| match section {
        Payload::CustomSection(it) if it.name() == name => Some(it.data()),
        _ => None,
    });
    named.last()
}

impl Module {
    pub(crate) fn new(code: Variants<Code>, digest: [u8; 32], telemetry: &Arc<Telemetry>) -> Self {
        Module { inner: Arc::new(Inner { code, digest, telemetry: telemetry.clone() }) }
    }

    /// Compiles the code for an environment now, unless it has it.
    ///
    /// # Errors
    ///
    /// Unless the error is local, no member can run this module in this environment.
    pub fn compile(&self, environment: Environment) -> Result<(), RuntimeError> {
        self.inner.code.get(Ruleset::of(environment)).map(drop)
    }

    /// The SHA-256 of the component.
    pub fn digest(&self) -> [u8; 32] {
        self.inner.digest
    }

    pub fn description(&self) -> &ModuleDescription {
        &self.inner.code.first().description
    }

    /// Runs `init`, unless its result is cached. Version 1 has no `init`, and ignores the
    /// configuration and the memory limit.
    ///
    /// # Errors
    ///
    /// [`QueryError::Rejected`] if the module rejects the configuration or fails on it, which it
    /// does identically on every member.
    pub fn configure(
        &self,
        config: &Bytes,
        memory_bytes: usize,
        environment: Environment,
    ) -> Result<Configured, QueryError> {
        let Inner { code, telemetry, .. } = &*self.inner;
        let Code { program, description } =
            code.get(Ruleset::of(environment)).map_err(|error| {
                if error.is_local() {
                    return QueryError::from(LocalFailure::Resources(error.to_string()));
                }
                let name = &self.description().name;
                let message =
                    format!("instar: the module {name:?} cannot run in {environment}: {error}");
                Rejection { code: FAILED_PRECONDITION, message }.into()
            })?;
        let runner = match program {
            Program::V1(program) => Runner::V1(program.clone()),
            Program::V2(program) => {
                let mut lines = Lines::default();
                let image = program.image(&description.name, config, memory_bytes, &mut lines);
                telemetry.log(&description.name, 0, lines);
                Runner::V2(image?)
            }
        };
        Ok(Configured {
            module: self.clone(),
            description: description.clone(),
            runner,
            is_recorded: true,
        })
    }
}

/// A module that is ready to run. Several threads may run it at once.
pub struct Configured {
    module: Module,
    description: Arc<ModuleDescription>,
    runner: Runner,
    is_recorded: bool,
}

enum Runner {
    V1(Arc<v1::Program>),
    V2(Arc<v2::Image>),
}

impl Configured {
    pub fn description(&self) -> &ModuleDescription {
        &self.description
    }

    /// From now on, its runs leave no log line or count.
    pub fn stop_recording(&mut self) {
        self.is_recorded = false;
    }

    /// Runs a hook, and deducts the fuel used from `fuel`.
    ///
    /// # Errors
    ///
    /// [`CallError::Fault`] if the module fails, which it does identically on every member.
    pub fn run(
        &self,
        hook: Hook<'_>,
        access: Access,
        moment: Moment,
        fuel: &mut u64,
    ) -> Result<Finished, CallError> {
        let started = Instant::now();
        let before = *fuel;
        let mut lines = Lines::default();
        let result = self.run_checked(hook, access, moment, fuel, &mut lines);
        if !self.is_recorded {
            return result;
        }
        let (fuel, time) = (before - *fuel, started.elapsed());
        metrics().guest.fuel.inc_by(fuel);
        let (description, telemetry) = (&self.description, &self.module.inner.telemetry);
        let procedure = match hook {
            Hook::Call { procedure, .. } | Hook::Query { procedure, .. } => {
                Some((split_path(procedure).0, answer(&result)))
            }
            Hook::Admit(_) | Hook::React(_) | Hook::Timer { .. } => None,
        };
        let failed = result.is_err();
        let run = Run { export: hook.export(), procedure, failed, fuel, started, time };
        telemetry.record(&description.name, run);
        telemetry.log(&description.name, moment.index, lines);
        result
    }

    /// Like [`Self::run`], for a question of the host's own, which leaves no log line or count.
    ///
    /// # Errors
    ///
    /// See [`Self::run`].
    pub fn run_unrecorded(
        &self,
        hook: Hook<'_>,
        access: Access,
        moment: Moment,
        mut fuel: u64,
    ) -> Result<Finished, CallError> {
        self.run_checked(hook, access, moment, &mut fuel, &mut Lines::default())
    }

    fn run_checked(
        &self,
        hook: Hook<'_>,
        access: Access,
        moment: Moment,
        fuel: &mut u64,
        lines: &mut Lines,
    ) -> Result<Finished, CallError> {
        checked(match &self.runner {
            Runner::V1(program) => program.run(hook, access, moment, fuel, lines),
            Runner::V2(image) => image.run(hook, access, moment, fuel, lines),
        }?)
    }

    /// Logs and counts a warning about a request that was admitted.
    pub fn warn(&self, index: u64, warning: &str) {
        self.log(index, Level::Warn, warning);
        if self.is_recorded {
            metrics().modules.warnings.with_label_values(&[&self.description().name]).inc();
        }
    }

    /// Adds an error to the module's log that has no client to go to.
    pub fn log_error(&self, index: u64, error: &str) {
        self.log(index, Level::Error, error);
    }

    /// Adds a failure to the module's log. The module cannot log one that the host has found.
    pub fn log_failure(&self, index: u64, fault: &Fault) {
        self.log(index, Level::Warn, &format!("module failed: {fault}"));
    }

    fn log(&self, index: u64, level: Level, text: &str) {
        if !self.is_recorded {
            return;
        }
        let mut lines = Lines::default();
        lines.push(level, text);
        self.module.inner.telemetry.log(&self.description().name, index, lines);
    }
}

fn answer(result: &Result<Finished, CallError>) -> Answer {
    match result.as_ref().map(|finished| &finished.reply) {
        Ok(Ok(_)) => Answer::Accepted,
        Ok(Err(rejection)) if rejection.message.starts_with(WAIT_MARK) => Answer::Accepted,
        Ok(Err(rejection)) if rejection.code == UNIMPLEMENTED => Answer::Unknown,
        Ok(Err(_)) | Err(_) => Answer::Rejected,
    }
}

fn checked(finished: Finished) -> Result<Finished, CallError> {
    match &finished.reply {
        Ok(reply) if reply.body.len() > MODULE_RESULT_BYTES => {
            let message = format!("its answer is longer than {MODULE_RESULT_BYTES} bytes");
            return Err(Fault::new(message).into());
        }
        Ok(_) => {}
        Err(rejection) => rejection.check()?,
    }
    Ok(finished)
}
