//! Writes this tree's state machines to a directory, one file per version. Used by `cargo xtask
//! machines`.

use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context, Result};

fn main() -> Result<()> {
    let directory: PathBuf = env::args_os().nth(1).context("usage: machines DIRECTORY")?.into();
    fs::create_dir_all(&directory)?;
    let (built_in, counting) = (host::runtime::BUILT_IN, machines::KV_1_1);
    let current = [("kv-1.0.2", built_in), ("kv-1.1.2", counting)];
    // Scripts that name an earlier patch version keep working, and get its replacement.
    let aliases = [
        ("kv-1.0.0", built_in),
        ("kv-1.0.1", built_in),
        ("kv-1.1.0", counting),
        ("kv-1.1.1", counting),
    ];
    for (name, component) in current.into_iter().chain(aliases) {
        let path = directory.join(format!("{name}.wasm"));
        fs::write(&path, component).with_context(|| path.display().to_string())?;
        println!("{}", path.display());
    }
    Ok(())
}
