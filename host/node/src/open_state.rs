//! Opens the state at startup, and loads the state machine for it.
//!
//! Another release may have a different built-in state machine. The one that the cluster started
//! with is therefore stored in the data directory, and runs until another is activated: replacing
//! the binary never replaces the state machine.

use std::path::PathBuf;

use bytes::Bytes;
use instar_apply::RecoveredState;
use instar_config::Caches;
use instar_runtime::{
    BUILT_IN, BuiltInCode, ComponentRegistry, PrecompileError, Runtime, RuntimeError,
};
use instar_storage::{
    DataDir, DataDirError, DiskBudget, REPLACE_MEMBER, State, StorageError, files,
};

/// Each message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("{0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    Storage(#[from] StorageError),
    #[error("cannot load the state: {0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    State(std::io::Error),
    #[error(
        "cannot run the state machine: {0}; check the system's limits on memory and address space"
    )]
    Machine(#[from] RuntimeError),
}

/// Compiles the built-in state machine and the standard modules to files next to the executable. Returns
/// the file of the state machine.
pub fn precompile() -> Result<PathBuf, PrecompileError> {
    let places = BuiltInCode::of_process();
    let path = places.precompile(BUILT_IN)?.to_owned();
    let runtime = Runtime::new(None).map_err(|error| PrecompileError::Compile(error.into()))?;
    let modules = instar_library::LIBRARY.iter().map(|it| it.component);
    runtime.with_built_in(places).precompile_modules(modules).map(|()| path)
}

/// Opens the state. Open the log first, so that a damaged log leaves the state untouched. Compiled
/// components are cached in the data directory, or in `shared_cache` if given, which also takes the
/// place of the user's cache.
pub fn open(
    data: &DataDir,
    shared_cache: Option<PathBuf>,
    caches: &Caches,
    budget: DiskBudget,
) -> Result<RecoveredState, OpenError> {
    let built_in = BuiltInCode::of_process();
    let runtime = match shared_cache {
        Some(directory) => Runtime::new(Some(directory))?
            .sharing_cache()
            .with_built_in(BuiltInCode { user_cache: None, ..built_in }),
        None => Runtime::new(Some(data.machines()))?.with_built_in(built_in),
    };
    let runtime = runtime.with_standard_modules(instar_library::is_standard);
    let kept = data.first_machine()?.map(Bytes::from);
    // The first state machine supplies the tables for a state that declares none.
    let machine = match kept.as_ref().map(|component| runtime.load(component)) {
        Some(Ok(machine)) => machine,
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot load the first state machine; using the table definitions of the built-in one");
            runtime.load(BUILT_IN)?
        }
        None => runtime.load(BUILT_IN)?,
    };
    let tables = instar_storage::host_table::with_host_tables(&machine.description().tables);
    let state = State::open_within(data.files(), &files(), &tables, caches.state_bytes(), budget)?;
    let made_by = state.view().applied_state().machine;
    let first = match kept {
        Some(component) => Some(component),
        // The directory was restored from a backup, or predates the file with the first state
        // machine.
        None if made_by == [0; 32] || made_by == machine.digest() => {
            data.keep_first_machine(BUILT_IN)?;
            Some(Bytes::from_static(BUILT_IN))
        }
        None => None,
    };
    let views = state.views();
    let replica = RecoveredState::new(state, ComponentRegistry::new(runtime, machine, first));
    // Damage takes precedence over the errors that it may have caused, such as an unloadable state
    // machine.
    if let Some(damage) = views.latest().damage() {
        return Err(damage.clone().into());
    }
    replica.map_err(OpenError::State)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_storage::component_digest;
    use instar_storage::{AppliedState, Identity};

    use super::*;

    const IDENTITY: Identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };

    /// Stands for an earlier release's state machine: the same code with a different digest.
    fn earlier() -> Vec<u8> {
        let mut component = BUILT_IN.to_vec();
        component.extend_from_slice(&[0, 8, 7, b'e', b'a', b'r', b'l', b'i', b'e', b'r']);
        component
    }

    /// Opens the data directory and records the running state machine in the applied state.
    fn start(path: &Path) -> [u8; 32] {
        let data = DataDir::open(path, IDENTITY).expect("a data directory");
        let mut replica =
            open(&data, None, &Caches::default(), DiskBudget::default()).expect("it starts");
        assert!(replica.stall.is_none());
        let machine = replica.running.machine.digest();
        let applied_state = AppliedState { machine, ..AppliedState::default() };
        let nothing = replica.state.overlay().into_writes();
        replica.state.commit(nothing, applied_state).expect("a commit");
        replica.state.persist().expect("a disk");
        machine
    }

    /// Otherwise members would run different state machines during a rolling upgrade.
    #[test]
    fn new_binary_keeps_running_the_first_machine() {
        let directory = tempfile::tempdir().expect("a directory");
        let made = DataDir::begin(directory.path(), IDENTITY, &earlier());
        drop(made.expect("a data directory"));
        assert_eq!(start(directory.path()), component_digest(&earlier()));
        assert_eq!(start(directory.path()), component_digest(&earlier()));
    }

    /// Covers directories restored from a backup, and those that predate the stored first state
    /// machine.
    #[test]
    fn missing_first_machine_defaults_to_built_in_only_if_it_matches() {
        let directory = tempfile::tempdir().expect("a directory");
        let identity = IDENTITY;
        drop(DataDir::open(directory.path(), identity).expect("a data directory"));
        assert_eq!(start(directory.path()), component_digest(BUILT_IN));
        let data = DataDir::open(directory.path(), identity).expect("a data directory");
        assert_eq!(data.first_machine().expect("a read"), Some(BUILT_IN.to_vec()));
        drop(data);

        let directory = tempfile::tempdir().expect("a directory");
        let data = DataDir::open(directory.path(), identity).expect("a data directory");
        let tables = instar_storage::host_table::with_host_tables(&[]);
        let mut state = State::open(data.files(), &files(), &tables).expect("a state");
        let applied_state =
            AppliedState { machine: component_digest(&earlier()), ..AppliedState::default() };
        let nothing = state.overlay().into_writes();
        state.commit(nothing, applied_state).expect("a commit");
        state.persist().expect("a disk");
        drop(state);
        let replica = open(&data, None, &Caches::default(), DiskBudget::default())
            .expect("it starts, out of service");
        let (_, reason) = replica.stall.expect("the state machine is missing");
        assert!(reason.contains("start the Instar version that wrote the state"), "{reason}");
        assert_eq!(data.first_machine().expect("a read"), None);
    }
}
