//! The probe module in each language, compiled once for all tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ::modules::{BuildError, guests, guests_ts};
use instar_runtime::ComponentRegistry;

use crate::tests::machines;

/// A cache of compiled components, next to the test binary. A newer binary empties it, because it
/// may compile them differently.
fn cache() -> &'static Path {
    static CACHE: OnceLock<PathBuf> = OnceLock::new();
    CACHE.get_or_init(|| {
        let binary = std::env::current_exe().expect("the test binary");
        let cache = binary.with_extension("compiled");
        let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
        if cache.exists() && modified(&cache) < modified(&binary) {
            fs::remove_dir_all(&cache).expect("the old cache is removed");
        }
        // Compiles the built-in machine.
        machines(&cache);
        cache
    })
}

/// The registry of one member.
pub fn registry() -> Arc<ComponentRegistry> {
    machines(cache())
}

fn compiled(component: &'static [u8]) -> &'static [u8] {
    registry().compile_module(component).expect("the probe compiles");
    component
}

pub fn rust() -> &'static [u8] {
    static PROBE: OnceLock<&[u8]> = OnceLock::new();
    PROBE.get_or_init(|| compiled(::modules::PROBE))
}

/// `None` if Go is not installed.
pub fn go() -> Option<&'static [u8]> {
    static PROBE: OnceLock<Result<&[u8], BuildError>> = OnceLock::new();
    unless_skipped(PROBE.get_or_init(|| guests::probe_go().map(compiled)))
}

/// `None` if Node is not installed.
pub fn typescript() -> Option<&'static [u8]> {
    static PROBE: OnceLock<Result<&[u8], BuildError>> = OnceLock::new();
    unless_skipped(PROBE.get_or_init(|| guests_ts::probe_ts().map(compiled)))
}

fn unless_skipped(built: &Result<&'static [u8], BuildError>) -> Option<&'static [u8]> {
    match built {
        Ok(component) => Some(component),
        Err(BuildError::NoToolchain(advice)) => {
            test_support::skip(advice);
            None
        }
        Err(error) => panic!("{error}"),
    }
}
