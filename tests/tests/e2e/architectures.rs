//! A cluster whose members have different CPU architectures. `cargo xtask test aarch64` runs it.

use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use tests::case::{Case, TestContext, Verdict};
use tests::client::Client;
use tests::cluster::Cluster;
use tests::ctl::{Ctl, text};

use crate::architectures;
use crate::upgrades::version::{make_leader, must_end_equal, plan};

/// Names the server for the other architecture, and selects `CASES`.
pub const OTHER: &str = "INSTAR_OTHER_ARCHITECTURE";
pub const CASES: &[Case] = &tests::cases![architectures::members_on_two_architectures_agree];

/// Goes into the guests of the fuel corpus. They put the argument at 512: a letter that selects what
/// to do, and five digits. Operands are loaded from memory, so that the CPU computes the results.
const CASE: &str = r#"
    (memory 1)
    (table 1 funcref)
    ;; A signalling NaN, -1, 0 and 1e300.
    (data (i32.const 1024) "\34\12\00\00\00\00\f0\ff" "\00\00\00\00\00\00\f0\bf"
        "\00\00\00\00\00\00\00\00" "\9c\75\00\88\3c\e4\37\7e")
    (func $number (result i32) (local $at i32) (local $sum i32)
        (loop
            (local.set $sum (i32.add (i32.mul (local.get $sum) (i32.const 10))
                (i32.and (i32.load8_u offset=513 (local.get $at)) (i32.const 15))))
            (br_if 0 (i32.lt_u (local.tee $at (i32.add (local.get $at) (i32.const 1))) (i32.const 5))))
        (local.get $sum))
    (func $down (param i32) (result i64) (local WIDE)
        (if (local.get 0) (then (drop (call $down (i32.sub (local.get 0) (i32.const 1))))))
        (i64.const 0))
    (func $mix (param $sum i64) (param $lanes v128) (result i64)
        (i64.add (i64.mul (local.get $sum) (i64.const 31))
            (i64.xor (i64x2.extract_lane 0 (local.get $lanes))
                (i64.rotl (i64x2.extract_lane 1 (local.get $lanes)) (i64.const 7)))))
    (func $floats (param $a v128) (param $b v128) (result i64)
        (local $x f64) (local $y f64)
        (local.set $x (f64x2.extract_lane 0 (local.get $a)))
        (local.set $y (f64x2.extract_lane 0 (local.get $b)))
        (i64.const 0) FLOATS)
    (func $case (result i64) (local $n i32)
        (local.set $n (call $number))
        (block (block (block (block (block (block (block (block
            (br_table 0 1 2 3 4 5 6 7 (i32.sub (i32.load8_u (i32.const 512)) (i32.const 97))))
            (return (call $down (local.get $n))))
            (return (call $floats
                (v128.load offset=1024 (i32.shl (i32.rem_u (local.get $n) (i32.const 4)) (i32.const 3)))
                (v128.load offset=1024 (i32.shl (i32.div_u (local.get $n) (i32.const 4)) (i32.const 3))))))
            (return (i64.div_s (i64.const 1) (i64.extend_i32_u (local.get $n)))))
            (return (i64.trunc_f64_s (f64.load offset=1024 (local.get $n)))))
            (return (i64.load offset=65530 (local.get $n))))
            (return (call_indirect (result i64) (local.get $n))))
            (loop (br 0)))
        unreachable)"#;

/// Arguments that trap, and a part of each error.
const TRAPS: [(&str, &str); 7] = [
    ("c00000", "divide by zero"),
    ("d00000", "invalid conversion"),
    ("d00024", "integer overflow"),
    ("e00000", "out of bounds"),
    ("f00000", "uninitialized element"),
    ("g00000", "limit"),
    ("h00000", "panicked"),
];

/// Instructions whose results differ between CPUs, unless the engine takes care.
fn floats() -> String {
    let mut values = Vec::new();
    for operator in ["add", "mul", "div", "min", "max"] {
        values.push(format!("(f64x2.splat (f64.{operator} (local.get $x) (local.get $y)))"));
    }
    for operator in ["sqrt", "ceil", "nearest"] {
        values.push(format!("(f64x2.splat (f64.{operator} (local.get $x)))"));
    }
    values.push("(f32x4.splat (f32.demote_f64 (local.get $x)))".to_owned());
    values.push("(i64x2.splat (i64.trunc_sat_f64_u (local.get $x)))".to_owned());
    for shape in ["f32x4", "f64x2"] {
        for operator in ["add", "mul", "div", "min", "max", "pmin"] {
            values.push(format!("({shape}.{operator} (local.get $a) (local.get $b))"));
        }
        for operator in ["sqrt", "floor", "nearest"] {
            values.push(format!("({shape}.{operator} (local.get $a))"));
        }
    }
    for operator in
        ["f32x4.demote_f64x2_zero", "f64x2.promote_low_f32x4", "i32x4.trunc_sat_f32x4_u"]
    {
        values.push(format!("({operator} (local.get $a))"));
    }
    values.iter().map(|value| format!("{value} (call $mix)")).collect()
}

fn assemble(guest: &str) -> Result<Vec<u8>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/fuel").join(guest);
    let case = CASE.replace("WIDE", &"v128 ".repeat(200)).replace("FLOATS", &floats());
    Ok(wat::parse_str(fs::read_to_string(path)?.replace(";; CASE", &case))?)
}

async fn deploy(ctx: &TestContext, cluster: &Cluster, module: &[u8], flags: &[&str]) -> Result<()> {
    let file = ctx.directory.join("module.wasm");
    fs::write(&file, module)?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    ctl.succeeds(&[&["module", "deploy", &text(&file)], flags].concat()).await.map(drop)
}

/// The response to each call, and the fewest levels of recursion that overflow the stack.
async fn exercise(client: &Client) -> Result<(Vec<Vec<u8>>, u32)> {
    let call = async |argument: &str| client.call("case", "run", argument).await;
    let mut responses = Vec::new();
    for operands in 0..16 {
        responses.push(call(&format!("b{operands:05}")).await?.result.to_vec());
    }
    for (argument, part) in TRAPS {
        let error = call(argument).await.err().context(argument)?;
        ensure!(error.message().contains(part), "{argument}: {error}");
        responses.push(error.message().into());
    }
    let mut levels = 0..99_999_u32;
    while !levels.is_empty() {
        let middle = levels.start.midpoint(levels.end);
        match call(&format!("a{middle:05}")).await {
            Ok(_) => levels.start = middle + 1,
            Err(error) if error.message().contains("too deeply") => levels.end = middle,
            Err(error) => return Err(error.into()),
        }
    }
    ensure!((1..99_999).contains(&levels.start), "no overflow was found");
    Ok((responses, levels.start))
}

/// The other member joins late, so it also replays the log. A member responds with its own result.
async fn members_on_two_architectures_agree(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx, 2, "mixed").without_shared_cache().start().await?;
    deploy(&ctx, &cluster, &assemble("module-1.wat")?, &[]).await?;
    let expected = exercise(&cluster.client(0)).await?;

    let other = cluster.add(0, false).await?;
    cluster.members[other].binary = env::var_os(OTHER).context(OTHER)?.into();
    cluster.members[other].start().await?;
    let status = Ctl::instarctl()?.of(&cluster.members[0]).json("upgrade status -w json").await?;
    let mut members = status["members"].as_array().into_iter().flatten();
    let is_other = |architecture: &str| !["", env::consts::ARCH].contains(&architecture);
    ensure!(members.any(|it| it["architecture"].as_str().is_some_and(is_other)), "{status}");
    ensure!(exercise(&cluster.client(other)).await? == expected, "version 1 differs");

    make_leader(&cluster, other).await?;
    deploy(&ctx, &cluster, &assemble("module-2.wat")?, &["--fuel=50000000"]).await?;
    let expected = exercise(&cluster.client(0)).await?;
    ensure!(exercise(&cluster.client(other)).await? == expected, "version 2 differs");

    // The probe stores the fuel that it has left, which covers the state machine's reads too.
    deploy(&ctx, &cluster, ::modules::PROBE, &["--grant=/probe/"]).await?;
    let script = r#"[{"op":"range","start":"/probe/","end":"/probe0"},{"op":"grow","mib":2},
        {"op":"random","length":8},{"op":"fuel_left"},{"op":"put","key":"/probe/{index}"}]"#;
    for at in 0..cluster.members.len() {
        cluster.client(at).call("probe", "run", script).await?;
    }
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}
