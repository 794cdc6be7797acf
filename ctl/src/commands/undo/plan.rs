//! Collects the changes of an undo, and leaves out those whose lease is gone.

use std::collections::HashMap;

use proto::etcdserverpb as pb;

use super::change::{Change, Changes, Spool};
use super::report::{Report, Skip};
use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// The leases whose existence is remembered.
const LEASES_MAX: usize = 100_000;

pub struct Plan<'a> {
    pub client: &'a Client,
    pub report: &'a mut Report,
    /// The most operations in a transaction.
    pub batch_keys: usize,
    changes: Spool,
    leases: HashMap<i64, bool>,
}

impl<'a> Plan<'a> {
    pub fn new(
        client: &'a Client,
        report: &'a mut Report,
        batch_keys: usize,
    ) -> Result<Self, Failure> {
        Ok(Self { client, report, batch_keys, changes: Spool::new()?, leases: HashMap::new() })
    }

    pub async fn add(&mut self, change: Change) -> Result<(), Failure> {
        if change.lease != 0 && !self.has_lease(change.lease).await? {
            return self.report.skip(&change, Skip::LeaseGone);
        }
        self.report.change(&change)?;
        self.changes.push(&change)
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool, Failure> {
        if let Some(exists) = self.leases.get(&id) {
            return Ok(*exists);
        }
        if self.leases.len() == LEASES_MAX {
            self.leases.clear();
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let exists = rpc!(self.client, Read, lease.lease_time_to_live(request))?.ttl >= 0;
        self.leases.insert(id, exists);
        Ok(exists)
    }

    /// Returns the changes, and the number of transactions that they take.
    pub fn finish(self) -> Result<(Changes, u64), Failure> {
        let mut changes = self.changes.finish()?;
        let transactions = changes.count_batches(self.batch_keys)?;
        Ok((changes, transactions))
    }
}
