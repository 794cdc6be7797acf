//! Reads lease rows, which have etcd's format.

use instar_storage::{StorageError, TableId, TableSpec, Tables, View};
use prost::Message;
use proto::leasepb::Lease;

/// The table of leases, whose keys are their IDs in big-endian order.
pub const LEASE_TABLE: &str = "lease";

/// A lease as stored in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRow {
    pub id: i64,
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// The remaining TTL at the last checkpoint, in seconds. 0 if there is none.
    pub remaining_s: i64,
    /// The index of the entry that granted it. 0 if it was restored from another cluster's
    /// snapshot, or taken over from etcd.
    pub granted_index: u64,
}

/// The state machine's lease tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTables {
    pub leases: TableId,
    grants: TableId,
}

impl LeaseTables {
    /// `None` if the state machine has no lease tables.
    pub fn find(tables: &[TableSpec]) -> Option<Self> {
        let table = |name| tables.iter().find(|table| &*table.name == name).map(|table| table.id);
        Some(Self { leases: table(LEASE_TABLE)?, grants: table("lease_grant")? })
    }

    /// Reads a lease. `None` if the row is missing or invalid.
    pub fn get(&self, view: &View, key: &[u8]) -> Result<Option<LeaseRow>, StorageError> {
        let mut found = None;
        view.get(self.leases, key, &mut |value| found = Lease::decode(value).ok())?;
        let Some(row) = found else { return Ok(None) };
        Ok(Some(self.lease(view, key, &row)?))
    }

    pub fn all(&self, view: &View) -> Result<Vec<LeaseRow>, StorageError> {
        let mut rows = Vec::new();
        view.scan(self.leases, &[], &[], false, &mut |key, value| {
            rows.extend(Lease::decode(value).ok().map(|row| (key.to_vec(), row)));
            std::ops::ControlFlow::Continue(())
        })?;
        rows.iter().map(|(key, row)| self.lease(view, key, row)).collect()
    }

    fn lease(&self, view: &View, key: &[u8], row: &Lease) -> Result<LeaseRow, StorageError> {
        let mut granted_index = 0;
        view.get(self.grants, key, &mut |value| {
            granted_index = value.try_into().map(u64::from_be_bytes).unwrap_or_default();
        })?;
        let Lease { id, ttl, remaining_ttl } = *row;
        Ok(LeaseRow { id, ttl_s: ttl, remaining_s: remaining_ttl, granted_index })
    }
}
