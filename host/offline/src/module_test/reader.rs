//! Answers a module's questions from what its test has described. Only keys are read through the
//! state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_apply::MachineReader;
use instar_runtime::{Actor, Budget, KeyValue, QueryError, Read, StateReader};
use instar_storage::View;

use super::wire;

pub struct TestReader {
    pub keys: MachineReader<View>,
    pub leases: BTreeMap<i64, Vec<Bytes>>,
    pub caller: Actor,
}

/// Each lease with the keys that are attached to it.
pub fn keys_by_lease(leases: &[i64], keys: &[wire::KeyValue]) -> BTreeMap<i64, Vec<Bytes>> {
    let mut leases: BTreeMap<_, _> = leases.iter().map(|id| (*id, Vec::new())).collect();
    for kv in keys {
        if let Some(attached) = leases.get_mut(&kv.lease) {
            attached.push(kv.key.clone().into());
        }
    }
    leases
}

impl StateReader for TestReader {
    fn range(&mut self, read: Read<'_>, fuel: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        self.keys.range(read, fuel)
    }

    fn lease_keys(&mut self, id: i64, _: Option<Budget>) -> Result<Option<Vec<Bytes>>, QueryError> {
        Ok(self.leases.get(&id).cloned())
    }

    fn caller(&mut self) -> Result<Actor, QueryError> {
        Ok(self.caller.clone())
    }

    fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        self.keys.wall_time_ms()
    }

    fn check_rows(&mut self) -> Result<(), QueryError> {
        Ok(())
    }
}
