//! Modules: components that implement `wit/module/` and run as part of applying an entry.
//!
//! - Every call gets a fresh instance, so a module keeps only what it writes.
//! - Reads cost fuel, including the state machine's work to serve them. One budget covers all
//!   modules in an entry: the caller passes the remainder in, and each call deducts from it.
//! - Writes are returned to the caller ([`Written`]), never stored here.

mod abi;
mod host_state;
mod imports;
mod telemetry;
mod types;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use wasmtime::Engine;
use wasmtime::component::{
    Component, ComponentExportIndex, ComponentNamedList, InstancePre, Lift, Linker, Lower,
};

pub(in crate::runtime) use host_state::ModuleState;
pub(in crate::runtime) use imports::add_to_linker;
use telemetry::Run;
pub use telemetry::{Export, Line, Page, Telemetry, Usage};
pub use types::{
    Access, Hooks, KeyValue, Keys, ModuleDescription, Moment, Operation, TouchedKey, Written,
};

use instar_config::limits::{MACHINE_NAME_BYTES, MODULE_FUEL, MODULE_RESULT_BYTES};

use super::engine::validate::is_name;
use super::sandbox::Instance;
use super::sandbox::abi::Rejection as RawRejection;
use super::{CallError, Fault, Rejection, RuntimeError};
use crate::metrics::metrics;

const PACKAGE: &str = "instar:module";
const VERSION: &str = "1.0.0";
const INTERFACES: [&str; 3] = ["kv", "store", "log"];

/// The fully qualified name of an interface.
fn interface(name: &str) -> String {
    format!("{PACKAGE}/{name}@{VERSION}")
}

/// A compiled module. Clones share the compiled code.
#[derive(Clone)]
pub struct Module {
    inner: Arc<Inner>,
}

struct Inner {
    pre: InstancePre<ModuleState>,
    exports: Exports,
    description: ModuleDescription,
    digest: [u8; 32],
    telemetry: Arc<Telemetry>,
}

struct Exports {
    describe: ComponentExportIndex,
    call: ComponentExportIndex,
    admit: ComponentExportIndex,
    react: ComponentExportIndex,
}

type CallParameters = (String, Vec<u8>, abi::Moment);
type CallResult = (Result<Vec<u8>, RawRejection>,);
type AdmitParameters = (Vec<abi::OperationCase>, abi::Moment);
type AdmitResult = (Result<(), RawRejection>,);
type ReactParameters = (Vec<abi::Event>, abi::Moment);

impl Module {
    pub(in crate::runtime) fn new(
        engine: &Engine,
        linker: &Linker<ModuleState>,
        digest: [u8; 32],
        compiled: &Component,
        telemetry: &Arc<Telemetry>,
    ) -> Result<Self, RuntimeError> {
        check_imports(engine, compiled)?;
        let find = |name| {
            compiled.get_export_index(None, name).ok_or_else(|| RuntimeError::ModuleExport {
                name,
                reason: "it is missing".to_owned(),
            })
        };
        let exports = Exports {
            describe: find("describe")?,
            call: find("call")?,
            admit: find("admit")?,
            react: find("react")?,
        };
        let pre = linker
            .instantiate_pre(compiled)
            .map_err(|error| RuntimeError::Invalid(format!("{error:#}")))?;
        let description = describe(&pre, &exports)?;
        let telemetry = telemetry.clone();
        Ok(Module { inner: Arc::new(Inner { pre, exports, description, digest, telemetry }) })
    }

    /// The SHA-256 of the component.
    pub fn digest(&self) -> [u8; 32] {
        self.inner.digest
    }

    pub fn description(&self) -> &ModuleDescription {
        &self.inner.description
    }

    /// Calls a procedure. The writes are valid only if the response is not a rejection.
    ///
    /// # Errors
    ///
    /// [`CallError::Fault`] if the module fails, which it does identically on every member.
    pub fn call(
        &self,
        access: Access,
        (procedure, argument): (String, &[u8]),
        moment: Moment,
        fuel: &mut u64,
    ) -> Result<(Result<Bytes, Rejection>, Written), CallError> {
        let parameters: CallParameters = (procedure, argument.to_vec(), moment.into());
        let run = (Export::Call, moment.index, fuel);
        let (reply, written) = self.run::<_, CallResult>(access, run, parameters)?;
        if reply.0.as_ref().is_ok_and(|body| body.len() > MODULE_RESULT_BYTES) {
            let message = format!("its answer is longer than {MODULE_RESULT_BYTES} bytes");
            return Err(Fault::new(message).into());
        }
        Ok((checked(reply.0)?.map(Bytes::from), written))
    }

    /// Asks the module whether to admit the operations.
    ///
    /// # Errors
    ///
    /// See [`Self::call`].
    pub fn admit(
        &self,
        access: Access,
        operations: Vec<Operation>,
        moment: Moment,
        fuel: &mut u64,
    ) -> Result<Result<(), Rejection>, CallError> {
        let run = (Export::Admit, moment.index, fuel);
        let operations = operations.into_iter().map(abi::OperationCase::from).collect();
        let parameters: AdmitParameters = (operations, moment.into());
        let (reply, _) = self.run::<_, AdmitResult>(access, run, parameters)?;
        checked(reply.0)
    }

    /// Notifies the module of an entry's changes, and returns the writes that it adds.
    ///
    /// # Errors
    ///
    /// See [`Self::call`].
    pub fn react(
        &self,
        access: Access,
        events: Vec<TouchedKey>,
        moment: Moment,
        fuel: &mut u64,
    ) -> Result<Written, CallError> {
        let run = (Export::React, moment.index, fuel);
        let events = events.into_iter().map(abi::Event::from).collect();
        let parameters: ReactParameters = (events, moment.into());
        self.run::<_, ()>(access, run, parameters).map(|((), written)| written)
    }

    /// Calls `export` for the entry at `index`, and deducts the fuel used from `left`.
    fn run<P, R>(
        &self,
        access: Access,
        (export, index, left): (Export, u64, &mut u64),
        parameters: P,
    ) -> Result<(R, Written), CallError>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift + 'static,
    {
        let started = Instant::now();
        let Inner { pre, exports, description, telemetry, .. } = &*self.inner;
        let (may_write, function) = match export {
            Export::Call => (true, &exports.call),
            Export::Admit => (false, &exports.admit),
            Export::React => (true, &exports.react),
        };
        let state = ModuleState::new(&description.name, Some(access), may_write, *left);
        let mut instance = Instance::new(pre, state)?;
        let function = instance.export::<P, R>(function)?;
        let result = instance.call(&function, parameters);
        let fuel = instance.fuel_used();
        *left = left.saturating_sub(fuel);
        metrics().guest.fuel.inc_by(fuel);
        let mut state = instance.into_state();
        let (failed, lines) = (result.is_err(), std::mem::take(&mut state.lines));
        let time = started.elapsed();
        telemetry.record(&description.name, Run { export, index, failed, fuel, time, lines });
        Ok((result?, state.into_written()))
    }
}

fn checked<T>(reply: Result<T, RawRejection>) -> Result<Result<T, Rejection>, CallError> {
    let reply = reply.map_err(Rejection::from);
    if let Err(rejection) = &reply {
        rejection.check()?;
    }
    Ok(reply)
}

/// Checks that the module imports only the module interfaces.
fn check_imports(engine: &Engine, component: &Component) -> Result<(), RuntimeError> {
    let allowed = INTERFACES.map(interface);
    for (name, _) in component.component_type().imports(engine) {
        if !allowed.iter().any(|it| it == name) {
            return Err(RuntimeError::ModuleImport { name: name.to_owned() });
        }
    }
    Ok(())
}

/// Type-checks the exports and calls `describe`.
fn describe(
    pre: &InstancePre<ModuleState>,
    exports: &Exports,
) -> Result<ModuleDescription, RuntimeError> {
    let wrong = |name| {
        move |error: wasmtime::Error| RuntimeError::ModuleExport {
            name,
            reason: format!("{error:#}"),
        }
    };
    let state = ModuleState::new("", None, false, MODULE_FUEL);
    let mut instance = Instance::new(pre, state)?;
    let it = &mut instance;
    it.typed::<CallParameters, CallResult>(&exports.call).map_err(wrong("call"))?;
    it.typed::<AdmitParameters, AdmitResult>(&exports.admit).map_err(wrong("admit"))?;
    it.typed::<ReactParameters, ()>(&exports.react).map_err(wrong("react"))?;
    let describe =
        it.typed::<(), (abi::Description,)>(&exports.describe).map_err(wrong("describe"))?;
    let (description,) = instance.call(&describe, ())?;
    for (what, text) in [("name", &description.name), ("version", &description.version)] {
        // Names are used in paths.
        if !is_name(text) || text.contains('/') {
            let reason = format!(
                "its {what} is {text:?}, and not 1 to {MACHINE_NAME_BYTES} printable ASCII characters without spaces or slashes"
            );
            return Err(RuntimeError::Description(reason));
        }
    }
    let serves = Hooks {
        call: description.serves.contains(abi::Served::CALL),
        admit: description.serves.contains(abi::Served::ADMIT),
        react: description.serves.contains(abi::Served::REACT),
    };
    Ok(ModuleDescription { name: description.name, version: description.version, serves })
}

impl From<Moment> for abi::Moment {
    fn from(moment: Moment) -> Self {
        abi::Moment { index: moment.index, time_ms: moment.time_ms, revision: moment.revision }
    }
}
