//! Runs any core module with the instrumentation and the engine of bounded guests, without the
//! module interface.

use wasmtime::{Instance, Module, Store, Val};

use super::super::instrument::START;
use super::super::state::State;
use super::super::{memory, prepare};
use super::{instrumented_engine, validator};
use crate::engine::depth::{self, DepthLimit};
use crate::engine::meter::{COUNTER_EXPORT, meter_module};
use crate::engine::prices::Prices;
use crate::engine::ruleset::Ruleset;
use crate::engine::stack::GuestStack;
use crate::limits::MODULE_MAX_MEMORY_BYTES;

pub struct Plain {
    pub store: Store<State>,
    pub instance: Instance,
    /// If not, the code is that of a state machine: it only counts its stack and its fuel.
    pub is_version_2: bool,
}

impl Plain {
    /// Instruments it as a version 2 module, unless it uses what those may not.
    pub fn new(wasm: &[u8]) -> wasmtime::Result<Self> {
        let engine = instrumented_engine(Ruleset::Bounded);
        let prepared = prepare(validator(), wasm, Ruleset::Bounded).ok();
        let is_version_2 = prepared.is_some();
        let code = match prepared {
            Some(code) => code,
            None => {
                let counted = depth::instrument(wasm, DepthLimit::COMPONENT)?;
                meter_module(&counted, &Prices::of_modules(Ruleset::Bounded))?
            }
        };
        let module = Module::new(engine, code)?;
        let mut store = Store::new(engine, State::default());
        let instance = GuestStack::of(engine).run(|| Instance::new(&mut store, &module, &[]))??;
        store.data_mut().counter = instance.get_global(&mut store, COUNTER_EXPORT);
        if is_version_2 {
            memory::set_up(&instance, &mut store, MODULE_MAX_MEMORY_BYTES, Ruleset::Bounded)?;
        }
        let mut plain = Plain { store, instance, is_version_2 };
        if module.get_export(START).is_some() {
            plain.call(START, &[])?;
        }
        Ok(plain)
    }

    pub fn call(&mut self, name: &str, arguments: &[Val]) -> wasmtime::Result<Vec<Val>> {
        let function = self.instance.get_func(&mut self.store, name).expect("it is exported");
        let mut results = vec![Val::I32(0); function.ty(&self.store).results().len()];
        let stack = GuestStack::of(self.store.engine());
        stack.run(|| function.call(&mut self.store, arguments, &mut results))??;
        Ok(results)
    }
}
