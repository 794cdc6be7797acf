//! Version 1 of the module interface, which stored modules may have: a component that gets a fresh
//! instance for every call.
//!
//! Its results are part of released environments, so its limits, fuel costs and texts must not
//! change.

mod abi;
mod imports;

use imports::{INTERFACES, interface};
pub(crate) use imports::{ModuleState, add_to_linker};
use wasmtime::Engine;
use wasmtime::component::{
    Component, ComponentExportIndex, ComponentNamedList, InstancePre, Lift, Linker, Lower,
};

use super::log::Lines;
use super::session::{Session, WriteLimits};
use super::types::{Access, Finished, Hook, Hooks, ModuleDescription, Moment, Reply};
use crate::limits::{MODULE_FUEL, MODULE_MEMORY_BYTES};
use crate::sandbox::Instance;
use crate::sandbox::abi::Rejection as RawRejection;
use crate::{CallError, Rejection, RuntimeError};

/// gRPC's `UNIMPLEMENTED`.
const UNIMPLEMENTED: u32 = 12;

type CallParameters = (String, Vec<u8>, abi::Moment);
type CallResult = (Result<Vec<u8>, RawRejection>,);
type AdmitParameters = (Vec<abi::OperationCase>, abi::Moment);
type AdmitResult = (Result<(), RawRejection>,);
type ReactParameters = (Vec<abi::Event>, abi::Moment);

/// A linked component.
pub(crate) struct Program {
    pre: InstancePre<ModuleState>,
    describe: ComponentExportIndex,
    call: ComponentExportIndex,
    admit: ComponentExportIndex,
    react: ComponentExportIndex,
}

impl Program {
    pub fn new(
        engine: &Engine,
        linker: &Linker<ModuleState>,
        compiled: &Component,
    ) -> Result<Self, RuntimeError> {
        check_imports(engine, compiled)?;
        let find = |name| {
            compiled.get_export_index(None, name).ok_or_else(|| RuntimeError::ModuleExport {
                name,
                reason: "it is missing".to_owned(),
            })
        };
        Ok(Program {
            describe: find("describe")?,
            call: find("call")?,
            admit: find("admit")?,
            react: find("react")?,
            pre: linker
                .instantiate_pre(compiled)
                .map_err(|error| RuntimeError::Invalid(format!("{error:#}")))?,
        })
    }

    /// Type-checks the exports and calls `describe`.
    pub(super) fn describe(&self) -> Result<ModuleDescription, RuntimeError> {
        let wrong = |name| {
            move |error: wasmtime::Error| RuntimeError::ModuleExport {
                name,
                reason: format!("{error:#}"),
            }
        };
        let state = ModuleState::new(Session::without_state(), MODULE_FUEL);
        let mut instance = Instance::new(&self.pre, state)?;
        let it = &mut instance;
        it.typed::<CallParameters, CallResult>(&self.call).map_err(wrong("call"))?;
        it.typed::<AdmitParameters, AdmitResult>(&self.admit).map_err(wrong("admit"))?;
        it.typed::<ReactParameters, ()>(&self.react).map_err(wrong("react"))?;
        let describe =
            it.typed::<(), (abi::Description,)>(&self.describe).map_err(wrong("describe"))?;
        let (abi::Description { name, version, serves },) = instance.call(&describe, ())?;
        let serves = Hooks {
            call: serves.contains(abi::Served::CALL),
            admit: serves.contains(abi::Served::ADMIT),
            react: serves.contains(abi::Served::REACT),
        };
        Ok(ModuleDescription {
            name,
            version,
            serves,
            interface: 1,
            queries_ignore_time: false,
            notices_enabling: false,
        })
    }

    pub(super) fn run(
        &self,
        hook: Hook<'_>,
        access: Access,
        moment: Moment,
        fuel: &mut u64,
        lines: &mut Lines,
    ) -> Result<Finished, CallError> {
        let session =
            Session::new(access, hook.export(), WriteLimits::VERSION_1, MODULE_MEMORY_BYTES);
        let mut instance = Instance::new(&self.pre, ModuleState::new(session, *fuel))?;
        let reply = self.call_hook(&mut instance, hook, moment);
        *fuel = fuel.saturating_sub(instance.fuel_used());
        let state = instance.into_state();
        *lines = state.lines;
        Ok(Finished { reply: reply?, written: state.session.into_written(), wall_time_ms: None })
    }

    fn call_hook(
        &self,
        instance: &mut Instance<ModuleState>,
        hook: Hook<'_>,
        Moment { index, time_ms, revision }: Moment,
    ) -> Result<Result<Reply, Rejection>, CallError> {
        let moment = abi::Moment { index, time_ms, revision };
        Ok(match hook {
            Hook::Call { procedure, argument } => {
                let parameters: CallParameters = (procedure.to_owned(), argument.to_vec(), moment);
                let (reply,): CallResult = call(instance, &self.call, parameters)?;
                reply
                    .map(|body| Reply { body: body.into(), ..Reply::default() })
                    .map_err(Into::into)
            }
            Hook::Admit(operations) => {
                let operations = operations.iter().cloned().map(Into::into).collect();
                let parameters: AdmitParameters = (operations, moment);
                let (reply,): AdmitResult = call(instance, &self.admit, parameters)?;
                reply.map(|()| Reply::default()).map_err(Into::into)
            }
            Hook::React(events) => {
                let events = events.iter().cloned().map(Into::into).collect();
                let parameters: ReactParameters = (events, moment);
                let () = call(instance, &self.react, parameters)?;
                Ok(Reply::default())
            }
            Hook::Query { .. } | Hook::Timer { .. } => Err(Rejection {
                code: UNIMPLEMENTED,
                message: "instar: this module is built for version 1 of the module interface, \
                          which has no queries or timers"
                    .to_owned(),
            }),
        })
    }
}

fn call<P, R>(
    instance: &mut Instance<ModuleState>,
    export: &ComponentExportIndex,
    parameters: P,
) -> Result<R, CallError>
where
    P: ComponentNamedList + Lower,
    R: ComponentNamedList + Lift + 'static,
{
    let function = instance.export::<P, R>(export)?;
    instance.call(&function, parameters)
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
