//! A module that calls the imports that a script names, with the script's arguments.
//!
//! The script is the first list that the host allocates, and so starts at address 0:
//!
//! | Address | Content |
//! |---|---|
//! | 0 | The address that the export returns |
//! | 4 | The address that `cabi_realloc` returns next |
//! | 8 | Any data |
//! | `CALLS` | Eight words per call: the import's number from 1, and its arguments. 0 ends them. |

pub const MEMORY_BYTES: usize = 64 << 10;
pub const CALLS: usize = 64;
pub const CALL_WORDS: usize = 8;

/// Each import's interface and name, and the widths of its parameters and results.
pub const IMPORTS: [(&str, &str, &[u8], &[u8]); 27] = [
    ("kv", "get", &[32; 3], &[]),
    ("kv", "range", &[32; 7], &[]),
    ("kv", "put", &[32, 32, 32, 32, 64, 32], &[]),
    ("kv", "delete", &[32; 3], &[]),
    ("kv", "delete-range", &[32; 6], &[]),
    ("store", "get", &[32; 3], &[]),
    ("store", "scan", &[32; 6], &[]),
    ("store", "put", &[32; 5], &[]),
    ("store", "delete", &[32; 3], &[]),
    ("store", "delete-range", &[32; 6], &[]),
    ("lease", "grant", &[32; 2], &[]),
    ("lease", "revoke", &[64, 32], &[]),
    ("timer", "set", &[32, 32, 64, 64, 32, 32, 32], &[]),
    ("timer", "cancel", &[32; 3], &[]),
    ("context", "caller", &[32], &[]),
    ("context", "wall-time-ms", &[], &[64]),
    ("context", "random", &[32; 2], &[]),
    ("context", "fuel-left", &[], &[64]),
    ("log", "write", &[32; 3], &[]),
    ("wasi", "args_sizes_get", &[32; 2], &[32]),
    ("wasi", "environ_sizes_get", &[32; 2], &[32]),
    ("wasi", "clock_res_get", &[32; 2], &[32]),
    ("wasi", "clock_time_get", &[32, 64, 32], &[32]),
    ("wasi", "random_get", &[32; 2], &[32]),
    ("wasi", "fd_write", &[32; 4], &[32]),
    ("wasi", "poll_oneoff", &[32; 4], &[32]),
    ("wasi", "fd_close", &[32], &[32]),
];

pub fn module() -> Vec<u8> {
    let (imports, calls): (String, String) = (0..IMPORTS.len()).map(import_and_call).unzip();
    let (moment, call_bytes) = ("i64 i64 i64", CALL_WORDS * 4);
    let text = format!(
        r#"(module {imports} (memory 1)
            (func $run (result i32) (local $at i32)
                (local.set $at (i32.const {CALLS}))
                (loop $next
                    (if (i32.eqz (i32.load (local.get $at))) (then (return (i32.load (i32.const 0)))))
                    {calls}
                    (local.set $at (i32.add (local.get $at) (i32.const {call_bytes})))
                    (br $next))
                unreachable)
            (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
                (i32.load (i32.const 4))
                (i32.store (i32.const 4) (i32.add (i32.load (i32.const 4)) (local.get 3))))
            (func (export "describe") (result i32) unreachable)
            (func (export "init") (param i32 i32) (result i32)
                (i32.store (i32.const 4) (i32.const 0)) (i32.const 0))
            (func (export "call") (export "on-timer") (param i32 i32 i32 i32 {moment}) (result i32)
                (call $run))
            (func (export "query") (param i32 i32 i32 i32 i32 i32 {moment}) (result i32) (call $run))
            (func (export "admit") (param i32 i32 {moment}) (result i32) (call $run))
            (func (export "react") (param i32 i32 {moment}) (drop (call $run))))"#
    );
    wat::parse_str(text).expect("valid text")
}

/// An import's declaration, and the code that calls it if the script names it.
fn import_and_call(index: usize) -> (String, String) {
    let (interface, name, parameters, results) = IMPORTS[index];
    let module = match interface {
        "wasi" => "wasi_snapshot_preview1".to_owned(),
        _ => format!("instar:module/{interface}@2.0.0"),
    };
    let types = |widths: &[u8]| widths.iter().map(|bits| format!(" i{bits}")).collect::<String>();
    let kind = format!("(func (param{}) (result{}))", types(parameters), types(results));
    let argument = |(bits, word): (&u8, usize)| {
        let load = if *bits == 32 { "i32.load" } else { "i64.load32_s" };
        format!("({load} offset={} (local.get $at))", word * 4)
    };
    let arguments: String = parameters.iter().zip(1..).map(argument).collect();
    let is_named = format!("(i32.eq (i32.load (local.get $at)) (i32.const {}))", index + 1);
    (
        format!(r#"(import "{module}" "{name}" {kind})"#),
        format!("(if {is_named} (then (call {index} {arguments}) (br 0)))"),
    )
}
