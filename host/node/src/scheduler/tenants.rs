//! The limits that hold for a tenant on each member: its connections, its watchers, and the bytes that it
//! writes per second. The state machine stores them, and enforces the others.
//!
//! Invariant: what a tenant has open stays counted while its limits change.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proto::instar::v1 as pb;

use super::rate_limit::RateLimit;
use crate::limits;

/// The tenants of the users that have called this member.
pub struct Tenants {
    /// The connections of all tenants together.
    connections: Arc<Allowance>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The auth revision that `users` is for. A change of a tenant increments it.
    auth_revision: u64,
    users: BTreeMap<Arc<str>, Option<Arc<Tenant>>>,
    tenants: BTreeMap<String, Arc<Tenant>>,
}

#[derive(Debug)]
pub struct Tenant {
    pub name: String,
    connections: Arc<Allowance>,
    all_connections: Arc<Allowance>,
    watchers: Arc<Allowance>,
    pub(super) writes: RateLimit,
}

/// A count with a limit that may change.
#[derive(Debug, Default)]
struct Allowance {
    used: AtomicU64,
    limit: AtomicU64,
}

/// Counts a connection or a watcher until it is dropped.
#[derive(Debug)]
pub struct Permit(Arc<Allowance>);

impl Allowance {
    fn take(self: &Arc<Self>) -> Option<Permit> {
        let is_allowed =
            self.used.fetch_add(1, Ordering::Relaxed) < self.limit.load(Ordering::Relaxed);
        let permit = Permit(self.clone());
        is_allowed.then_some(permit)
    }

    fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Tenant {
    /// `None` if it, or all tenants together, have as many connections as they may.
    pub fn connect(&self) -> Option<[Permit; 2]> {
        Some([self.connections.take()?, self.all_connections.take()?])
    }

    /// `None` if it has as many watchers as it may.
    pub fn watch(&self) -> Option<Permit> {
        self.watchers.take()
    }
}

impl Tenants {
    /// Of the member's `connections`, a quarter stays free for root and the clients of no tenant.
    pub fn new(connections: usize) -> Self {
        let limit = AtomicU64::new((connections - connections / 4) as u64);
        Self {
            connections: Arc::new(Allowance { limit, ..Allowance::default() }),
            known: Mutex::default(),
        }
    }

    /// A user's tenant. `look_up` is called once per user and `auth_revision`.
    ///
    /// # Errors
    /// Those of `look_up`.
    pub fn of_user<E>(
        &self,
        user: &Arc<str>,
        auth_revision: u64,
        look_up: impl FnOnce() -> Result<Option<pb::Tenant>, E>,
    ) -> Result<Option<Arc<Tenant>>, E> {
        if let Some(tenant) = self.known_at(auth_revision).users.get(user) {
            return Ok(tenant.clone());
        }
        let record = look_up()?;
        let mut known = self.known_at(auth_revision);
        // Otherwise another thread may have seen newer limits meanwhile.
        let is_current = known.auth_revision == auth_revision;
        let tenant = record.map(|record| self.tenant(&mut known, record, is_current));
        if is_current {
            known.users.insert(user.clone(), tenant.clone());
        }
        Ok(tenant)
    }

    /// The connections and the watchers that a tenant has on this member.
    pub fn open(&self, name: &str) -> (u64, u64) {
        let known = self.known_at(0);
        known.tenants.get(name).map_or((0, 0), |it| (it.connections.used(), it.watchers.used()))
    }

    fn tenant(&self, known: &mut Known, record: pb::Tenant, is_current: bool) -> Arc<Tenant> {
        let is_new = !known.tenants.contains_key(&record.name);
        let tenant = known.tenants.entry(record.name).or_insert_with_key(|name| {
            Arc::new(Tenant {
                name: name.clone(),
                connections: Arc::default(),
                all_connections: self.connections.clone(),
                watchers: Arc::default(),
                writes: RateLimit::new(1),
            })
        });
        if is_new || is_current {
            let limits = record.limits.unwrap_or_default();
            tenant.connections.limit.store(limits.connections, Ordering::Relaxed);
            tenant.watchers.limit.store(limits.watchers, Ordering::Relaxed);
            tenant.writes.set(limits.write_bytes_per_second);
        }
        tenant.clone()
    }

    fn known_at(&self, auth_revision: u64) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if auth_revision > known.auth_revision || known.users.len() >= limits::KNOWN_USERS {
            known.auth_revision = known.auth_revision.max(auth_revision);
            known.users.clear();
            known.tenants.retain(|_, it| {
                Arc::strong_count(it) > 1 || it.connections.used() + it.watchers.used() > 0
            });
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(tenants: &Tenants, name: &str, auth_revision: u64, connections: u64) -> Arc<Tenant> {
        let limits = Some(pb::TenantLimits { connections, watchers: 1, ..Default::default() });
        let record = pb::Tenant { name: name.to_owned(), limits, ..Default::default() };
        tenants.of_user(&name.into(), auth_revision, || Ok::<_, ()>(Some(record))).unwrap().unwrap()
    }

    #[test]
    fn open_connections_count_across_a_change_of_the_limit() {
        let tenants = Tenants::new(100);
        let first = tenant(&tenants, "red", 1, 1).connect();
        assert!(first.is_some() && tenant(&tenants, "red", 1, 9).connect().is_none());
        let second = tenant(&tenants, "red", 2, 2).connect();
        assert!(second.is_some() && tenant(&tenants, "red", 2, 2).connect().is_none());
        assert_eq!(tenants.open("red"), (2, 0));
        drop(first);
        assert!(tenant(&tenants, "red", 3, 2).connect().is_some());
    }

    #[test]
    fn tenants_together_leave_a_quarter_of_the_connections() {
        let tenants = Tenants::new(8);
        let connect = |name| tenant(&tenants, name, 1, 4).connect();
        let open = Vec::from_iter(["a", "b"].repeat(4).into_iter().filter_map(connect));
        assert_eq!(open.len(), 6);
        assert_eq!([tenants.open("a"), tenants.open("b")], [(3, 0); 2]);
    }
}
