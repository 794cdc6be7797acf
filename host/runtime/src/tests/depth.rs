//! The depth at which a component overflows its stack, as a state machine and as a version 1 module.

use std::hint::black_box;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use wasmtime::component::{ComponentExportIndex, InstancePre, Linker};
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::depth::{DepthLimit, instrument, instrument_component};
use crate::engine::rewrite::RewriteError;
use crate::engine::ruleset::Ruleset;
use crate::engine::{GuestKind, REWRITE_VERSION, compile_component, engine, rewrite_component};
use crate::sandbox::{CallState, Instance, StoreData};
use crate::{Budgets, CallError};

/// `run` recurses in the way that its first argument selects: directly, or in the `realloc` for
/// the result of one of two imports. The host's frames for these have different sizes.
const COMPONENT: &str = r#"(component
    (import "flat" (func $flat (result string)))
    (import "nested" (func $nested (result (list (list (list string))))))
    (core module $recursion
        (memory (export "memory") 1)
        (global $depth (export "depth") (mut i32) (i32.const 0))
        (func $recurse (param i32)
            (if (local.get 0) (then (call $recurse (i32.sub (local.get 0) (i32.const 1))))))
        (func (export "realloc") (param i32 i32 i32 i32) (result i32)
            (call $recurse (global.get $depth)) (i32.const 64)))
    (core instance $recursion (instantiate $recursion))
    (alias core export $recursion "memory" (core memory $memory))
    (alias core export $recursion "realloc" (core func $realloc))
    (core func $flat (canon lower (func $flat) (memory $memory) (realloc $realloc)))
    (core func $nested (canon lower (func $nested) (memory $memory) (realloc $realloc)))
    (core module $main
        (import "own" "depth" (global $depth (mut i32)))
        (import "own" "realloc" (func $realloc (param i32 i32 i32 i32) (result i32)))
        (import "host" "flat" (func $flat (param i32)))
        (import "host" "nested" (func $nested (param i32)))
        (func (export "run") (param $way i32) (param $levels i32)
            (global.set $depth (local.get $levels))
            (block (block (block (br_table 0 1 2 (local.get $way)))
                    (drop (call $realloc (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 0)))
                    (return))
                (return (call $flat (i32.const 8))))
            (call $nested (i32.const 8))))
    (core instance $main (instantiate $main
        (with "own" (instance $recursion))
        (with "host" (instance (export "flat" (func $flat)) (export "nested" (func $nested))))))
    (func (export "run") (param "way" u32) (param "levels" u32)
        (canon lift (core func $main "run"))))"#;
const WAYS: [u32; 3] = [0, 1, 2];

#[repr(C)]
struct State(CallState);

impl StoreData for State {
    fn call_state(&mut self) -> &mut CallState {
        &mut self.0
    }
}

struct Guest(InstancePre<State>, ComponentExportIndex);

impl Guest {
    fn new(kind: GuestKind, ruleset: Ruleset) -> wasmtime::Result<Self> {
        let engine = engine(kind, ruleset)?;
        let component = compile_component(&engine, kind, ruleset, &wat::parse_str(COMPONENT)?)?;
        let mut linker = Linker::new(&engine);
        linker.root().func_wrap("flat", |_, ()| Ok(("text",)))?;
        linker.root().func_wrap("nested", |_, ()| Ok((vec![vec![vec!["text"]]],)))?;
        let run = component.get_export_index(None, "run").expect("it is exported");
        Ok(Guest(linker.instantiate_pre(&component)?, run))
    }

    fn fits(&self, way: u32, levels: u32, is_async: bool) -> bool {
        let mut instance =
            Instance::new(&self.0, State(CallState::new(Budgets::PINNED.brief))).unwrap();
        let run = instance.export::<_, ()>(&self.1).unwrap();
        let result = if is_async {
            pin!(instance.call_async(&run, (way, levels)))
                .poll(&mut Context::from_waker(Waker::noop()))
        } else {
            Poll::Ready(instance.call(&run, (way, levels)))
        };
        match result {
            Poll::Ready(Ok(())) => true,
            Poll::Ready(Err(CallError::Fault(it))) if it.to_string().ends_with("deeply") => false,
            other => panic!("{other:?}"),
        }
    }

    /// The fewest levels that overflow.
    fn depth(&self, way: u32, is_async: bool) -> usize {
        Vec::from_iter(0..40_000).partition_point(|levels| self.fits(way, *levels, is_async))
    }
}

/// Runs `work` below `frames` frames of at least a kilobyte.
fn deep_in_the_host<T>(frames: usize, work: &dyn Fn() -> T) -> T {
    let frame = black_box([0_u8; 1 << 10]);
    let result = if frames == 0 { work() } else { deep_in_the_host(frames - 1, work) };
    black_box(&frame);
    result
}

#[test]
fn guest_alone_decides_the_depth() {
    for (kind, is_async) in
        [(GuestKind::Machine, false), (GuestKind::Machine, true), (GuestKind::Module, false)]
    {
        let guest = Guest::new(kind, Ruleset::Bounded).unwrap();
        for frames in [0, 1, 1_000] {
            let depths = deep_in_the_host(frames, &|| WAYS.map(|way| guest.depth(way, is_async)));
            assert_eq!(depths, [13_442; 3], "a change needs a new Environment");
        }
    }
}

/// Another build has other host frames, and therefore other depths.
#[test]
fn host_frames_affect_the_depth_in_earlier_environments() {
    let guest = Guest::new(GuestKind::Machine, Ruleset::Original).unwrap();
    let depths = WAYS.map(|way| guest.depth(way, false));
    assert!(depths[0] > depths[1], "{depths:?}");
}

#[test]
fn instrumentation_is_pinned() {
    let instrumented = instrument_component(&wat::parse_str(COMPONENT).unwrap()).unwrap();
    assert_eq!(xxh3_64(&instrumented), 0x869ccfe7171b5e6d, "a change needs a new Environment");
}

/// Cached code of components is found by their hash and this version.
#[test]
fn rewrite_version_covers_the_added_code() {
    let component = wat::parse_str(COMPONENT).unwrap();
    let rewritten = rewrite_component(GuestKind::Machine, Ruleset::Bounded, &component).unwrap();
    assert_eq!(
        (REWRITE_VERSION, xxh3_64(&rewritten)),
        (2, 0x9362514c00218fc9),
        "raise the version"
    );
}

#[test]
fn guest_can_neither_reach_the_count_nor_imitate_an_overflow() {
    for body in ["(global.set 0 (i32.const 1))", "(drop (ref.as_non_null (ref.null func)))"] {
        let wasm = wat::parse_str(format!("(module (func {body}))")).unwrap();
        let result = instrument(&wasm, DepthLimit::COMPONENT);
        assert!(matches!(result, Err(RewriteError::Invalid(_))), "{body}");
    }
}

#[test]
fn huge_frames_and_deep_nesting_are_rejected() {
    let values = "(drop (i8x16.splat (i32.const 0)))".repeat(110_000);
    let huge = format!("(component (component (core module (func {values}))))");
    let result = instrument_component(&wat::parse_str(huge).unwrap());
    assert!(matches!(result, Err(RewriteError::FrameTooLarge { function: 0, .. })));
    let nested = "(component ".repeat(17) + &")".repeat(17);
    let result = instrument_component(&wat::parse_str(nested).unwrap());
    assert!(matches!(result, Err(RewriteError::TooDeeplyNested)));
}
