//! Writes the state machines to a directory, one file per version. Used by `cargo xtask machines`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let directory: PathBuf = env::args_os().nth(1).ok_or("usage: machines DIRECTORY")?.into();
    machines::write_current(&directory)
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    let files = fs::read_dir(&directory)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.sort();
    files.iter().for_each(|file| println!("{}", file.display()));
    Ok(())
}
