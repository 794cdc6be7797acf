//! Collects the items of a plan, and decides what happens to a key that is to be made what it was.

use std::collections::HashMap;

use bytes::Bytes;
use instar_config::limits::MODULE_PREVIEW_CHANGES;
use proto::etcdserverpb as pb;
use proto::instar::v1::preview_reactions_request::Change;
use proto::mvccpb::KeyValue;

use crate::cluster::{Cluster, TIME_TO_LIVE};
use crate::derived;
use crate::error::Error;
use crate::plan::{Action, Item, Plan};
use crate::read::{At, Pager, Pairs, Source, Span};
use crate::spool::{Spool, Storage};

/// The leases whose existence is remembered.
const LEASES_MAX: usize = 100_000;
/// The size of the changes in one preview: a third of the server's default limit.
const PREVIEW_BYTES: u64 = 512 << 10;

/// Which keys are made what they were.
#[derive(Debug, Clone, Copy, Default)]
pub struct Restore {
    pub only_missing: bool,
    pub drops_lost_leases: bool,
}

pub struct Planner<'a, C> {
    pub cluster: &'a C,
    plan: Plan,
    /// If keys are left to modules, items wait here until it is known which keys those are.
    undecided: Option<Spool<Item>>,
    leases: HashMap<i64, bool>,
    /// It is called for each key.
    on_key: &'a (dyn Fn() + Sync),
}

impl<'a, C: Cluster> Planner<'a, C> {
    pub fn new(cluster: &'a C, storage: Storage, on_key: &'a (dyn Fn() + Sync)) -> Self {
        Self { cluster, plan: Plan::new(storage), undecided: None, leases: HashMap::new(), on_key }
    }

    /// From now on, a key that a module derives from the plan's other keys is left to that module.
    pub async fn leave_derived_keys(&mut self, storage: Storage) -> Result<(), Error> {
        if derived::has_modules(self.cluster).await? == Some(true) {
            self.undecided = Some(Spool::new(storage));
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, item: Item) -> Result<(), Error> {
        (self.on_key)();
        match &mut self.undecided {
            Some(undecided) if item.action() != Action::Unchanged => undecided.push(&item),
            _ => self.plan.add(item),
        }
    }

    /// Plans to make a key what it was. `has_changed` says that a later write must be kept.
    pub async fn restore(
        &mut self,
        key: Bytes,
        [past, current]: [Option<KeyValue>; 2],
        has_changed: bool,
        rules: Restore,
    ) -> Result<(), Error> {
        let mut item = Item::new(key, past, current.as_ref());
        let is_kept = rules.only_missing && current.is_some();
        let needs_lease = item.lease != 0 && !is_kept && !item.is_done(current.as_ref());
        let is_lease_gone = needs_lease && !self.has_lease(item.lease).await?;
        if is_lease_gone && rules.drops_lost_leases {
            item.lease = 0;
        }
        if item.is_done(current.as_ref()) {
            item.set_action(Action::Unchanged);
        } else if is_kept {
            item.set_action(Action::Keep);
        } else if has_changed {
            item.set_action(Action::SkipChanged);
        } else if is_lease_gone && item.lease != 0 {
            item.set_action(Action::SkipLeaseGone);
        }
        self.add(item)
    }

    /// Plans to make the keys of a span those of `past`.
    pub async fn restore_span(
        &mut self,
        span: &Span,
        past: impl Source,
        rules: Restore,
    ) -> Result<(), Error> {
        let mut pairs = Pairs::new(past, Pager::new(self.cluster, span.clone(), At::Latest));
        while let Some((key, versions)) = pairs.next().await? {
            self.restore(key, versions, false, rules).await?;
        }
        Ok(())
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool, Error> {
        if let Some(exists) = self.leases.get(&id) {
            return Ok(*exists);
        }
        if self.leases.len() == LEASES_MAX {
            self.leases.clear();
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let response: pb::LeaseTimeToLiveResponse =
            self.cluster.call(TIME_TO_LIVE, request).await?;
        self.leases.insert(id, response.ttl >= 0);
        Ok(response.ttl >= 0)
    }

    /// `spans` are the keys that the user has selected.
    pub async fn finish(mut self, spans: &[Span]) -> Result<Plan, Error> {
        let Some(mut undecided) = self.undecided else { return Ok(self.plan) };
        // Items that are not written are previewed too, so that no key which is derived from them is restored.
        let (mut position, mut changes, mut bytes) = (0, Vec::new(), 0);
        while let Some(item) = undecided.read(&mut position)? {
            bytes += item.size().bytes;
            if changes.len() == MODULE_PREVIEW_CHANGES || bytes > PREVIEW_BYTES {
                derived::preview(
                    self.cluster,
                    std::mem::take(&mut changes),
                    spans,
                    &mut self.plan.modules,
                )
                .await?;
                bytes = item.size().bytes;
            }
            changes.push(Change { key: item.key, value: item.value, lease: item.lease });
        }
        derived::preview(self.cluster, changes, spans, &mut self.plan.modules).await?;
        position = 0;
        while let Some(mut item) = undecided.read(&mut position)? {
            if let Some((name, _)) = self.plan.modules.iter().find(|(_, it)| it.derives(&item.key))
            {
                item.module.clone_from(name);
                item.set_action(Action::Leave);
            }
            self.plan.add(item)?;
        }
        Ok(self.plan)
    }
}
