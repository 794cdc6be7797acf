//! An uploaded module, which the host validates and instruments. The result must be valid
//! WebAssembly.

use std::sync::LazyLock;

use instar_runtime::parsers::BareEngines;

use super::Target;

pub const TARGET: Target = Target { name: "module-code", max_bytes: 1_024, seeds, check };

/// A module may leave no room for the added locals and exports. The compiler then rejects it.
const CONFLICTS: [&str; 2] = ["too many locals", "duplicate export name `instar:"];

/// Has every section, and every kind of instruction that is rewritten.
const ITEMS: &str = r#"
    (import "instar:module/log@2.0.0" "write" (func (param i32 i32 i32)))
    (memory 1) (table 1 funcref) (global (mut i32) (i32.const 0))
    (elem (i32.const 0) 1) (data "passive") (data (i32.const 8) "active") (start 1)
    (func (local i64)
        (i64.store offset=5000 (memory.size) (local.get 0))
        (f32.store (global.get 0) (f32.const 1))
        (v128.store8_lane 0 (i32.const 0) (v128.const i64x2 1 2))
        (memory.fill (i32.const 0) (i32.const 1) (i32.const 2))
        (memory.copy (i32.const 0) (i32.const 1) (i32.const 2))
        (memory.init 0 (i32.const 0) (i32.const 1) (i32.const 2))
        (loop (br_if 0 (memory.grow (i32.const 1))))
        (call_indirect (i32.const 0)))
    (func (export "on-timer"))"#;

static ENGINES: LazyLock<BareEngines> = LazyLock::new(|| BareEngines::new().expect("engines"));

fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        format!("(module {ITEMS})"),
        r#"(module (memory 1) (func (export "on-timer")))"#.to_owned(),
    ];
    texts.iter().map(|text| wat::parse_str(text).expect("valid text")).collect()
}

fn check(upload: &[u8]) -> bool {
    let Some(instrumented) = ENGINES.prepare(upload) else { return false };
    let Err(error) = ENGINES.validate(&instrumented) else { return true };
    let error = format!("{error:#}");
    assert!(CONFLICTS.iter().any(|conflict| error.contains(conflict)), "{error}");
    false
}
