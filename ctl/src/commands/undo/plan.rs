//! Collects the changes of an undo, and leaves out those that cannot or must not be written.

use std::collections::HashMap;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::change::{Change, Changes};
use super::report::{Report, Skip};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::spool::Spool;
use crate::failure::Failure;

/// The leases whose existence is remembered.
const LEASES_MAX: usize = 100_000;

/// The flags that say which changes to make.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub only_missing: bool,
    pub drop_lost_leases: bool,
}

pub struct Plan<'a> {
    pub client: &'a Client,
    report: &'a mut Report,
    /// The most operations in a transaction.
    pub batch_keys: usize,
    wanted: Wanted,
    changes: Spool<Change>,
    leases: HashMap<i64, bool>,
}

impl<'a> Plan<'a> {
    pub fn new(
        client: &'a Client,
        report: &'a mut Report,
        batch_keys: usize,
        wanted: Wanted,
    ) -> Result<Self, Failure> {
        Ok(Self {
            client,
            report,
            batch_keys,
            wanted,
            changes: Spool::new()?,
            leases: HashMap::new(),
        })
    }

    /// Plans to make a key what it was. `has_changed` says that a later write must be kept.
    pub async fn add(
        &mut self,
        key: Bytes,
        past: Option<KeyValue>,
        current: Option<KeyValue>,
        has_changed: bool,
    ) -> Result<(), Failure> {
        let mut change = Change::new(key, past.as_ref(), current.as_ref());
        let is_kept = self.wanted.only_missing && current.is_some();
        let is_open = !is_kept && !change.is_done(current.as_ref());
        if is_open && change.lease != 0 && !self.has_lease(change.lease).await? {
            if self.wanted.drop_lost_leases {
                change.lease = 0;
            } else if !has_changed {
                return self.report.skip(&change, Skip::LeaseGone);
            }
        }
        if is_kept || change.is_done(current.as_ref()) {
            self.report.unchanged();
            Ok(())
        } else if has_changed {
            self.report.skip(&change, Skip::ChangedSince)
        } else {
            self.report.change(&change)?;
            self.changes.push(&change)
        }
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
