//! A client as the scheduler sees it: its identity, and the weight and rate limit from `--client-limits`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use instar_config::{ClientLimit, ClientSetting, DEFAULT_WEIGHT, Subject};
use parking_lot::Mutex;

use super::connection::{Connection, Reservation};
use super::rate_limit::RateLimit;
use super::tenants::Tenant;
use super::work::Work;

/// The identity by which the scheduler shares capacity. It is the same on all of a client's connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientId {
    User(Arc<str>),
    /// The common name of a certificate, while authentication is off.
    Certificate(Arc<str>),
    /// `None` for a Unix socket.
    Address(Option<IpAddr>),
    /// The member itself, for work that serves many clients at once.
    Member,
}

/// A client with its settings. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    pub(super) id: ClientId,
    pub(super) weight: u32,
    pub(super) rate_limit: Option<Arc<RateLimit>>,
    pub(super) tenant: Option<Arc<Tenant>>,
    /// The connection that carries the client's responses. `None` if the responses are not sent over the
    /// network.
    connection: Option<Arc<Connection>>,
}

impl Client {
    /// A client with the default weight and no rate limit.
    pub fn new(id: ClientId) -> Client {
        Client { id, weight: DEFAULT_WEIGHT, rate_limit: None, tenant: None, connection: None }
    }

    /// The member itself.
    pub fn member() -> Client {
        Client::new(ClientId::Member)
    }

    /// The client, for a request on one of its connections.
    pub fn on(self, connection: Option<Arc<Connection>>) -> Client {
        Client { connection, ..self }
    }

    pub(super) async fn reserve(&self, work: Work) -> Reservation {
        match &self.connection {
            Some(connection) => connection.reserve(work).await,
            None => Reservation::default(),
        }
    }

    pub(super) fn try_reserve(&self, work: Work) -> Option<Reservation> {
        match &self.connection {
            Some(connection) => connection.try_reserve(work),
            None => Some(Reservation::default()),
        }
    }

    /// The client, as a user of a tenant.
    pub fn of(self, tenant: Option<Arc<Tenant>>) -> Client {
        Client { tenant, ..self }
    }

    pub(super) fn has_rate_limit(&self, work: Work) -> bool {
        self.rate_limit.is_some() || self.tenant.is_some() && matches!(work, Work::Write { .. })
    }
}

/// Applies the limits to users, and to clients that are not users.
pub(super) struct Users {
    limits: Vec<ClientLimit>,
    /// The certificates and addresses that a limit names.
    others: BTreeMap<ClientId, Client>,
    known: Mutex<Known>,
}

/// The users that have made a request since users or roles last changed.
#[derive(Default)]
struct Known {
    auth_revision: u64,
    clients: BTreeMap<Arc<str>, Client>,
}

impl Users {
    pub(super) fn new(limits: &[ClientLimit]) -> Users {
        let mut others = BTreeMap::new();
        for ClientLimit { subject, setting } in limits {
            let id = match subject {
                Subject::Certificate(name) => ClientId::Certificate(name.as_str().into()),
                Subject::Address(address) => ClientId::Address(*address),
                Subject::User(_) | Subject::Role(_) => continue,
            };
            let client = others.entry(id.clone()).or_insert_with(|| Client::new(id));
            match *setting {
                ClientSetting::Weight(weight) => client.weight = weight,
                ClientSetting::Rate(rate) => {
                    client.rate_limit = Some(Arc::new(RateLimit::new(rate)));
                }
            }
        }
        Users { limits: limits.to_vec(), others, known: Mutex::default() }
    }

    pub(super) fn other(&self, id: ClientId) -> Client {
        // A listener on `[::]` sees IPv4 clients at mapped addresses.
        let id = match id {
            ClientId::Address(address) => ClientId::Address(address.map(|it| it.to_canonical())),
            id => id,
        };
        self.others.get(&id).cloned().unwrap_or_else(|| Client::new(id))
    }

    pub(super) fn client<E>(
        &self,
        name: Arc<str>,
        auth_revision: u64,
        roles: impl FnOnce(&str) -> Result<Vec<String>, E>,
    ) -> Result<Client, E> {
        if self.limits.is_empty() {
            return Ok(Client::new(ClientId::User(name)));
        }
        let known = || self.known.lock();
        if let Some(client) = known().at(auth_revision).get(&name) {
            return Ok(client.clone());
        }
        let names_roles = self.limits.iter().any(|it| matches!(it.subject, Subject::Role(_)));
        let roles = if names_roles { roles(&name)? } else { Vec::new() };
        let client = self.apply(name.clone(), &roles);
        // Another thread may have been faster, and both must use one rate limit.
        Ok(known().at(auth_revision).entry(name).or_insert(client).clone())
    }

    /// Builds a user's client from the limits. A setting for the user overrides those for its roles. Among the
    /// roles the highest value wins, because a further role should only add to what a user may do.
    fn apply(&self, name: Arc<str>, roles: &[String]) -> Client {
        let mut weight = None;
        let mut rate = None;
        for ClientLimit { subject, setting } in &self.limits {
            let is_own = match subject {
                Subject::User(user) if **user == *name => true,
                Subject::Role(role) if roles.contains(role) => false,
                _ => continue,
            };
            match *setting {
                ClientSetting::Weight(value) => weight = weight.max(Some((is_own, value))),
                ClientSetting::Rate(value) => rate = rate.max(Some((is_own, value))),
            }
        }
        Client {
            id: ClientId::User(name),
            weight: weight.map_or(DEFAULT_WEIGHT, |(_, weight)| weight),
            rate_limit: rate.map(|(_, rate)| Arc::new(RateLimit::new(rate))),
            tenant: None,
            connection: None,
        }
    }
}

impl Known {
    fn at(&mut self, auth_revision: u64) -> &mut BTreeMap<Arc<str>, Client> {
        if auth_revision > self.auth_revision {
            *self = Known { auth_revision, clients: BTreeMap::new() };
        }
        &mut self.clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users(limits: &[(Subject, ClientSetting)]) -> Users {
        let limit = |(subject, setting)| ClientLimit { subject, setting };
        Users::new(&Vec::from_iter(limits.iter().cloned().map(limit)))
    }

    fn client(users: &Users, name: &str, auth_revision: u64, roles: &[&str]) -> Client {
        let roles = |_: &str| Ok::<_, ()>(roles.iter().map(|role| (*role).to_owned()).collect());
        users.client(name.into(), auth_revision, roles).unwrap()
    }

    #[test]
    fn own_setting_wins_and_then_the_highest_of_the_roles() {
        let users = users(&[
            (Subject::Role("high".into()), ClientSetting::Weight(400)),
            (Subject::User("alice".into()), ClientSetting::Weight(5)),
            (Subject::Role("low".into()), ClientSetting::Weight(10)),
            (Subject::Role("low".into()), ClientSetting::Rate(1)),
        ]);
        let settings = |name, roles| {
            let client = client(&users, name, 1, roles);
            (client.weight, client.rate_limit.is_some())
        };
        assert_eq!(settings("alice", &["high"]), (5, false));
        assert_eq!(settings("bob", &["high", "low"]), (400, true));
        assert_eq!(settings("carol", &["low"]), (10, true));
        assert_eq!(settings("high", &["alice"]), (DEFAULT_WEIGHT, false));
    }

    #[test]
    fn roles_are_read_again_only_after_a_change() {
        let users = users(&[(Subject::Role("low".into()), ClientSetting::Rate(1))]);
        let limit =
            |name, auth_revision, roles| client(&users, name, auth_revision, roles).rate_limit;
        let first = limit("alice", 2, &["low"]).unwrap();
        assert!(Arc::ptr_eq(&first, &limit("alice", 2, &[]).unwrap()));
        assert!(Arc::ptr_eq(&first, &limit("alice", 1, &[]).unwrap()), "with an old token");
        assert!(!Arc::ptr_eq(&first, &limit("bob", 2, &["low"]).unwrap()));
        assert!(limit("alice", 3, &[]).is_none());
    }
}
