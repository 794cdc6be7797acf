//! Enforces a tenant's per-member limits (connections, calls, watchers and write rate), and records which of them
//! have refused its requests. The state machine stores all limits, and enforces those on stored data.
//!
//! Invariants:
//! - A tenant's open connections, calls and watchers stay counted when its limits change.
//! - While a tenant is in use, exactly one `Arc` represents it. A tenant that is deleted and
//!   created again under the same name gets a new `Arc`, so pointer equality tells the two apart.

use std::collections::BTreeMap;
use std::sync::Arc;

use instar_metrics::metrics;
use parking_lot::{Mutex, MutexGuard};
use proto::instar::v1 as pb;
use tokio::time::Instant;

use super::allowance::{Allowance, Permit};
use super::rate_limit::RateLimit;
use crate::limits;

/// The tenants of the users that have called this member.
pub struct Tenants {
    /// The connections of all tenants together.
    connections: Arc<Allowance>,
    names_in_metrics: bool,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The auth revision that `users` is for. A change of a tenant increments it.
    auth_revision: u64,
    users: BTreeMap<Arc<str>, UserKind>,
    /// By name and ID.
    tenants: BTreeMap<(String, u64), Arc<Tenant>>,
}

/// Which limits apply to a user.
#[derive(Debug, Clone, Default)]
pub enum UserKind<T = Arc<Tenant>> {
    /// It does not exist, or has no role.
    #[default]
    Unknown,
    OfTenant(T),
    Ordinary,
}

impl UserKind {
    pub fn tenant(&self) -> Option<&Arc<Tenant>> {
        if let Self::OfTenant(tenant) = self { Some(tenant) } else { None }
    }
}

#[derive(Debug)]
pub struct Tenant {
    name: String,
    /// The oldest revision that its users may read.
    pub first_revision: i64,
    is_named_in_metrics: bool,
    connections: Arc<Allowance>,
    all_connections: Arc<Allowance>,
    wide_connections: Arc<Allowance>,
    calls: Arc<Allowance>,
    watchers: Arc<Allowance>,
    pub(super) writes: RateLimit,
    refusals: Mutex<Refusals>,
}

#[derive(Debug, Default)]
struct Refusals {
    /// The limits that were in force.
    limits: pb::TenantLimits,
    /// The count, and the time of the last one.
    by_limit: BTreeMap<&'static str, (u64, Instant)>,
}

impl Tenant {
    /// Counts a connection. `None` if the tenant is at its own limit, or already has half of the
    /// connection slots that other tenants leave free.
    pub fn connect(&self) -> Option<[Permit; 2]> {
        let permits = self.connections.take_from(&self.all_connections, 1);
        let is_own_limit = self.connections.used() >= self.connections.limit();
        self.or_refuse(permits, if is_own_limit { "connections" } else { "member-connections" })
    }

    /// Counts the calls in flight on one connection. `None` if the tenant is at its limit of calls.
    pub fn begin_calls(&self, calls: usize) -> Option<Permit> {
        self.or_refuse(self.calls.take(calls), "calls")
    }

    /// Counts a connection with large HTTP/2 receive windows. `None` if the tenant is at its limit of those.
    pub fn widen(&self) -> Option<Permit> {
        self.wide_connections.take(1)
    }

    /// Counts a watcher, or several for a long key. `None` if the tenant is at its limit of watchers.
    pub fn watch(&self, key_bytes: usize) -> Option<Permit> {
        self.or_refuse(self.watchers.take(1 + key_bytes / limits::TENANT_WATCHER_BYTES), "watchers")
    }

    /// Counts further watchers for the size of a live query. `None` unless all of them fit.
    pub fn watch_more(&self, count: usize) -> Option<Permit> {
        let permit = self.watchers.take(count);
        self.or_refuse(permit.filter(|_| self.watchers.used() <= self.watchers.limit()), "watchers")
    }

    /// Records for the operator that a request was refused at this limit.
    pub fn note_refusal(&self, limit: &'static str) {
        let label = if self.is_named_in_metrics { &self.name[..] } else { "" };
        metrics().scheduler.tenant_refused.with_label_values(&[label, limit]).inc();
        let mut refusals = self.refusals();
        let earlier = refusals.by_limit.get(limit).map_or(0, |(count, _)| *count);
        refusals.by_limit.insert(limit, (earlier + 1, Instant::now()));
        if earlier == 0 {
            let advice = "see `instarctl tenant list`";
            tracing::warn!(tenant = self.name, limit, advice, "refused a tenant's request");
        }
    }

    fn or_refuse<T>(&self, permit: Option<T>, limit: &'static str) -> Option<T> {
        if permit.is_none() {
            self.note_refusal(limit);
        }
        permit
    }

    /// The recent refusals. Older ones are removed first.
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        let mut refusals = self.refusals.lock();
        refusals.by_limit.retain(|_, (_, last)| last.elapsed() < limits::TENANT_REFUSAL_REPORT);
        refusals
    }

    fn set_limits(&self, limits: pb::TenantLimits) {
        self.connections.set_limit(limits.connections);
        self.watchers.set_limit(limits.watchers);
        let streams = limits.connections.saturating_add(limits.watchers);
        self.calls.set_limit(streams.saturating_add(limits::TENANT_CALLS));
        self.writes.set(limits.write_bytes_per_second);
        let mut refusals = self.refusals();
        if refusals.limits != limits {
            *refusals = Refusals { limits, by_limit: BTreeMap::new() };
        }
    }

    fn report(&self, id: u64) -> pb::Tenant {
        let refusals = self.refusals();
        let refused = refusals.by_limit.iter();
        let share = self.connections.share_of(&self.all_connections);
        let on_member = pb::TenantOnMember {
            member: String::new(),
            connections: self.connections.used() as u64,
            connection_limit: share as u64,
            watchers: self.watchers.used() as u64,
            refusals: refused
                .map(|(&limit, &(count, _))| pb::TenantRefusals { limit: limit.to_owned(), count })
                .collect(),
        };
        let (name, limits) = (self.name.clone(), Some(refusals.limits));
        pb::Tenant { name, id, limits, members: vec![on_member], ..Default::default() }
    }
}

impl Tenants {
    /// Of the member's `connections`, a quarter stays free for root and the clients of no tenant.
    pub fn new(connections: usize, names_in_metrics: bool) -> Self {
        let connections = Allowance::new(connections - connections / 4);
        Self { connections, names_in_metrics, known: Mutex::default() }
    }

    /// `look_up` is called once per user and `auth_revision`.
    ///
    /// # Errors
    /// Those of `look_up`.
    pub fn kind_of<E>(
        &self,
        user: &Arc<str>,
        auth_revision: u64,
        look_up: impl FnOnce() -> Result<UserKind<pb::Tenant>, E>,
    ) -> Result<UserKind, E> {
        if let Some(kind) = self.known_at(auth_revision).users.get(user) {
            return Ok(kind.clone());
        }
        let found = look_up()?;
        let mut known = self.known_at(auth_revision);
        // A result for an outdated auth revision must not overwrite newer limits that another thread has stored.
        let is_current = known.auth_revision == auth_revision;
        let kind = match found {
            UserKind::OfTenant(record) => {
                UserKind::OfTenant(self.tenant(&mut known, record, is_current))
            }
            UserKind::Ordinary => UserKind::Ordinary,
            UserKind::Unknown => UserKind::Unknown,
        };
        if is_current {
            known.users.insert(user.clone(), kind.clone());
        }
        Ok(kind)
    }

    /// Each tenant's usage and refusals on this member. `connection_limit` is the tenant's share of
    /// the member's connections, without regard to its own limit.
    pub fn report(&self) -> Vec<pb::Tenant> {
        self.known_at(0).tenants.iter().map(|((_, id), tenant)| tenant.report(*id)).collect()
    }

    fn tenant(&self, known: &mut Known, record: pb::Tenant, is_current: bool) -> Arc<Tenant> {
        let key = (record.name, record.id);
        let is_new = !known.tenants.contains_key(&key);
        let tenant = known.tenants.entry(key).or_insert_with_key(|(name, _)| {
            Arc::new(Tenant {
                name: name.clone(),
                first_revision: record.first_revision,
                is_named_in_metrics: self.names_in_metrics,
                connections: Arc::default(),
                all_connections: self.connections.clone(),
                wide_connections: Allowance::new(limits::TENANT_WIDE_CONNECTIONS),
                calls: Arc::default(),
                watchers: Arc::default(),
                writes: RateLimit::new(1),
                refusals: Mutex::default(),
            })
        });
        if is_new || is_current {
            tenant.set_limits(record.limits.unwrap_or_default());
        }
        tenant.clone()
    }

    fn known_at(&self, auth_revision: u64) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        if auth_revision > known.auth_revision || known.users.len() >= limits::KNOWN_USERS {
            known.auth_revision = known.auth_revision.max(auth_revision);
            known.users.clear();
            known.tenants.retain(|_, it| {
                Arc::strong_count(it) > 1
                    || it.connections.used() + it.watchers.used() > 0
                    || !it.refusals().by_limit.is_empty()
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
        let kind = tenants
            .kind_of(&name.into(), auth_revision, || Ok::<_, ()>(UserKind::OfTenant(record)));
        kind.unwrap().tenant().unwrap().clone()
    }

    fn refusals(tenants: &Tenants) -> Vec<String> {
        let refusals = tenants.report().remove(0).members.remove(0).refusals;
        refusals.iter().map(|it| format!("{} {}", it.limit, it.count)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn connections_count_across_a_change_of_the_limit_and_refusals_do_not() {
        let tenants = Tenants::new(100, false);
        let first = tenant(&tenants, "red", 1, 1).connect();
        assert!(first.is_some() && tenant(&tenants, "red", 1, 9).connect().is_none());
        let second = tenant(&tenants, "red", 2, 2).connect();
        assert!(second.is_some() && tenant(&tenants, "red", 2, 2).connect().is_none());
        drop(first);
        assert!(tenant(&tenants, "red", 3, 2).connect().is_some());
        assert_eq!(refusals(&tenants), ["connections 1"]);
        tokio::time::advance(limits::TENANT_REFUSAL_REPORT).await;
        assert_eq!(refusals(&tenants), [""; 0]);
    }

    #[test]
    fn each_tenant_leaves_connections_for_the_next_and_all_leave_a_quarter() {
        let tenants = Tenants::new(16, false);
        let all =
            |name| Vec::from_iter(std::iter::from_fn(|| tenant(&tenants, name, 1, 500).connect()));
        let open = ["a", "b", "c", "d", "e", "f"].map(all);
        assert_eq!(open.each_ref().map(Vec::len), [6, 3, 1, 1, 1, 0]);
        assert_eq!(refusals(&tenants), ["member-connections 1"]);
    }
}
