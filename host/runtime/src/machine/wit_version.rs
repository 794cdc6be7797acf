//! The supported versions of the state machine's WIT interface.
//!
//! A component's imports determine its version. The older versions are frozen: stored state machines
//! have them, and the host works without the exports that they lack. Release 0.7.0 has their WIT files.

use wasmtime::Engine;
use wasmtime::component::Component;

use crate::RuntimeError;

const PACKAGE: &str = "instar:machine";
const INTERFACES: [&str; 4] = ["tables", "answer", "log", "entries"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WitVersion {
    V1,
    V2,
    /// `wit/3/machine.wit`
    V3,
}

impl WitVersion {
    pub const ALL: [Self; 3] = [Self::V1, Self::V2, Self::V3];

    fn version(self) -> &'static str {
        match self {
            Self::V1 => "1.0.0",
            Self::V2 => "2.0.0",
            Self::V3 => "3.0.0",
        }
    }

    /// The names of its interfaces.
    fn interfaces(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &INTERFACES[..3],
            Self::V2 | Self::V3 => &INTERFACES,
        }
    }

    /// The full name of an interface.
    pub fn interface(self, name: &str) -> String {
        format!("{PACKAGE}/{name}@{}", self.version())
    }

    /// Determines a component's version. It may import only the interfaces of that version.
    pub fn of(engine: &Engine, component: &Component) -> Result<Self, RuntimeError> {
        let mut found = None;
        for (name, _) in component.component_type().imports(engine) {
            let offers =
                |it: &Self| it.interfaces().iter().any(|known| it.interface(known) == name);
            let Some(wit_version) = Self::ALL.into_iter().find(offers) else {
                return Err(unsupported_import(name));
            };
            if found.is_some_and(|found| found != wit_version) {
                return Err(RuntimeError::MixedWitVersions);
            }
            found = Some(wit_version);
        }
        Ok(found.unwrap_or(Self::V2))
    }
}

/// The error for an unsupported import.
fn unsupported_import(import: &str) -> RuntimeError {
    let (interface, version) = import.split_once('@').unwrap_or((import, ""));
    let is_known = INTERFACES.iter().any(|it| interface == format!("{PACKAGE}/{it}"));
    if is_known {
        RuntimeError::UnsupportedVersion { found: format!("{PACKAGE}@{version}") }
    } else {
        RuntimeError::Import { name: import.to_owned() }
    }
}
