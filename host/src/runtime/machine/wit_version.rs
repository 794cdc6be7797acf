//! The versions of the contract with machines that this host supports: the one in `wit/`, and the one before it.
//!
//! A machine follows one of them, and its imports say which. The older one offers no more than it did; what a machine of it
//! lacks, the host does without.

use wasmtime::Engine;
use wasmtime::component::Component;

use crate::runtime::RuntimeError;

const PACKAGE: &str = "instar:machine";
const INTERFACES: [&str; 4] = ["tables", "answer", "log", "entries"];

/// A version of the contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contract {
    /// `wit/1/machine.wit`
    V1,
    /// `wit/machine.wit`
    V2,
}

impl Contract {
    pub const ALL: [Self; 2] = [Self::V1, Self::V2];

    fn version(self) -> &'static str {
        match self {
            Self::V1 => "1.0.0",
            Self::V2 => "2.0.0",
        }
    }

    /// The names of its interfaces.
    fn interfaces(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &INTERFACES[..3],
            Self::V2 => &INTERFACES,
        }
    }

    /// The full name of an interface.
    pub fn interface(self, name: &str) -> String {
        format!("{PACKAGE}/{name}@{}", self.version())
    }

    /// Finds out which one a component follows. It may import what that offers, and nothing else.
    pub fn of(engine: &Engine, component: &Component) -> Result<Self, RuntimeError> {
        let mut followed = None;
        for (name, _) in component.component_type().imports(engine) {
            let offers =
                |it: &Self| it.interfaces().iter().any(|known| it.interface(known) == name);
            let Some(contract) = Self::ALL.into_iter().find(offers) else {
                return Err(refused(name));
            };
            if followed.is_some_and(|followed| followed != contract) {
                return Err(RuntimeError::MixedContracts);
            }
            followed = Some(contract);
        }
        Ok(followed.unwrap_or(Self::V2))
    }
}

/// Why an import is not offered.
fn refused(import: &str) -> RuntimeError {
    let (interface, version) = import.split_once('@').unwrap_or((import, ""));
    let is_known = INTERFACES.iter().any(|it| interface == format!("{PACKAGE}/{it}"));
    match is_known {
        true => RuntimeError::Contract { found: format!("{PACKAGE}@{version}") },
        false => RuntimeError::Import { name: import.to_owned() },
    }
}
