//! On-disk cache of compiled components. A file that is missing, corrupt or from another engine
//! version is recompiled.
//!
//! A file is named after the component's hash and the exact engine version. It holds the XXH3-128
//! of the artefact, followed by the artefact. Wasmtime embeds and checks its own settings and the
//! CPU features.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use instar_storage::{create_private, create_private_directory};
use wasmtime::component::Component;
use wasmtime::{Engine, Module};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::ENGINE_VERSION;

const DIGEST_BYTES: usize = 16;

/// Why a cache file is unusable.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is truncated")]
    Truncated,
    #[error("checksum mismatch")]
    Checksum,
    #[error("{0:#}")]
    Incompatible(wasmtime::Error),
}

/// Compiled code that can be cached.
pub(crate) trait Artefact: Sized {
    fn compile(engine: &Engine, wasm: &[u8]) -> wasmtime::Result<Self>;
    fn to_bytes(&self) -> wasmtime::Result<Vec<u8>>;
    /// Takes bytes from a cache file whose checksum is correct.
    fn from_cache(engine: &Engine, cached: Verified<'_>) -> wasmtime::Result<Self>;
}

/// The artefact in a cache file. Only [`read`] creates this.
pub(crate) struct Verified<'a>(&'a [u8]);

macro_rules! artefacts {
    ($($kind:ty),*) => {$(
        impl Artefact for $kind {
            fn compile(engine: &Engine, wasm: &[u8]) -> wasmtime::Result<Self> {
                Self::from_binary(engine, wasm)
            }

            fn to_bytes(&self) -> wasmtime::Result<Vec<u8>> {
                self.serialize()
            }

            #[expect(
                unsafe_code,
                reason = "Wasmtime cannot verify that machine code came from its own compiler. \
                 Only `write` below writes this file, in the member's own data directory, and the \
                 checksum detects corruption. Anyone else who can write there can also replace the \
                 member's entire state."
            )]
            fn from_cache(engine: &Engine, cached: Verified<'_>) -> wasmtime::Result<Self> {
                // SAFETY: the bytes are what `serialize` returned to an earlier process; see above.
                unsafe { Self::deserialize(engine, cached.0) }
            }
        }
    )*};
}
artefacts!(Component, Module);

/// Returns the compiled code of `wasm`, from the cache if possible. `digest` is the hash of the
/// component. `variant` is 0 if `wasm` is the component itself. Otherwise it identifies the code
/// that was derived from it, and a file with another variant fails its checksum.
pub(crate) fn compiled<A: Artefact>(
    engine: &Engine,
    folder: Option<&Path>,
    (digest, variant): (&[u8; 32], u64),
    wasm: &[u8],
) -> wasmtime::Result<A> {
    let Some(folder) = folder else { return A::compile(engine, wasm) };
    let path = path(folder, digest);
    match read(engine, &path, variant) {
        Ok(Some(compiled)) => return Ok(compiled),
        Ok(None) => {}
        Err(reason) => {
            tracing::warn!(path = %path.display(), "cached component is unusable, recompiling: {reason}");
        }
    }
    let compiled = A::compile(engine, wasm)?;
    if let Err(error) = write(&path, variant, &compiled.to_bytes()?) {
        tracing::warn!(path = %path.display(), "cannot cache the compiled component: {error}");
    }
    Ok(compiled)
}

/// Deletes the files of components for which `keep` returns false, and those of other engine
/// versions.
pub(crate) fn sweep(folder: &Path, keep: impl Fn(&[u8; 32]) -> bool) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let hash = name.split('-').next().and_then(digest_of);
        let is_kept =
            hash.is_some_and(|hash| keep(&hash) && path == super::cache::path(folder, &hash));
        // Skip temporary files: their component is still being compiled.
        if !is_kept && name.ends_with(".cwasm") {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn digest_of(hash: &str) -> Option<[u8; 32]> {
    let byte = |at| u8::from_str_radix(hash.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..hash.len()).step_by(2).map(byte).collect();
    bytes?.try_into().ok()
}

fn path(folder: &Path, digest: &[u8; 32]) -> PathBuf {
    let hash: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    folder.join(format!("{hash}-wasmtime-{ENGINE_VERSION}.cwasm"))
}

fn read<A: Artefact>(engine: &Engine, path: &Path, variant: u64) -> Result<Option<A>, ReadError> {
    let file = match fs::read(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let Some((digest, artefact)) = file.split_first_chunk::<DIGEST_BYTES>() else {
        return Err(ReadError::Truncated);
    };
    if xxh3_128_with_seed(artefact, variant).to_le_bytes() != *digest {
        return Err(ReadError::Checksum);
    }
    A::from_cache(engine, Verified(artefact)).map(Some).map_err(ReadError::Incompatible)
}

/// Writes the file atomically.
fn write(path: &Path, variant: u64, artefact: &[u8]) -> io::Result<()> {
    let mut file = Vec::with_capacity(DIGEST_BYTES + artefact.len());
    file.extend_from_slice(&xxh3_128_with_seed(artefact, variant).to_le_bytes());
    file.extend_from_slice(artefact);
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    if let Some(folder) = path.parent() {
        create_private_directory(folder)?;
    }
    create_private(&temporary)?.write_all(&file)?;
    fs::rename(&temporary, path)
}
