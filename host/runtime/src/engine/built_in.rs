//! Finds compiled code of the built-in state machine and the standard modules, so that a new data
//! directory need not wait for the compiler.
//!
//! Compiling it during the build would need a second build of Cranelift. Instead the finished
//! binary compiles it once, into one of two places:
//! 1. `instar.cwasm` and `instar.modules` next to the executable, which `instar --precompile` writes and releases ship;
//! 2. the user's cache directory, which the first start fills.
//!
//! Neither holds uploaded components, and a problem with either only costs a compilation.
//! Both hold code for every ruleset, because a new cluster starts in the oldest environment.

use std::ffi::OsString;
use std::fs;
use std::hash::Hash;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use instar_storage::component_digest;
use wasmtime::component::Component;
use wasmtime::{Engine, Module};
use xxhash_rust::xxh3::Xxh3;

use super::cache::{self, Access, Artefact, CacheFile};
use super::ruleset::Ruleset;
use super::{ENGINE_VERSION, GuestKind, REWRITE_VERSION, compile_component, ownership};
use crate::limits;

const SHIPPED_FILE: &str = "instar.cwasm";
/// The server may run as any user.
const SHIPPED_MODE: u32 = 0o644;
const SHIPPED_DIRECTORY_MODE: u32 = 0o755;

/// The engine for state machines of each ruleset, in the order of [`Ruleset::ALL`].
pub(crate) type Engines<'a> = [&'a Engine; Ruleset::ALL.len()];

/// Why `--precompile` failed.
#[derive(Debug, thiserror::Error)]
pub enum PrecompileError {
    #[error("cannot find the path of this executable; mount /proc")]
    NoExecutable,
    #[error("cannot compile the built-in code: {0:#}; check the limits on memory")]
    Compile(wasmtime::Error),
    #[error("cannot write {0}: {1}; run this as the user who installed the executable")]
    Write(PathBuf, io::Error),
}

/// Where to look for the code. The default is nowhere.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuiltInCode {
    pub shipped: Option<PathBuf>,
    pub user_cache: Option<PathBuf>,
}

impl BuiltInCode {
    /// The places of this executable and this user.
    pub fn of_process() -> Self {
        let executable = std::env::current_exe().ok();
        let beside = |name| executable.as_ref().map(|executable| executable.with_file_name(name));
        // Cargo runs unit tests from `deps`.
        let is_unit_test = cfg!(any(test, feature = "testing"))
            && executable.as_deref().and_then(Path::parent).is_some_and(|it| it.ends_with("deps"));
        let user_cache = if is_unit_test {
            // Unit tests share a cache in the target directory, and leave the user's alone.
            beside("built-in-machine")
        } else {
            user_cache(std::env::var_os("XDG_CACHE_HOME"), std::env::var_os("HOME"))
        };
        Self { shipped: beside(SHIPPED_FILE), user_cache }
    }

    /// Writes the file next to the executable, unless it is up to date. Returns its path.
    pub fn precompile(&self, component: &[u8]) -> Result<&Path, PrecompileError> {
        let path = self.shipped.as_deref().ok_or(PrecompileError::NoExecutable)?;
        let engine = |it| super::engine(GuestKind::Machine, it).map_err(PrecompileError::Compile);
        let engines = [&engine(Ruleset::Original)?, &engine(Ruleset::Bounded)?];
        let file = checked_file(engines, path.to_owned(), &component_digest(component));
        if !matches!(read_shipped(&file, engines, Ruleset::Bounded), Ok(Some(_))) {
            let mut code = Vec::new();
            for (engine, ruleset) in engines.into_iter().zip(Ruleset::ALL) {
                let part = compile_component(engine, GuestKind::Machine, ruleset, component);
                let part = part.and_then(|it| it.to_bytes()).map_err(PrecompileError::Compile)?;
                code.extend((part.len() as u64).to_le_bytes());
                code.extend(part);
            }
            file.write(&code)
                .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(SHIPPED_MODE)))
                .map_err(|error| PrecompileError::Write(path.to_owned(), error))?;
        }
        Ok(path)
    }

    /// Returns the code of `component`, whose hash is `digest`. Compiles it if neither place has
    /// it.
    pub(crate) fn load(
        &self,
        engines: Engines<'_>,
        ruleset: Ruleset,
        digest: &[u8; 32],
        component: &[u8],
    ) -> wasmtime::Result<Component> {
        let engine = engines[ruleset as usize];
        if let Some(path) = &self.shipped {
            let file = checked_file(engines, path.clone(), digest);
            match read_shipped(&file, engines, ruleset) {
                Ok(Some(compiled)) => return Ok(compiled),
                Ok(None) => {}
                Err(reason) => file.report(format_args!(
                    "ignoring the precompiled state machine, which `instar --precompile` writes: \
                     {reason}"
                )),
            }
        }
        let compile = || {
            tracing::info!("compiling the built-in state machine");
            compile_component(engine, GuestKind::Machine, ruleset, component)
        };
        self.cached_for_user(
            engine,
            |it| checked_file(engines, cache::path(it, digest, ruleset), digest),
            compile,
        )
    }

    /// Like `load`, for a standard module after its instrumentation.
    pub(crate) fn load_module(
        &self,
        engine: &Engine,
        ruleset: Ruleset,
        rewritten: &[u8],
    ) -> wasmtime::Result<Module> {
        let file_in = |directory: &Path| module_file(engine, directory, ruleset, rewritten);
        if let Some(file) = self.shipped_modules().as_deref().map(file_in) {
            match file.read(engine) {
                Ok(Some(compiled)) => return Ok(compiled),
                Ok(None) => {}
                Err(reason) => file.report(format_args!("ignoring a precompiled module: {reason}")),
            }
        }
        self.cached_for_user(engine, file_in, || Module::from_binary(engine, rewritten))
    }

    fn shipped_modules(&self) -> Option<PathBuf> {
        Some(self.shipped.as_ref()?.with_extension("modules"))
    }

    /// Writes the code of these instrumented modules next to the executable, and deletes that of others.
    pub(crate) fn precompile_modules(
        &self,
        engine: &Engine,
        ruleset: Ruleset,
        modules: &[Vec<u8>],
    ) -> Result<(), PrecompileError> {
        let directory = self.shipped_modules().ok_or(PrecompileError::NoExecutable)?;
        let unwritable = |error| PrecompileError::Write(directory.clone(), error);
        let publish =
            |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
        for rewritten in modules {
            let file = module_file(engine, &directory, ruleset, rewritten);
            if !matches!(file.read::<Module>(engine), Ok(Some(_))) {
                let code = engine.precompile_module(rewritten).map_err(PrecompileError::Compile)?;
                file.write(&code)
                    .and_then(|()| publish(&file.path, SHIPPED_MODE))
                    .map_err(unwritable)?;
            }
        }
        let digests = Vec::from_iter(modules.iter().map(|it| component_digest(it)));
        cache::sweep(&directory, |digest| digests.contains(digest))
            .and_then(|()| publish(&directory, SHIPPED_DIRECTORY_MODE))
            .map_err(unwritable)
    }

    fn cached_for_user<A: Artefact>(
        &self,
        engine: &Engine,
        file_in: impl FnOnce(&Path) -> CacheFile,
        compile: impl FnOnce() -> wasmtime::Result<A>,
    ) -> wasmtime::Result<A> {
        let Some(directory) = &self.user_cache else { return compile() };
        let file = file_in(directory);
        if let Err(error) = ownership::create_directory(directory) {
            file.report(format_args!("not using the user's cache directory: {error}"));
            return compile();
        }
        file.read_or(engine, || {
            if let Err(error) = make_room(directory, &file.path) {
                file.report(format_args!("cannot delete old compiled code: {error}"));
            }
            compile()
        })
    }
}

/// The shipped file has the code of each ruleset in turn, after its length.
fn read_shipped(
    file: &CacheFile,
    engines: Engines<'_>,
    ruleset: Ruleset,
) -> Result<Option<Component>, cache::ReadError> {
    file.read_part(engines[ruleset as usize], |mut rest| {
        let mut parts = std::iter::from_fn(|| {
            let (length, after) = rest.split_first_chunk()?;
            let (part, after) = after.split_at_checked(u64::from_le_bytes(*length) as usize)?;
            rest = after;
            Some(part)
        });
        parts.nth(ruleset as usize)
    })
}

/// Follows the XDG base directory specification, which ignores relative paths. A system account's
/// home directory often does not exist, and is not created.
fn user_cache(xdg_cache_home: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    let absolute = |path: Option<OsString>| path.map(PathBuf::from).filter(|it| it.is_absolute());
    let in_home = || absolute(home).filter(|home| home.is_dir()).map(|home| home.join(".cache"));
    Some(absolute(xdg_cache_home).or_else(in_home)?.join("instar"))
}

/// Other builds of the server write to the same places, so the variant covers everything that the
/// code depends on.
fn checked_file(engines: Engines<'_>, path: PathBuf, digest: &[u8; 32]) -> CacheFile {
    let mut variant = Xxh3::new();
    let settings = engines.map(Engine::precompile_compatibility_hash);
    (digest, ENGINE_VERSION, REWRITE_VERSION, settings).hash(&mut variant);
    CacheFile { path, variant: variant.digest(), access: Access::Checked }
}

/// The file is named after the instrumented code, which all instances of a module share.
fn module_file(engine: &Engine, directory: &Path, ruleset: Ruleset, rewritten: &[u8]) -> CacheFile {
    let digest = component_digest(rewritten);
    checked_file([engine; _], cache::path(directory, &digest, ruleset), &digest)
}

/// Deletes the oldest files of other builds, including any that a killed process left behind.
fn make_room(directory: &Path, own: &Path) -> io::Result<()> {
    let own_lock = own.with_extension("lock");
    let mut others = Vec::new();
    for file in fs::read_dir(directory)? {
        let file = file?;
        let is_ours = file.file_name().to_str().and_then(cache::component_of).is_some();
        if is_ours && file.path() != own_lock {
            others.push((file.metadata()?.modified()?, file.path()));
        }
    }
    others.sort();
    let mut oldest = others.iter().rev().skip(limits::USER_CACHE_FILES - 1);
    oldest.try_for_each(|(_, path)| fs::remove_file(path))
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// The preamble alone is a valid component.
    const EMPTY_COMPONENT: &[u8] = b"\0asm\x0d\0\x01\0";
    /// Not a component, so loading it succeeds only with code from a file.
    const INVALID: &[u8] = b"invalid";

    const RULESET: Ruleset = Ruleset::Bounded;

    struct Fixture {
        root: tempfile::TempDir,
        engines: [Engine; 2],
        component: Vec<u8>,
        digest: [u8; 32],
    }

    impl Fixture {
        fn new() -> Self {
            let root = tempfile::tempdir().expect("a directory");
            chmod(root.path(), 0o700);
            let component = EMPTY_COMPONENT.to_vec();
            let engine = |it| super::super::engine(GuestKind::Machine, it).expect("an engine");
            let engines = Ruleset::ALL.map(engine);
            Self { root, engines, digest: component_digest(&component), component }
        }

        fn places(&self) -> BuiltInCode {
            let shipped = Some(self.root.path().join(SHIPPED_FILE));
            BuiltInCode { shipped, user_cache: Some(self.cache()) }
        }

        fn cache(&self) -> PathBuf {
            self.root.path().join("cache/instar")
        }

        fn load(&self, digest: &[u8; 32]) {
            let engines = self.engines.each_ref();
            self.places().load(engines, RULESET, digest, &self.component).expect("it compiles");
        }

        fn is_found(&self, digest: &[u8; 32]) -> bool {
            self.places().load(self.engines.each_ref(), RULESET, digest, INVALID).is_ok()
        }
    }

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("own file");
    }

    #[test]
    fn shipped_file_is_used_only_for_its_component_and_if_others_cannot_write_it() {
        let fixture = Fixture::new();
        let places = fixture.places();
        let path = places.precompile(&fixture.component).expect("a file");
        assert_eq!(fs::metadata(path).expect("a file").permissions().mode() & 0o777, SHIPPED_MODE);
        assert!(fixture.is_found(&fixture.digest));
        let engines = fixture.engines.each_ref();
        places.load(engines, Ruleset::Original, &fixture.digest, INVALID).expect("it has both");
        assert!(!fixture.cache().exists());
        assert!(!fixture.is_found(&[7; 32]));
        chmod(path, 0o666);
        assert!(!fixture.is_found(&fixture.digest));
        places.precompile(&fixture.component).expect("a new file");
        assert!(fixture.is_found(&fixture.digest));
    }

    #[test]
    fn user_cache_is_filled_once_and_ignored_if_unusable() {
        let fixture = Fixture::new();
        assert!(!fixture.is_found(&fixture.digest));
        fixture.load(&fixture.digest);
        assert!(fixture.is_found(&fixture.digest));
        chmod(&fixture.cache(), 0o777);
        assert!(!fixture.is_found(&fixture.digest));
        fixture.load(&[7; 32]);
        assert_eq!(fs::read_dir(fixture.cache()).expect("a directory").count(), 1);
        fs::remove_dir_all(fixture.cache()).expect("a directory");
        fs::write(fixture.cache(), "not a directory").expect("a file");
        fixture.load(&fixture.digest);
    }

    #[test]
    fn user_cache_keeps_the_newest_files_and_those_of_other_programs() {
        let fixture = Fixture::new();
        fixture.load(&fixture.digest);
        let oldest = cache::path(&fixture.cache(), &fixture.digest, RULESET);
        let foreign = "notes.txt";
        for path in [&oldest, &fixture.cache().join(foreign)] {
            let file = fs::File::create(path).expect("a file");
            file.set_modified(std::time::UNIX_EPOCH).expect("own file");
        }
        let digests = (0..limits::USER_CACHE_FILES).map(|number| [number as u8; 32]);
        digests.clone().for_each(|digest| fixture.load(&digest));
        assert!(digests.clone().all(|digest| fixture.is_found(&digest)));
        assert!(!oldest.exists() && fixture.cache().join(foreign).exists());
    }

    #[test]
    fn concurrent_starts_compile_once() {
        const STARTS: usize = 4;
        let Fixture { root, engines, component, digest } = &Fixture::new();
        let engine = &engines[RULESET as usize];
        let (all_started, compiled) = (Barrier::new(STARTS), AtomicUsize::new(0));
        let start = || {
            let compile = || {
                compiled.fetch_add(1, Ordering::Relaxed);
                compile_component(engine, GuestKind::Machine, RULESET, component)
            };
            let path = cache::path(root.path(), digest, RULESET);
            let file = checked_file(engines.each_ref(), path, digest);
            all_started.wait();
            file.read_or(engine, compile).expect("the code");
        };
        std::thread::scope(|scope| (0..STARTS).for_each(|_| drop(scope.spawn(start))));
        assert_eq!(compiled.into_inner(), 1);
    }

    #[test]
    fn user_cache_follows_the_xdg_specification() {
        let found =
            |xdg: Option<&str>, home: &str| user_cache(xdg.map(OsString::from), Some(home.into()));
        assert_eq!(found(Some("/xdg"), "/"), Some("/xdg/instar".into()));
        for ignored in [None, Some(""), Some("relative")] {
            assert_eq!(found(ignored, "/"), Some("/.cache/instar".into()));
        }
        assert_eq!([found(None, ""), found(None, "/dev/null/missing")], [None, None]);
    }
}
