//! Tests of the size of a module's memory across calls, and of the depth of its stack.

use wasmtime::Trap;

use super::plain::Plain;
use super::*;
use crate::engine::depth::OVERFLOW_TRAP;

const OUT_OF_BOUNDS: &str = "out of bounds memory access";
const TOO_DEEP: &str = "it called itself too deeply";

fn fault(image: &Image) -> String {
    call(image, &mut Call::default()).0.unwrap_or_default()
}

#[test]
fn access_beyond_the_size_traps_only_for_bounded_guests() {
    for access in [
        "(drop (i32.load (i32.const 65533)))",
        "(i64.store offset=70000 (i32.const 0) (i64.const 1))",
        "(memory.fill (i32.const 65535) (i32.const 1) (i32.const 2))",
        "(memory.fill (i32.const 65537) (i32.const 1) (i32.const 0))",
        "(memory.copy (i32.const 0) (i32.const 60000) (i32.const 9000))",
        "(memory.copy (i32.const 65530) (i32.const 0) (i32.const 8))",
        "(memory.init $passive (i32.const 65535) (i32.const 0) (i32.const 2))",
    ] {
        let text = text(r#"(data $passive "xy")"#, access);
        assert_eq!(fault(&image_of(&text, Ruleset::Original).unwrap()), "", "{access}");
        let image = image_of(&text, Ruleset::Bounded).unwrap();
        for _ in 0..2 {
            assert!(fault(&image).ends_with(OUT_OF_BOUNDS), "{access}");
        }
    }
}

#[test]
fn pages_that_a_call_added_are_zero_and_inaccessible_in_the_next() {
    // The length of the argument selects whether the call grows the memory.
    let body = "(if (local.get 3) (then (drop (memory.grow (i32.const 2)))))
                (if (i32.load (i32.const 140000)) (then unreachable))
                (i32.store (i32.const 140000) (i32.const 1))";
    let image = image("", body).unwrap();
    for argument in [&b"grow"[..], b"", b"grow", b"grow", b""] {
        let fault = call_with(&image, &mut Call::default(), argument).0;
        assert_eq!(
            fault.map(|it| it.ends_with(OUT_OF_BOUNDS)),
            argument.is_empty().then_some(true)
        );
    }
}

#[test]
fn host_accesses_nothing_beyond_the_size() {
    let imports = r#"
        (import "instar:module/log@2.0.0" "write" (func $log (param i32 i32 i32)))
        (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))"#;
    for body in [
        "(call $log (i32.const 0) (i32.const 65530) (i32.const 9))",
        "(drop (call $random (i32.const 65530) (i32.const 9)))",
        "(return (i32.const 70000))",
    ] {
        let fault = fault(&image(imports, body).unwrap());
        assert!(fault.ends_with("an address outside its memory"), "{body}: {fault}");
    }
}

#[test]
fn growth_beyond_the_declared_maximum_fails() {
    let grow = |pages: i32, expected: i32| {
        format!(
            "(if (i32.ne (memory.grow (i32.const {pages})) (i32.const {expected})) (then unreachable))"
        )
    };
    let body = [grow(2, -1), grow(1, 1), grow(1, -1), grow(-1, -1), grow(0, 2)].concat();
    let text = text("", &body).replace("(memory 1)", "(memory 1 2)");
    assert_eq!(fault(&image_of(&text, Ruleset::Bounded).unwrap()), "");
}

/// A module whose `call` recurses `direct` times. It then calls an import, whose `cabi_realloc`
/// recurses `nested` times.
fn recursing(direct: u32, nested: u32) -> Arc<Image> {
    let items = format!(
        r#"(import "instar:module/context@2.0.0" "random" (func $random (param i32 i32)))
           (global $nested (mut i32) (i32.const 0))
           (func $recurse (param $left i32) (param $then-import i32)
               (if (local.get $left)
                   (then (call $recurse (i32.sub (local.get $left) (i32.const 1)) (local.get 1))
                       (return)))
               (if (local.get $then-import) (then
                   (global.set $nested (i32.const {nested}))
                   (call $random (i32.const 8) (i32.const 200)))))"#
    );
    let text = text(&items, &format!("(call $recurse (i32.const {direct}) (i32.const 1))"));
    let realloc = "(call $recurse (global.get $nested) (i32.const 0)) (i32.const 64))";
    image_of(&text.replace("(i32.const 64))", realloc), Ruleset::Bounded).unwrap()
}

#[test]
fn stack_overflows_at_one_depth_however_host_frames_divide_it() {
    const DEPTH: u32 = 199_724;
    for nested in [0, 1, DEPTH / 2, DEPTH] {
        let fitting = recursing(DEPTH - nested, nested);
        let (first, overflowing) =
            (call(&fitting, &mut Call::default()), recursing(DEPTH - nested + 1, nested));
        assert_eq!(first.0, None);
        assert!(fault(&overflowing).ends_with(TOO_DEEP));
        assert_eq!(call(&fitting, &mut Call::default()), first);
    }
}

#[test]
fn overflow_leaves_the_whole_stack_to_the_next_call() {
    let items = "(func $forever (call $forever)) (func $leaf) (func $once (call $leaf))";
    let image = image(items, "(if (local.get 3) (then (call $forever))) (call $once)").unwrap();
    let overflow = call_with(&image, &mut Call::default(), b"overflow");
    assert!(overflow.0.as_ref().is_some_and(|it| it.ends_with(TOO_DEEP)), "{overflow:?}");
    assert_eq!(fault(&image), "");
    assert_eq!(call_with(&image, &mut Call::default(), b"overflow"), overflow);
}

/// Functions with few locals and a low operand stack, whose native frames are large nevertheless.
#[test]
fn counted_frames_are_no_smaller_than_native_ones() {
    let repeat =
        |step: &str| (0..600).map(|n| step.replace('#', &n.to_string())).collect::<String>();
    let around_call = |step: &str| format!("{0} (call $f (local.get 0)) {0}", repeat(step));
    let summed_late = |kind: &str, add: &str| {
        let loads = repeat(&format!("({kind}.load offset=#0 (local.get 0)) {add} "));
        let load = format!("({kind}.load (local.get 0))");
        format!("(local.get 0) {load} {loads} (call $f (local.get 0)) {kind}.store")
    };
    for body in [
        around_call("(global.set $g (i32.mul (local.get 0) (i32.const #1)))"),
        around_call("(i32.store8 (i32.xor (local.get 0) (i32.const #)) (local.get 0))"),
        around_call("(i32.store8 offset=# (local.get 0) (local.get 0))"),
        around_call(
            "(v128.store (local.get 0) (i32x4.splat (i32.add (local.get 0) (i32.const #))))",
        ),
        summed_late("i64", "i64.rotl"),
        summed_late("f64", "f64.mul"),
        summed_late("v128", "i8x16.swizzle"),
    ] {
        let text = format!(
            r#"(module (memory 1) (global $g (mut i32) (i32.const 0))
                (func $f (export "f") (param i32) {body}))"#
        );
        let mut plain = Plain::new(&wat::parse_str(text).expect("valid text")).unwrap();
        let trap = plain.call("f", &[0.into()]).unwrap_err().downcast::<Trap>().unwrap();
        assert_eq!(trap, OVERFLOW_TRAP, "{}", &body[..100]);
    }
}
