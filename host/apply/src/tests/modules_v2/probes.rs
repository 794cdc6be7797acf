//! The probe module in each language, compiled once for all tests.

use std::sync::OnceLock;

use ::modules::{BuildError, guests, guests_ts};

use crate::tests::machines;

fn compiled(component: &'static [u8]) -> &'static [u8] {
    machines().compile_module(component).expect("the probe compiles");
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
