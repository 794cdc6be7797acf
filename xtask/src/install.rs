//! `cargo xtask install`: builds `instar` and `instarctl` and copies them to Cargo's `bin` directory.
//!
//! `cargo install` compiles the dependencies once for each of the two packages, and notices a missing
//! WebAssembly target only near the end. This is one build.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::setup::{self, at};

const BINARIES: [&str; 2] = ["instar", "instarctl"];

/// `[--root DIRECTORY]`.
pub fn run(options: &[String]) -> Result<(), String> {
    let directory = root(options)?.join("bin");
    // Before the build, so that a wrong directory does not cost a quarter of an hour.
    fs::create_dir_all(&directory).map_err(at(&directory))?;
    let built = setup::build_release(&BINARIES)?;
    for binary in BINARIES {
        let installed = directory.join(binary);
        replace(&built.join(binary), &installed)?;
        println!("installed {}", installed.display());
    }
    Ok(())
}

/// Where `cargo install` would install.
fn root(options: &[String]) -> Result<PathBuf, String> {
    match options {
        [] => {}
        [option, directory] if option == "--root" => return Ok(directory.into()),
        _ => return Err("usage: cargo xtask install [--root DIRECTORY]".to_owned()),
    }
    if let Some(root) = env::var_os("CARGO_INSTALL_ROOT").or_else(|| env::var_os("CARGO_HOME")) {
        return Ok(root.into());
    }
    let home = env::home_dir().ok_or("there is no home directory: pass --root DIRECTORY")?;
    Ok(home.join(".cargo"))
}

/// A running binary cannot be overwritten, but it can be replaced by a rename.
fn replace(source: &Path, destination: &Path) -> Result<(), String> {
    let copy = destination.with_extension("new");
    fs::copy(source, &copy).map_err(at(&copy))?;
    fs::rename(&copy, destination).map_err(at(destination))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_the_option_and_other_options_are_rejected() {
        let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(root(&words(&["--root", "/usr/local"])), Ok("/usr/local".into()));
        assert!(root(&words(&["--root"])).unwrap_err().starts_with("usage"));
    }
}
