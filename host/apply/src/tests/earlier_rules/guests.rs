//! The guests of the logs. None is built from source, because the digests depend on their bytes and
//! their fuel.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_runtime::{Budget, Budgets, BuiltInCode, ComponentRegistry, Description, Runtime};
use instar_storage::testing::scratch;
use tempfile::TempDir;

/// For state machines. One entry can delete about 1,600 keys with them.
const BUDGETS: Budgets = {
    let shared = Budget { fuel: 10_000_000, memory_bytes: 16 << 20 };
    let alone = Budget { fuel: 40_000_000, memory_bytes: 32 << 20 };
    let query = Budget { fuel: 200_000_000, memory_bytes: 32 << 20 };
    Budgets { shared, alone, probation: alone, step: alone, query, brief: shared }
};

/// The file in which a member keeps its first state machine, and the size of the checksum at its end.
const FIRST_MACHINE: &str = "data/member/first-machine";
const CHECKSUM_BYTES: usize = 8;

#[derive(Clone, Copy)]
pub enum Machine {
    /// The built-in state machine of 0.3.0.
    Kv,
    /// That of 0.5.0.
    KvWithTenants,
    /// `machine.wat`
    Small,
}

pub struct Guests {
    /// The unpacked guests, and their compiled code.
    directory: TempDir,
    runtime: Runtime,
}

/// The folder `tests/releases` of the workspace.
pub fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/releases")
}

/// Makes a component of the core instance `$guest`, with the exports of a guest of the fuel corpus.
fn component(core: &str, like: &str) -> Vec<u8> {
    let text = fs::read_to_string(releases().join("fuel").join(like)).expect("a guest's text");
    let (_, exports) = text.split_once("(instantiate $guest))").expect("a core instance");
    wat::parse_str(format!("(component {core} {exports}")).expect("valid text")
}

/// `module-1.wat`
pub fn small_module_1() -> Vec<u8> {
    component(include_str!("module-1.wat"), "module-1.wat")
}

/// `module-2.wat`, with a version of one digit.
pub fn small_module_2(version: u8) -> Vec<u8> {
    let text = include_str!("module-2.wat").replace("VERSION", &version.to_string());
    wat::parse_str(text).expect("valid text")
}

impl Guests {
    /// Returns `None` if `xz` is not installed, unless this is CI.
    pub fn unpack() -> Option<Self> {
        if !test_support::has_program("xz") {
            return None;
        }
        let directory = scratch();
        let unpack = |archive: &str, files: &[&str]| {
            let mut tar = Command::new("tar");
            tar.arg("-xJf").arg(releases().join(archive)).arg("-C").arg(directory.path());
            assert!(
                tar.args(files).status().expect("tar runs").success(),
                "cannot unpack {archive}"
            );
        };
        unpack("fuel/guests.tar.xz", &["kv.wasm", "probe-module.wasm", "hostile-module-v1.wasm"]);
        unpack("559bc5bc/tenants.tar.xz", &[FIRST_MACHINE]);
        let cache = directory.path().join("compiled");
        let runtime = Runtime::with_budgets(Some(cache), BUDGETS).expect("an engine");
        Some(Self { directory, runtime: runtime.with_built_in(BuiltInCode::of_process()) })
    }

    fn read(&self, file: &str) -> Vec<u8> {
        let path = self.directory.path().join(file);
        fs::read(path).unwrap_or_else(|error| panic!("the guest {file}: {error}"))
    }

    /// The probe module of 0.3.0, which runs scripts.
    pub fn probe(&self) -> Vec<u8> {
        self.read("probe-module.wasm")
    }

    /// The hostile module of 0.3.0, for version 1 of the interface.
    pub fn hostile(&self) -> Vec<u8> {
        self.read("hostile-module-v1.wasm")
    }

    pub fn machine(&self, machine: Machine) -> Vec<u8> {
        match machine {
            Machine::Kv => self.read("kv.wasm"),
            Machine::KvWithTenants => {
                let mut file = self.read(FIRST_MACHINE);
                file.truncate(file.len() - CHECKSUM_BYTES);
                file
            }
            Machine::Small => component(include_str!("machine.wat"), "machine.wat"),
        }
    }

    pub fn description(&self, machine: Machine) -> Description {
        let machine = self.runtime.load(&self.machine(machine)).expect("a machine");
        machine.description().clone()
    }

    /// The registry of a member whose log starts with this state machine.
    pub fn registry(&self, first: Machine, environment: Environment) -> Arc<ComponentRegistry> {
        let runtime = self.runtime.clone().preferring(environment);
        let component = Bytes::from(self.machine(first));
        let machine = runtime.load(&component).expect("a machine");
        ComponentRegistry::new(runtime, machine, Some(component))
    }
}
