//! Workloads that maximise host CPU time per unit of fuel. Each runs until the host stops it.

use std::hint::black_box;

use crate::host::Host;

/// The number and size of the rows and keys that `prepare-rows` and `prepare-keys` write.
const ROWS: u32 = 1_000;
const ROW_BYTES: usize = 4_000;

pub fn run<H: Host>(how: &str) -> Option<Result<Vec<u8>, H::Rejection>> {
    match how {
        "prepare-rows" => return Some(prepare_rows::<H>()),
        "prepare-keys" => return Some(prepare_keys::<H>()),
        "count" => count(),
        "divide" => divide(),
        "root" => root(),
        "fill" => fill(),
        "chase" => chase(),
        "scatter" => scatter(),
        "branch" => branch(),
        "grow" => grow(),
        "get-key" => forever(|| drop(H::get_key("/hostile/key/00000001"))),
        "get-no-key" => forever(|| drop(H::get_key("/hostile/nothing"))),
        "get-foreign" => forever(|| drop(H::get_key("/foreign"))),
        "range-keys" => forever(|| drop(H::range_keys("/hostile/", "/hostile0", 1_000))),
        "get-row" => forever(|| drop(H::get_row(&1_u32.to_be_bytes()))),
        "get-no-row" => forever(|| drop(H::get_row(b"nothing"))),
        "scan-rows" => forever(|| H::scan_rows(1_000)),
        "scan-row" => forever(|| H::scan_rows(1)),
        "own-rows" => own_rows::<H>(),
        "own-keys" => own_keys::<H>(),
        "put-key" => forever(|| ignore(H::put_key(b"/hostile/own", b"x", 0))),
        "put-row" => forever(|| ignore(H::put_row(b"own", b"x"))),
        "long-key" => long_key::<H>(),
        "long-lines" => long_lines::<H>(),
        "lines" => forever(|| H::info("x")),
        _ => return None,
    }
    Some(Ok(Vec::new()))
}

fn forever(mut step: impl FnMut()) {
    loop {
        step();
    }
}

/// Discards a result, so that the loop continues after an error.
fn ignore<T>(_: T) {}

fn prepare_rows<H: Host>() -> Result<Vec<u8>, H::Rejection> {
    for number in 0..ROWS {
        H::put_row(&number.to_be_bytes(), &vec![b'v'; ROW_BYTES])?;
    }
    Ok(Vec::new())
}

fn prepare_keys<H: Host>() -> Result<Vec<u8>, H::Rejection> {
    for number in 0..ROWS {
        H::put_key(format!("/hostile/key/{number:08}").as_bytes(), &vec![b'v'; ROW_BYTES], 0)?;
    }
    Ok(Vec::new())
}

fn count() {
    let mut number = 1_u64;
    loop {
        number = black_box(number.wrapping_mul(3));
    }
}

/// A chain of dependent divisions.
fn divide() {
    let by = black_box(3_u64);
    let mut number = black_box(u64::MAX);
    loop {
        for _ in 0..16 {
            number = (u64::MAX - number) / by;
        }
        black_box(number);
    }
}

fn root() {
    let mut number = black_box(1e300_f64);
    loop {
        number = number.sqrt().sqrt().sqrt().sqrt().sqrt().sqrt().sqrt().sqrt();
        number = number.sqrt().sqrt().sqrt().sqrt().sqrt().sqrt().sqrt().sqrt();
        number = black_box(number) + 1e300;
    }
}

fn fill() {
    let mut memory = vec![0_u8; 1 << 20];
    let mut byte = 0_u8;
    loop {
        byte = byte.wrapping_add(1);
        black_box(&mut memory).fill(byte);
    }
}

/// Pointer chasing that defeats the CPU caches: one word per cache line, in an unpredictable order.
fn chase() {
    const LINES: usize = 1 << 16;
    const WORDS: usize = 28;
    let mut memory = vec![0_u32; LINES * WORDS];
    for line in 0..LINES {
        // A full cycle over all lines.
        let next = (line.wrapping_mul(1_103_515_245).wrapping_add(12_345)) % LINES;
        memory[line * WORDS] = (next * WORDS) as u32;
    }
    let mut at = 0;
    loop {
        for _ in 0..16 {
            at = memory[at] as usize;
        }
        black_box(at);
    }
}

/// Like `chase`, but with writes.
fn scatter() {
    let mut memory = vec![0_u32; 7 << 18];
    let lines = memory.len() / 16;
    let mut line = 0_usize;
    loop {
        for _ in 0..16 {
            line = line.wrapping_mul(1_103_515_245).wrapping_add(12_345);
            memory[(line % lines) * 16] = line as u32;
        }
        black_box(&mut memory);
    }
}

/// Unpredictable branches.
fn branch() {
    let (mut number, mut ones) = (black_box(1_u64), 0_u64);
    loop {
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        if number >> 63 == 1 {
            ones = black_box(ones) + 1;
        }
    }
}

/// Allocates as much memory as allowed, and touches every page.
fn grow() {
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    loop {
        let mut more = vec![0_u8; 1 << 20];
        more.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
        blocks.push(more);
        black_box(&blocks);
    }
}

/// Makes the host merge the call's pending writes into every scan.
fn own_rows<H: Host>() {
    for number in 0..ROWS {
        ignore(H::put_row(&number.to_be_bytes(), b"x"));
    }
    forever(|| H::scan_rows(1));
}

fn own_keys<H: Host>() {
    for number in 0..ROWS {
        ignore(H::put_key(format!("/hostile/own/{number}").as_bytes(), b"x", 0));
    }
    forever(|| drop(H::range_keys("/hostile/", "/hostile0", 1)));
}

fn long_key<H: Host>() {
    let key = vec![b'k'; 2 << 20];
    forever(|| drop(H::get_row(&key)));
}

fn long_lines<H: Host>() {
    let line = "x".repeat(2 << 20);
    forever(|| H::info(&line));
}
