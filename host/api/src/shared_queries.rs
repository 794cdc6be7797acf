//! The live queries of this member, which watchers on all API threads share.
//!
//! Invariants:
//! - Watchers share a query only if they have the same key, module and user. A module can ask who its
//!   caller is, and the caller's permissions limit its reads.
//! - A query's latest result never goes back to an earlier state, whichever watcher has computed it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use instar_apply::{Fingerprint, LiveQuery, LiveResult, SubscriptionState};
use instar_node::scheduler::Allowance;
use instar_node::watch::LiveState;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::limits;

/// The key, the mount's prefix, the module and the user.
type Name = (Bytes, String, String, Option<Arc<str>>);

fn name_of(LiveQuery { key, mount, user, .. }: &LiveQuery) -> Name {
    (key.clone(), mount.prefix.clone(), mount.module.clone(), user.clone())
}

pub(crate) struct SharedQueries {
    queries: Mutex<BTreeMap<Name, Weak<SharedQuery>>>,
    /// The member's limit on watchers of live queries, which all streams share.
    pub(crate) allowance: Arc<Allowance>,
}

impl Default for SharedQueries {
    fn default() -> Self {
        SharedQueries { queries: Mutex::default(), allowance: Allowance::new(limits::LIVE_QUERIES) }
    }
}

impl SharedQueries {
    /// Returns the query that equal watchers already share, or a new one.
    pub(crate) fn join(self: &Arc<Self>, query: LiveQuery) -> Arc<SharedQuery> {
        let mut queries = self.queries.lock();
        let entry = queries.entry(name_of(&query)).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let shared = Arc::new(SharedQuery {
                query: Arc::new(query),
                latest: watch::Sender::new(None),
                evaluator: tokio::sync::Mutex::default(),
                subscription: Mutex::default(),
                all: self.clone(),
            });
            *entry = Arc::downgrade(&shared);
            shared
        })
    }
}

pub(crate) struct SharedQuery {
    pub(crate) query: Arc<LiveQuery>,
    /// The query's latest result. Receivers are notified only if the result's value has changed.
    pub(crate) latest: watch::Sender<Option<LiveResult>>,
    /// The watcher that holds this lock runs the query after each change. When that watcher ends, the
    /// next one gets the lock.
    pub(crate) evaluator: tokio::sync::Mutex<()>,
    /// The subscription of the watcher that holds `evaluator` to changes of the data that the latest result
    /// has read.
    pub(crate) subscription: Mutex<SubscriptionState>,
    all: Arc<SharedQueries>,
}

impl SharedQuery {
    /// Makes a result the latest one, unless there is one of a later state.
    pub(crate) fn offer(&self, new: &LiveResult) {
        self.latest.send_if_modified(|latest| {
            if latest.as_ref().is_some_and(|it| (it.index, it.time_ms) > (new.index, new.time_ms)) {
                return false;
            }
            latest.replace(new.clone()).is_none_or(|old| old.fingerprint != new.fingerprint)
        });
    }
}

impl Drop for SharedQuery {
    fn drop(&mut self) {
        let name = name_of(&self.query);
        let mut queries = self.all.queries.lock();
        // A new watcher may have replaced the entry already.
        if queries.get(&name).is_some_and(|it| it.strong_count() == 0) {
            queries.remove(&name);
        }
    }
}

/// One watcher's part in a query.
pub(crate) struct Delivery {
    pub(crate) shared: Arc<SharedQuery>,
    /// The last result that the watcher's client was sent.
    pub(crate) sent: Mutex<Option<Fingerprint>>,
}

impl LiveState for Delivery {
    fn is_current(&self) -> bool {
        // In this order, because the evaluator offers a result before it publishes its subscription.
        self.shared.subscription.lock().is_unchanged()
            && self.shared.latest.borrow().as_ref().map(|it| it.fingerprint) == *self.sent.lock()
    }
}
