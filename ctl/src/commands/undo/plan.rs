//! Collects the changes of an undo, and leaves out those that cannot or must not be written.

use std::collections::HashMap;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::change::{Change, Changes, Fate};
use super::derived::{self, Derived};
use super::report::{Report, Skip};
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::past_events::Span;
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
    /// If the server has modules, changes wait here until it is known which keys those derive.
    undecided: Option<Spool<Change>>,
    leases: HashMap<i64, bool>,
}

impl<'a> Plan<'a> {
    pub async fn new(
        client: &'a Client,
        report: &'a mut Report,
        batch_keys: usize,
        wanted: Wanted,
    ) -> Result<Self, Failure> {
        let has_modules = derived::has_modules(client).await?;
        Ok(Self {
            undecided: if has_modules { Some(Spool::new()?) } else { None },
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
        if change.is_done(current.as_ref()) {
            self.report.unchanged();
            return Ok(());
        }
        let fate = if self.wanted.only_missing && current.is_some() {
            Fate::Keep
        } else {
            let is_lease_gone = change.lease != 0 && !self.has_lease(change.lease).await?;
            if is_lease_gone && self.wanted.drop_lost_leases {
                change.lease = 0;
            }
            if change.is_done(current.as_ref()) {
                Fate::Keep
            } else if has_changed {
                Fate::ChangedSince
            } else if is_lease_gone && change.lease != 0 {
                Fate::LeaseGone
            } else {
                Fate::Write
            }
        };
        change.set_fate(fate);
        match &mut self.undecided {
            Some(undecided) => undecided.push(&change),
            None => self.decide(&change),
        }
    }

    fn decide(&mut self, change: &Change) -> Result<(), Failure> {
        match change.fate() {
            Fate::Write => {
                self.report.change(change)?;
                self.changes.push(change)
            }
            Fate::Keep => {
                self.report.unchanged();
                Ok(())
            }
            Fate::ChangedSince => self.report.skip(change, Skip::ChangedSince),
            Fate::LeaseGone => self.report.skip(change, Skip::LeaseGone),
        }
    }

    /// Decides the changes that have waited. Those that are not written are previewed too, so that no key
    /// which is derived from them is restored.
    async fn leave_out_derived(
        &mut self,
        mut undecided: Changes,
        spans: &[Span],
    ) -> Result<(), Failure> {
        let derived = Derived::of(self.client, &mut undecided, spans).await?;
        undecided.rewind()?;
        while let Some(batch) = undecided.batch(self.batch_keys)? {
            for change in batch {
                match derived.module_of(&change.key) {
                    Some(module) => self.report.derived(&change, module)?,
                    None => self.decide(&change)?,
                }
            }
        }
        self.report.set_modules(derived);
        Ok(())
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
    pub async fn finish(mut self, spans: &[Span]) -> Result<(Changes, u64), Failure> {
        if let Some(undecided) = self.undecided.take() {
            self.leave_out_derived(undecided.finish()?, spans).await?;
        }
        let mut changes = self.changes.finish()?;
        let transactions = changes.count_batches(self.batch_keys)?;
        Ok((changes, transactions))
    }
}
