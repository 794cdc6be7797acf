//! Writes the KV state machine with one fault to a file, for tests that are not written in Rust.

use std::{env, fs, io};

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [mode, path] => fs::write(path, hostile::kv(mode)),
        _ => Err(io::Error::other("usage: hostile_kv MODE FILE")),
    }
}
