//! A local failure never becomes a response.

use instar_storage::State;

use super::{Budgets, Replica, hostile};
use crate::limits::MACHINE_INSTANCES;
use crate::loader::Runtime;
use crate::{CallError, LocalFailure, QueryError};

#[test]
fn storage_failure_stops_applying() {
    let directory = tempfile::tempdir().expect("a directory");
    // The state lacks the tables that the state machine declares.
    let state = State::open(directory.path(), &instar_storage::files(), &[]).expect("a state");
    let entry = Replica::new(hostile()).entry(7, b"pkey");
    let failed = hostile().apply(state.overlay(), 0, &[entry]).err().expect("a failure");
    assert_eq!(failed.index, 7);
    assert!(matches!(failed.failure, LocalFailure::Storage(_)), "{failed}");

    let failed = hostile().reader().query(&state.view(), b"gkey");
    assert!(matches!(failed, Err(QueryError::Failed(CallError::Local(_)))));
}

#[test]
fn calls_wait_until_the_instance_pool_has_a_free_slot() {
    let runtime = Runtime::with_budgets(None, Budgets::SMALL).expect("an engine");
    let machine = runtime.load(::hostile::HOSTILE).expect("a machine");
    let mut replica = Replica::new(&machine);
    let mut readers: Vec<_> = (0..MACHINE_INSTANCES).map(|_| machine.reader()).collect();
    for reader in &mut readers {
        reader.admit(b"q", 1).expect("an admission");
    }
    std::thread::scope(|scope| {
        let query = scope.spawn(|| machine.reader().admit(b"q", 1));
        scope.spawn(move || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            drop(readers);
        });
        assert!(replica.apply(&[b"pkey"])[0].response.is_ok());
        assert!(query.join().expect("no panic").is_ok());
    });
}
