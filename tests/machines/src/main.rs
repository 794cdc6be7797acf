//! Writes this tree's state machines to a directory, one file per version. Used by `cargo xtask
//! machines`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let directory: PathBuf = env::args_os().nth(1).ok_or("usage: machines DIRECTORY")?.into();
    fs::create_dir_all(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let (built_in, counting) = (machines::KV_1_0, machines::KV_1_1);
    let current = [("kv-1.0.6", built_in), ("kv-1.1.6", counting)];
    // Scripts that name an earlier patch version keep working, and get its replacement.
    let aliases = [
        ("kv-1.0.0", built_in),
        ("kv-1.0.1", built_in),
        ("kv-1.0.2", built_in),
        ("kv-1.0.3", built_in),
        ("kv-1.0.4", built_in),
        ("kv-1.0.5", built_in),
        ("kv-1.1.0", counting),
        ("kv-1.1.1", counting),
        ("kv-1.1.2", counting),
        ("kv-1.1.3", counting),
        ("kv-1.1.4", counting),
        ("kv-1.1.5", counting),
    ];
    for (name, component) in current.into_iter().chain(aliases) {
        let path = directory.join(format!("{name}.wasm"));
        fs::write(&path, component).map_err(|error| format!("{}: {error}", path.display()))?;
        println!("{}", path.display());
    }
    Ok(())
}
