//! On-disk cache of compiled components. A file that is missing, corrupt or from another engine
//! version is recompiled.
//!
//! A file is named after the component's hash, the versions of the engine and the rewrites, and the
//! ruleset. It holds the XXH3-128 of the artefact, followed by the artefact. Wasmtime embeds and
//! checks its own settings and the CPU features.
//!
//! Invariant: a file is native code, so it is loaded only from a directory that the operator has
//! named, or that no other user can write to (`ownership`).
//!
//! A component's file is `HASH-wasmtime-VERSION.cwasm`. `HASH` is its SHA-256, and `VERSION` has the versions of
//! Wasmtime and of Instar's rewrites, and the architecture, as in `48.0.12-2-x86_64`. The code for environments after
//! `wasmtime-48/6` is a second file, with `-bounded`. A file is first written as `….PID.tmp`. In a directory that
//! several processes share, the writer holds the lock `….lock`.
//!
//! In `instar.cwasm` and the user's cache, the checksum's seed covers the component and the compiler's settings.
//! `instar.cwasm` holds both kinds of code, each after its length (8 bytes).
//!
//! A sticky directory such as `/tmp` is allowed further up the path. A member that needs bounds checks ignores a
//! precompiled file without them.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use instar_config::{ARCHITECTURE, logging};
use instar_storage::{create_private, create_private_directory};
use wasmtime::component::Component;
use wasmtime::{Engine, Module};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::ruleset::Ruleset;
use super::{ENGINE_VERSION, REWRITE_VERSION, ownership};
use crate::limits;

/// How often a process checks whether another one has finished compiling.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);
const DIGEST_BYTES: usize = 16;

/// Why a cache file is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is truncated")]
    Truncated,
    #[error(
        "the file is damaged, or holds code for another version or another limit on address space"
    )]
    Checksum,
    #[error("{0:#}")]
    Incompatible(wasmtime::Error),
}

/// Compiled code that can be cached.
pub(crate) trait Artefact: Sized {
    fn to_bytes(&self) -> wasmtime::Result<Vec<u8>>;
    /// Takes bytes from a cache file whose checksum is correct.
    fn from_cache(engine: &Engine, cached: Verified<'_>) -> wasmtime::Result<Self>;
}

/// The artefact in a cache file. Only [`CacheFile::read`] creates this.
pub(crate) struct Verified<'a>(&'a [u8]);

macro_rules! artefacts {
    ($($kind:ty),*) => {$(
        impl Artefact for $kind {
            fn to_bytes(&self) -> wasmtime::Result<Vec<u8>> {
                self.serialize()
            }

            #[expect(
                unsafe_code,
                reason = "Wasmtime cannot verify that machine code came from its own compiler. \
                 Only `CacheFile::write` produces these files, and the checksum detects \
                 corruption. A file comes from the data directory or `--machine-cache-dir`, which \
                 the operator entrusts with code, or `ownership` has checked that only this user \
                 and root can write it, who can run code as this user anyway."
            )]
            fn from_cache(engine: &Engine, cached: Verified<'_>) -> wasmtime::Result<Self> {
                // SAFETY: the bytes are what `serialize` returned to an earlier process; see above.
                unsafe { Self::deserialize(engine, cached.0) }
            }
        }
    )*};
}
artefacts!(Component, Module);

/// Who else uses a cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// No other process: it is in the data directory.
    Exclusive,
    /// The processes that the operator has given it to.
    Shared,
    /// Unknown: nobody has named it, so its owner and permissions are checked.
    Checked,
}

/// The place of one component's compiled code.
pub(crate) struct CacheFile {
    pub path: PathBuf,
    /// Identifies the code, as far as the file's name does not. A file with another variant fails
    /// its checksum.
    pub variant: u64,
    pub access: Access,
}

impl CacheFile {
    /// Returns the cached code. If there is none, gets it from `compile` and stores it. Of the
    /// processes that share the file, one compiles while the others wait.
    pub fn read_or<A: Artefact>(
        &self,
        engine: &Engine,
        compile: impl FnOnce() -> wasmtime::Result<A>,
    ) -> wasmtime::Result<A> {
        match self.read(engine) {
            Ok(Some(compiled)) => return Ok(compiled),
            Ok(None) => {}
            Err(reason) => self.report(format_args!("cached component is unusable: {reason}")),
        }
        let lock = self.lock();
        // A file that is still unusable has been reported above.
        if lock.is_some()
            && let Ok(Some(compiled)) = self.read(engine)
        {
            return Ok(compiled);
        }
        let compiled = compile()?;
        if let Err(error) = self.write(&compiled.to_bytes()?) {
            self.report(format_args!("cannot cache the compiled component: {error}"));
        }
        Ok(compiled)
    }

    /// Logs a problem. It is a warning only in a directory that the operator has chosen.
    pub fn report(&self, problem: std::fmt::Arguments<'_>) {
        match self.access {
            Access::Checked => tracing::info!(path = %self.path.display(), "{problem}"),
            _ => tracing::warn!(path = %self.path.display(), "{problem}"),
        }
    }

    /// Returns `None` if there is no file.
    pub fn read<A: Artefact>(&self, engine: &Engine) -> Result<Option<A>, ReadError> {
        self.read_part(engine, |whole| Some(whole))
    }

    /// Like [`Self::read`], for a file that holds several artefacts. `select` finds one of them.
    pub fn read_part<A: Artefact>(
        &self,
        engine: &Engine,
        select: impl FnOnce(&[u8]) -> Option<&[u8]>,
    ) -> Result<Option<A>, ReadError> {
        let file = match self.access {
            Access::Checked => ownership::read(&self.path),
            Access::Exclusive | Access::Shared => fs::read(&self.path),
        };
        let file = match file {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let Some((digest, artefact)) = file.split_first_chunk::<DIGEST_BYTES>() else {
            return Err(ReadError::Truncated);
        };
        if xxh3_128_with_seed(artefact, self.variant).to_le_bytes() != *digest {
            return Err(ReadError::Checksum);
        }
        let artefact = select(artefact).ok_or(ReadError::Truncated)?;
        A::from_cache(engine, Verified(artefact)).map(Some).map_err(ReadError::Incompatible)
    }

    /// Writes the file atomically, with mode 0600.
    pub fn write(&self, artefact: &[u8]) -> io::Result<()> {
        self.create_directory()?;
        let temporary = self.path.with_extension(format!("{}.tmp", std::process::id()));
        let mut file = create_private(&temporary)?;
        file.write_all(&xxh3_128_with_seed(artefact, self.variant).to_le_bytes())
            .and_then(|()| file.write_all(artefact))
            .and_then(|()| fs::rename(&temporary, &self.path))
            // Report the first error.
            .inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    fn create_directory(&self) -> io::Result<()> {
        self.path.parent().map_or(Ok(()), create_private_directory)
    }

    /// Waits until no other process compiles this file. `None` if there is no other process, or the
    /// lock is unavailable: it only saves work.
    fn lock(&self) -> Option<CompileLock> {
        if self.access == Access::Exclusive {
            return None;
        }
        let path = self.path.with_extension("lock");
        let locked = self.create_directory().and_then(|()| CompileLock::acquire(path));
        locked.inspect_err(|error| logging::debug!(%error, "compiling without a lock")).ok()
    }
}

/// A lock file that exists while a process compiles. The kernel releases it if the process dies.
struct CompileLock {
    path: PathBuf,
    _file: File,
}

impl CompileLock {
    /// Gives up after `limits::COMPILE_LOCK_WAIT`, because the holder may be suspended.
    fn acquire(path: PathBuf) -> io::Result<Self> {
        let file = File::options().append(true).create(true).mode(0o600).open(&path)?;
        let deadline = Instant::now() + limits::COMPILE_LOCK_WAIT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { path, _file: file }),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    std::thread::sleep(LOCK_POLL_INTERVAL);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl Drop for CompileLock {
    fn drop(&mut self) {
        // An earlier holder may have removed it. A file that remains is reused.
        drop(fs::remove_file(&self.path));
    }
}

/// Deletes the files of components for which `keep` returns false, and those of other engine
/// versions.
pub(crate) fn sweep(folder: &Path, keep: impl Fn(&[u8; 32]) -> bool) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let path = file?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let hash = component_of(name);
        let is_current = |hash| Ruleset::ALL.iter().any(|it| path == self::path(folder, hash, *it));
        let is_kept = hash.as_ref().is_some_and(|hash| keep(hash) && is_current(hash));
        // Skip temporary files: their component is still being compiled.
        if !is_kept && name.ends_with(".cwasm") {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// The component that a file in a cache directory belongs to, judging by its name.
pub(crate) fn component_of(name: &str) -> Option<[u8; 32]> {
    hex::decode(name.split('-').next()?).ok()?.try_into().ok()
}

/// The file of the component with this hash.
pub(crate) fn path(folder: &Path, digest: &[u8; 32], ruleset: Ruleset) -> PathBuf {
    let hash = hex::encode(digest);
    let suffix = match ruleset {
        Ruleset::Original => "",
        Ruleset::Bounded => "-bounded",
    };
    let version = format!("{ENGINE_VERSION}-{REWRITE_VERSION}-{ARCHITECTURE}");
    folder.join(format!("{hash}-wasmtime-{version}{suffix}.cwasm"))
}
