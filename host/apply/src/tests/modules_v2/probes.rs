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
    static PROBE: OnceLock<Option<&[u8]>> = OnceLock::new();
    *PROBE.get_or_init(|| unless_skipped(guests::probe_go()))
}

/// `None` if Node is not installed.
pub fn typescript() -> Option<&'static [u8]> {
    static PROBE: OnceLock<Option<&[u8]>> = OnceLock::new();
    *PROBE.get_or_init(|| unless_skipped(guests_ts::probe_ts()))
}

fn unless_skipped(built: Result<&'static [u8], BuildError>) -> Option<&'static [u8]> {
    match built {
        Ok(component) => Some(compiled(component)),
        Err(BuildError::NoToolchain(advice)) if std::env::var_os("CI").is_none() => {
            eprintln!("skipped: {advice}");
            None
        }
        Err(error) => panic!("{error}"),
    }
}
