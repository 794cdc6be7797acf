//! Opens the state that a member starts with, and finds the machine for it.
//!
//! Another version of this program may have another machine built in. So the one that the cluster began with is kept beside
//! the state, and runs until the state names another: replacing the program replaces no machine.

use std::path::PathBuf;

use bytes::Bytes;
use instar_storage::{DataDir, State, files};

use super::ServerError;
use crate::apply::RecoveredState;
use crate::runtime::{BUILT_IN, ComponentRegistry, Runtime};

/// Opens the state. The log is to be open already: where that is damaged, nothing of the state changes. Compiled machines
/// are kept with the data, unless there is a directory that members share.
pub fn open(data: &DataDir, shared_cache: Option<PathBuf>) -> Result<RecoveredState, ServerError> {
    let runtime = match shared_cache {
        Some(directory) => Runtime::with_shared_cache(directory)?,
        None => Runtime::new(Some(data.machines()))?,
    };
    let kept = data.first_machine()?.map(Bytes::from);
    // Its tables are those of a state that says nothing of others.
    let machine = match kept.as_ref().map(|component| runtime.load(component)) {
        Some(Ok(machine)) => machine,
        Some(Err(error)) => {
            tracing::warn!(%error, "the first machine cannot be loaded; the built-in one stands in for its types");
            runtime.load(BUILT_IN)?
        }
        None => runtime.load(BUILT_IN)?,
    };
    let tables = instar_storage::host_table::with_host_tables(&machine.description().tables);
    let state = State::open(data.files(), &files(), &tables)?;
    let made_by = state.view().mark().machine;
    let first = match kept {
        Some(component) => Some(component),
        // The directory is a backup's, or from before there was such a file.
        None if made_by == [0; 32] || made_by == machine.digest() => {
            data.keep_first_machine(BUILT_IN)?;
            Some(Bytes::from_static(BUILT_IN))
        }
        None => None,
    };
    let views = state.views();
    let replica = RecoveredState::new(state, ComponentRegistry::new(runtime, machine, first));
    // Whatever else was made of it on the way, such as a machine that cannot run.
    if let Some(damage) = views.latest().damage() {
        return Err(damage.clone().into());
    }
    replica.map_err(ServerError::State)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use instar_storage::component_digest;
    use instar_storage::{AppliedState, Identity};

    const IDENTITY: Identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };

    /// The machine of an earlier version: another component that does the same.
    fn earlier() -> Vec<u8> {
        let mut component = BUILT_IN.to_vec();
        component.extend_from_slice(&[0, 8, 7, b'e', b'a', b'r', b'l', b'i', b'e', b'r']);
        component
    }

    /// Starts a member as it was left, and lets its machine leave its mark.
    fn start(path: &Path) -> [u8; 32] {
        let data = DataDir::open(path, IDENTITY).expect("a data directory");
        let mut replica = open(&data, None).expect("it starts");
        assert!(replica.stall.is_none());
        let machine = replica.running.machine.digest();
        let mark = AppliedState { machine, ..AppliedState::default() };
        let nothing = replica.state.overlay().into_writes();
        replica.state.commit(nothing, mark).expect("a commit");
        replica.state.persist().expect("a disk");
        machine
    }

    /// A newer version used to run its own machine on the state of the older one's, and only warned of it. Members that are
    /// upgraded one after the other would have run different machines.
    #[test]
    fn another_version_of_the_program_runs_the_machine_that_the_cluster_began_with() {
        let directory = tempfile::tempdir().expect("a directory");
        let made = DataDir::begin(directory.path(), IDENTITY, &earlier());
        drop(made.expect("a data directory"));
        assert_eq!(start(directory.path()), component_digest(&earlier()));
        assert_eq!(start(directory.path()), component_digest(&earlier()));
    }

    /// A directory from before the first machine was kept, or a backup's, which begins with what is built in.
    #[test]
    fn a_directory_without_a_first_machine_gets_the_built_in_one_unless_it_had_another() {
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
        let mark =
            AppliedState { machine: component_digest(&earlier()), ..AppliedState::default() };
        let nothing = state.overlay().into_writes();
        state.commit(nothing, mark).expect("a commit");
        state.persist().expect("a disk");
        drop(state);
        let replica = open(&data, None).expect("it starts, out of service");
        let (_, reason) = replica.stall.expect("its machine is nowhere");
        assert!(reason.contains("start the Instar that made it"), "{reason}");
        assert_eq!(data.first_machine().expect("a read"), None);
    }
}
