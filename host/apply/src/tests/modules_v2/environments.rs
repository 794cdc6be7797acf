//! Finalising the upgrade to bounded guests while modules are enabled.

use instar_config::Environment::{V6, V8};

use super::fixture::{Fixture, PROBE};

/// A module whose procedures store beyond `memory.size`, as its `init` does if `in_init` is set.
fn careless(in_init: bool) -> Vec<u8> {
    let store = "(i32.store (i32.const 70000) (i32.const 1))";
    let init = if in_init { store } else { "" };
    let text = format!(
        r#"(module (memory 1)
            (data (i32.const 100) "\80\00\00\00\05\00\00\00\85\00\00\00\01\00\00\00\01")
            (data (i32.const 128) "probe1")
            (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
            (func (export "describe") (result i32) (i32.const 100))
            (func (export "init") (param i32 i32) (result i32) {init} (i32.const 16))
            (func (export "call") (param i32 i32 i32 i32 i64 i64 i64) (result i32) {store} (i32.const 16))
            (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable)
            (func (export "admit") (param i32 i32 i64 i64 i64) (result i32) unreachable)
            (func (export "react") (param i32 i32 i64 i64 i64))
            (func (export "on-timer") (param i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable))"#
    );
    wat::parse_str(text).expect("valid text")
}

#[test]
fn entry_after_the_upgrade_runs_bounded_code() {
    let mut fixture = Fixture::with(&careless(false), V6);
    fixture.accept(|log| log.call(PROBE, "store", ""));
    fixture.accept(|log| log.settle(Some(V6), V8));
    assert_eq!(fixture.replica.machines.active().environment(), V8);
    let failure = fixture.apply(|log| log.call(PROBE, "store", "")).expect_err("a trap");
    assert!(failure.message.contains("out of bounds"), "{failure:?}");
    fixture.accept(|log| log.put("/key", "value"));
}

#[test]
fn upgrade_is_rejected_while_an_enabled_module_cannot_start_in_it() {
    let mut fixture = Fixture::with(&careless(true), V6);
    let rejection = fixture.apply(|log| log.settle(Some(V6), V8)).expect_err("`init` traps");
    assert!(rejection.message.contains("disable the module"), "{rejection:?}");
    fixture.accept(|log| log.call(PROBE, "store", ""));
    fixture.accept(|log| log.disable_module(PROBE));
    fixture.accept(|log| log.settle(Some(V6), V8));
}
