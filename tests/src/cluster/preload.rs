//! Builds `preload.c` with the C compiler that the Rust toolchain links with.
//!
//! Invariant: a static server ignores the library, so a case that needs it ends with `StaticServer`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};

/// The runner reports a case that ends with this error as skipped.
#[derive(Debug, thiserror::Error)]
#[error("a static server cannot load preload.c; this runs only on the test build")]
pub struct StaticServer;

/// Fails if the server under test ignores the library. One that the harness builds never does.
pub fn require_dynamic_server() -> Result<()> {
    if let Some(server) = std::env::var_os("INSTAR_BINARY")
        && is_static(Path::new(&server)).context("read INSTAR_BINARY")?
    {
        return Err(StaticServer.into());
    }
    Ok(())
}

/// Whether this is a 64-bit little-endian ELF file that names no dynamic loader.
fn is_static(program: &Path) -> std::io::Result<bool> {
    const MAGIC: u64 = u64::from_le_bytes(*b"\x7fELF\x02\x01\0\0");
    const PT_INTERP: u64 = 3;
    let file = File::open(program)?;
    let field = |offset: u64, length: usize| -> std::io::Result<u64> {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes[..length], offset)?;
        Ok(u64::from_le_bytes(bytes))
    };
    if field(0, 6)? != MAGIC {
        return Ok(false);
    }
    let first_header = field(32, 8)?;
    let header_bytes = field(54, 2)?;
    let headers = field(56, 2)?;
    for header in 0..headers {
        if field(first_header + header * header_bytes, 4)? == PT_INTERP {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Makes the process that `command` starts load the library.
pub(super) fn preload(command: &mut Command) -> Result<()> {
    static LIBRARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let library = LIBRARY.get_or_init(|| build_library().map_err(|error| format!("{error:#}")));
    command.env("LD_PRELOAD", library.as_ref().map_err(|error| anyhow!("{error}"))?);
    Ok(())
}

/// Compiles the library next to the test's executable.
fn build_library() -> Result<PathBuf> {
    let library = std::env::current_exe()?.with_file_name("preload.so");
    // Other test processes may be using the library, or building it.
    let new = library.with_extension(format!("{}.so", std::process::id()));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/cluster/preload.c");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&new).arg(source).arg("-ldl");
    let output = cc.output().context("run cc")?;
    ensure!(output.status.success(), "cc failed: {}", String::from_utf8_lossy(&output.stderr));
    fs::rename(&new, &library).context("install the library")?;
    Ok(library)
}
