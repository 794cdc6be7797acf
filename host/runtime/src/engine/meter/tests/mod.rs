//! Guests of unusual shapes. The prices are pinned by `apply/src/tests/fuel_corpus`.

mod differential;
mod programs;

use differential::{Pair, component};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::{COUNTER_EXPORT, HOST_IMPORT, meter_module, meter_part};
use crate::engine::rewrite::RewriteError;
use crate::engine::ruleset::Ruleset;
use crate::engine::{GuestKind, rewrite_component};

const SEVEN: &str = r#"(import "host" "probe" (func $probe))
    (func (export "run") (result i32) (call $probe) (i32.const 7))"#;

fn compare(text: &str) {
    for ruleset in Ruleset::ALL {
        let run =
            Pair::new(GuestKind::Module, ruleset).compare(text, &mut StdRng::seed_from_u64(0));
        assert_eq!(run.result, Ok(7));
    }
}

fn rewrite(text: &str) -> Result<Vec<u8>, RewriteError> {
    rewrite_component(GuestKind::Machine, Ruleset::Original, &wat::parse_str(text).unwrap())
}

#[test]
fn function_with_the_most_locals_is_metered() {
    let locals = "i32 ".repeat(50_000);
    let fields = format!(
        r#"(import "host" "probe" (func $probe)) (memory 1)
        (func $full (result i32) (local {locals})
            (memory.fill (i32.const 0) (i32.const 7) (memory.size)) (call $probe)
            (i32.load (i32.const 0)))
        (func (export "run") (result i32) (local {locals}) (drop (call $full)) (call $full))"#
    );
    compare(&component(&fields, ""));
}

#[test]
fn nested_component_shares_the_counter() {
    let inner = component(SEVEN, "").replacen("(component", "(component $inner", 1);
    compare(&format!(
        r#"(component
            (type $number u32)
            (type (instance (alias outer 1 $number (type $own)) (export "f" (func (result $own)))))
            (import "probe" (func $probe))
            {inner}
            (instance $inner (instantiate $inner (with "probe" (func $probe))))
            (export "run" (func $inner "run")))"#
    ));
}

#[test]
fn guest_cannot_reach_the_counter() {
    let import = format!(r#"(import "{HOST_IMPORT}" "store-data-address" (func (result i64)))"#);
    for text in [
        format!("(component (core module {import}) (core instance (instantiate 0)))"),
        "(component (core module (func (drop (call 1)))))".to_owned(),
        "(component (core module (func (drop (local.get 0)))))".to_owned(),
        "(component (core module (func (drop (global.get 0)))))".to_owned(),
        "(component (core func (canon lower (func 0))))".to_owned(),
        r#"(component (alias core export 0 "u64-native-store" (core func)))"#.to_owned(),
    ] {
        assert!(matches!(rewrite(&text), Err(RewriteError::Invalid(_))), "{text}");
    }
    let unused = rewrite(&format!("(component (core module {import}))"));
    assert!(matches!(unused, Err(RewriteError::ReservedImport(_))));
    let named = format!(r#"(import "{HOST_IMPORT}" (instance))"#);
    for text in [format!("(component {named})"), format!("(component (component {named}))")] {
        let error = wasmtime::wasmparser::validate(&rewrite(&text).unwrap()).err().expect(&text);
        assert!(error.message().contains("conflicts with previous name"), "{error}");
    }
}

#[test]
fn export_with_the_counters_name_is_rejected() {
    let core = wat::parse_str(format!(r#"(module (func (export "{COUNTER_EXPORT}")))"#)).unwrap();
    let metered = meter_module(&core, &GuestKind::Machine.prices(Ruleset::Bounded));
    assert!(matches!(metered, Err(RewriteError::ReservedExport(_))));
}

#[test]
fn calls_between_components_are_rejected() {
    let callee = r#"(core module $m (func (export "f"))) (core instance $m (instantiate $m))
        (func $f (export "f") (canon lift (core func $m "f")))"#;
    let caller =
        r#"(component $caller (import "f" (func $f)) (core func (canon lower (func $f))))"#;
    for text in [
        format!("(component {callee} (core func (canon lower (func $f))))"),
        format!(
            r#"(component {caller} {callee} (instance (instantiate $caller (with "f" (func $f)))))"#
        ),
    ] {
        assert!(matches!(rewrite(&text), Err(RewriteError::Composed)), "{text}");
    }
}

#[test]
fn function_that_outgrows_the_limit_is_named() {
    let text = format!("(module (func) (func {}))", "call 0 ".repeat(400_000));
    let prices = GuestKind::Machine.prices(Ruleset::Original);
    let result = meter_part(&wat::parse_str(text).unwrap(), &prices);
    assert!(matches!(result, Err(RewriteError::FunctionTooLarge { function: 1, .. })));
}
