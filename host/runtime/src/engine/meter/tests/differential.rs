//! Compares the meter with the fuel of wasmtime 48, with which the releases counted.
//!
//! Both run the same program on the same budgets. They must agree on the result or trap, on the
//! fuel that each import sees, and on what is left. To show where fuel is checked, each call of the
//! import in turn takes all of it away.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use wasmtime::component::{Component, Linker};
use wasmtime::{
    AsContextMut, Caller, Engine, Func, Global, InstanceAllocationStrategy, Module, Store,
    StoreContextMut, Trap,
};

use super::programs;
use crate::engine::address_space::GUEST_STACK_BYTES;
use crate::engine::depth::{self, DepthLimit};
use crate::engine::meter::{COUNTER_EXPORT, EXHAUSTED, counter_of, fuel_of, meter_module};
use crate::engine::ruleset::Ruleset;
use crate::engine::{GuestKind, compile_component, config};

/// Some programs do not end.
const FUEL: u64 = 30_000;
/// The calls of the import at which the fuel is taken away.
const PROBES: usize = 60;

#[repr(C)]
#[derive(Default)]
struct Data {
    counter: i64,
    /// The counter of a metered core module.
    global: Option<Global>,
    seen: Vec<u64>,
    /// The call of the import that takes the fuel away.
    drains_at: Option<usize>,
}

fn counter(cx: &mut StoreContextMut<'_, Data>) -> i64 {
    match (cx.get_fuel(), cx.data().global) {
        (Ok(fuel), _) => counter_of(fuel),
        (_, Some(global)) => global.get(cx).unwrap_i64(),
        (_, None) => cx.data().counter,
    }
}

fn set_fuel(cx: &mut StoreContextMut<'_, Data>, fuel: u64) {
    match (cx.set_fuel(fuel), cx.data().global) {
        (Ok(()), _) => {}
        (_, Some(global)) => global.set(cx, counter_of(fuel).into()).expect("it is mutable"),
        (_, None) => cx.data_mut().counter = counter_of(fuel),
    }
}

fn probe(mut cx: StoreContextMut<'_, Data>) {
    if cx.data().drains_at == Some(cx.data().seen.len()) {
        set_fuel(&mut cx, 0);
    }
    let fuel = fuel_of(counter(&mut cx));
    cx.data_mut().seen.push(fuel);
}

#[derive(Debug, PartialEq)]
pub struct Run {
    pub result: Result<u32, Trap>,
    seen: Vec<u64>,
    left: u64,
}

enum Code {
    Component(Component),
    Module(Module),
}

impl Code {
    fn run(&self, fuel: u64, drains_at: Option<usize>) -> Run {
        let engine = match self {
            Code::Component(component) => component.engine(),
            Code::Module(module) => module.engine(),
        };
        let mut store = Store::new(engine, Data { drains_at, ..Data::default() });
        let result = self.call(&mut store, fuel);
        let counter = counter(&mut store.as_context_mut());
        let result = result.map_err(|error| match error.downcast::<Trap>().expect("a trap") {
            Trap::UnreachableCodeReached if counter == EXHAUSTED => Trap::OutOfFuel,
            trap => trap,
        });
        Run { result, seen: store.into_data().seen, left: fuel_of(counter) }
    }

    /// A component's instantiation counts, and that of a core module does not.
    fn call(&self, store: &mut Store<Data>, fuel: u64) -> wasmtime::Result<u32> {
        match self {
            Code::Component(component) => {
                let mut linker = Linker::new(store.engine());
                linker.root().func_wrap("probe", |cx, ()| {
                    probe(cx);
                    Ok(())
                })?;
                set_fuel(&mut store.as_context_mut(), fuel);
                let instance = linker.instantiate(&mut *store, component)?;
                Ok(instance.get_typed_func::<(), (u32,)>(&mut *store, "run")?.call(store, ())?.0)
            }
            Code::Module(module) => {
                set_fuel(&mut store.as_context_mut(), u64::MAX);
                let import = |mut caller: Caller<'_, Data>| probe(caller.as_context_mut());
                let imports = [Func::wrap(&mut *store, import).into()];
                let instance = wasmtime::Instance::new(&mut *store, module, &imports)?;
                store.data_mut().global = instance.get_global(&mut *store, COUNTER_EXPORT);
                set_fuel(&mut store.as_context_mut(), fuel);
                instance.get_typed_func(&mut *store, "run")?.call(store, ())
            }
        }
    }
}

/// The two engines for one kind of guest under one ruleset.
pub struct Pair {
    kind: GuestKind,
    ruleset: Ruleset,
    own: Engine,
    reference: Engine,
}

impl Pair {
    pub fn new(kind: GuestKind, ruleset: Ruleset) -> Self {
        let mut config = config(kind, ruleset).expect("a configuration");
        // The pools allow one table in a core module, and the programs have two.
        config.allocation_strategy(InstanceAllocationStrategy::OnDemand);
        let own = Engine::new(&config).expect("an engine");
        config.consume_fuel(true).operator_cost(kind.prices(ruleset).for_wasmtime());
        Pair { kind, ruleset, own, reference: Engine::new(&config).expect("an engine") }
    }

    fn compile(&self, text: &str) -> wasmtime::Result<[Code; 2]> {
        let Pair { kind, ruleset, own, reference } = self;
        let (guest, is_core) = (wat::parse_str(text)?, *kind == GuestKind::InstrumentedModule);
        let counted = match ruleset {
            Ruleset::Original => guest.clone(),
            Ruleset::Bounded if is_core => depth::instrument(&guest, DepthLimit::CORE_MODULE)?,
            Ruleset::Bounded => depth::instrument_component(&guest)?,
        };
        if is_core {
            let metered = meter_module(&counted, &kind.prices(*ruleset))?;
            return Ok(
                [Module::new(own, metered)?, Module::new(reference, counted)?].map(Code::Module)
            );
        }
        let metered = compile_component(own, *kind, *ruleset, &guest)?;
        Ok([metered, Component::new(reference, counted)?].map(Code::Component))
    }

    /// Returns the run with all the fuel.
    pub fn compare(&self, text: &str, random: &mut StdRng) -> Run {
        let [own, reference] = self.compile(text).unwrap_or_else(|it| panic!("{it:#}\n{text}"));
        let compare = |fuel, drains_at| {
            let (found, expected) = (own.run(fuel, drains_at), reference.run(fuel, drains_at));
            assert_eq!(found, expected, "{fuel} units, drained at {drains_at:?}:\n{text}");
            found
        };
        let whole = compare(FUEL, None);
        let used = FUEL - whole.left;
        for probe in 0..whole.seen.len().min(PROBES) {
            compare(FUEL, Some(probe));
        }
        for _ in 0..8 {
            compare(random.random_range(0..=used.min(200)), None);
            compare(random.random_range(0..=used), None);
        }
        whole
    }
}

/// A component around the fields of a core module, and of one that imports its table and memory.
pub fn component(fields: &str, second: &str) -> String {
    format!(
        r#"(component
            (import "probe" (func $probe))
            (core func $probe (canon lower (func $probe)))
            (core module $first {fields})
            (core instance $first
                (instantiate $first (with "host" (instance (export "probe" (func $probe))))))
            (core module $second {second})
            (core instance (instantiate $second (with "first" (instance $first))))
            (func (export "run") (result u32) (canon lift (core func $first "run"))))"#
    )
}

fn second_module(random: &mut StdRng) -> String {
    let imports = r#"(import "first" "table" (table 20 funcref)) (import "first" "memory" (memory 1))
        (func $idle)"#;
    let elements = "$idle ".repeat(random.random_range(0..18));
    match random.random_range(0..4) {
        0 => format!("{imports} (elem (i32.const 3) func {elements})"),
        1 => format!(r#"{imports} (data (i32.const 300) "imported")"#),
        _ => String::new(),
    }
}

#[test]
fn random_programs_use_the_fuel_of_wasmtime_48() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let seeds: Vec<u64> = match (number("INSTAR_SEED"), number("INSTAR_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).map(|_| rand::random()).collect(),
        (None, None) => (0..150).collect(),
    };
    let kinds = [GuestKind::Machine, GuestKind::Module, GuestKind::InstrumentedModule];
    let pairs = Ruleset::ALL.map(|ruleset| kinds.map(|kind| Pair::new(kind, ruleset)));
    for seed in seeds {
        println!("INSTAR_SEED={seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let pair = &pairs[random.random_range(0..2)][random.random_range(0..3)];
        let text = if pair.kind == GuestKind::InstrumentedModule {
            format!("(module {})", programs::fields(random, false))
        } else {
            component(&programs::fields(random, true), &second_module(random))
        };
        pair.compare(&text, random);
    }
}

/// Before `Ruleset::Bounded`, native frames decide where the stack overflows.
#[test]
fn native_frames_keep_about_their_size() {
    for kind in [GuestKind::Module, GuestKind::InstrumentedModule] {
        let pair = Pair::new(kind, Ruleset::Original);
        for live in [0, 1, 2, 3, 4, 5, 6, 7, 10, 40] {
            let loads = (0..live).map(|at| format!("(i32.load (i32.const {at}))"));
            let (loads, sums) = (loads.collect::<String>(), "(i32.add)".repeat(live));
            let fields = format!(
                r#"(import "host" "probe" (func $probe)) (memory 1)
                (func $run (export "run") (result i32) {loads} (call $probe) (call $run) {sums})"#
            );
            let is_core = kind == GuestKind::InstrumentedModule;
            let text = if is_core { format!("(module {fields})") } else { component(&fields, "") };
            let [own, reference] = pair.compile(&text).expect("valid code").map(|code| {
                let run = code.run(1 << 40, None);
                assert_eq!(run.result, Err(Trap::StackOverflow));
                GUEST_STACK_BYTES / run.seen.len()
            });
            assert!(own.abs_diff(reference) <= 16, "{own} bytes, not {reference}:\n{text}");
        }
    }
}
