//! The requests that a client sends to the test host.

use std::mem;

use super::Host;
use super::run::{Export, Ran};
use super::state::{Effects, Expiry, KeyChanges};
use crate::context::Caller;
use crate::error::Rejection;
use crate::module::{Event, Module, Moment, Operation, Page};

/// A query with more pages than this is taken to be endless.
const MAX_PAGES: usize = 100_000;
/// The keys that `react` receives at once, and their size with their values. The same limits split
/// a revocation for `admit`.
const PAGE_KEYS: usize = 1_000;
const PAGE_BYTES: usize = 2 << 20;

impl Host {
    /// Calls a procedure as a client. As on a cluster, its writes skip the module's own `admit`,
    /// and reach its `react`. A rejected call changes nothing.
    ///
    /// # Errors
    ///
    /// The module rejected the call, or put a key with an unknown lease.
    pub fn call<M: Module>(
        &mut self,
        procedure: &str,
        argument: &str,
    ) -> Result<Vec<u8>, Rejection> {
        self.transact::<M>(Export::Call(procedure, argument.as_bytes()), &self.caller.clone())
    }

    /// Runs a query as a client, and returns the bodies of all its pages.
    ///
    /// # Errors
    ///
    /// The module rejected a page.
    pub fn query<M: Module>(
        &mut self,
        procedure: &str,
        argument: &str,
    ) -> Result<Vec<Vec<u8>>, Rejection> {
        let (mut bodies, mut cursor) = (Vec::new(), Vec::new());
        while bodies.len() < MAX_PAGES {
            let Page { body, next } = self.query_page::<M>(procedure, argument, &cursor)?;
            bodies.push(body);
            if next.is_empty() {
                return Ok(bodies);
            }
            assert!(next != cursor, "the query does not end: a page returned its own cursor");
            cursor = next;
        }
        panic!("the query has not ended after {MAX_PAGES} pages");
    }

    /// Returns one page of a query, on the current state. The first page has an empty cursor.
    ///
    /// # Errors
    ///
    /// The module rejected the query.
    pub fn query_page<M: Module>(
        &mut self,
        procedure: &str,
        argument: &str,
        cursor: &[u8],
    ) -> Result<Page, Rejection> {
        let export = Export::Query(procedure, argument.as_bytes(), cursor);
        let reply = self.run::<M>(export, self.moment(), &self.caller.clone()).reply?;
        Ok(Page { body: reply.body, next: reply.next })
    }

    /// Puts a key as a client, running the module's `admit` and `react`.
    ///
    /// # Errors
    ///
    /// The module rejected the request, or a put used an unknown lease.
    pub fn put<M: Module>(&mut self, key: &str, value: &str) -> Result<(), Rejection> {
        self.put_with_lease::<M>(key, value, 0)
    }

    /// Like [`Self::put`], but attaches the key to a lease.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn put_with_lease<M: Module>(
        &mut self,
        key: &str,
        value: &str,
        lease: i64,
    ) -> Result<(), Rejection> {
        self.request::<M>(vec![Operation::Put { key: key.into(), value: value.into(), lease }])
    }

    /// Deletes a key as a client.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn delete<M: Module>(&mut self, key: &str) -> Result<(), Rejection> {
        self.request::<M>(vec![Operation::Delete { key: key.as_bytes().to_vec(), range_end: None }])
    }

    /// Applies the operations as one client transaction, in one revision.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn request<M: Module>(&mut self, operations: Vec<Operation>) -> Result<(), Rejection> {
        let (moment, caller) = (self.next_entry(), self.caller.clone());
        let mut visible = operations.clone();
        visible.retain(|operation| self.state.is_granted(operation));
        self.admit::<M>(&visible, moment)?;
        let mut requested = Effects { keys: self.state.changes(operations), ..Effects::default() };
        self.state.check_leases(&requested)?;
        let mut effects = self.react::<M>(&requested.keys, moment, &caller);
        self.state.check_leases(&effects)?;
        effects.keys.append(&mut requested.keys);
        self.state_mut().write(effects, moment.time_ms);
        Ok(())
    }

    /// Grants a lease, so that keys can be attached to it. It expires only through
    /// [`Self::expire`].
    pub fn grant(&mut self, lease: i64) {
        self.add_lease(lease, None);
    }

    /// Grants a lease that [`Self::advance`] expires, like one that the module grants.
    pub fn grant_with_ttl(&mut self, lease: i64, ttl_seconds: u32) {
        self.add_lease(lease, Some(Expiry::new(ttl_seconds, self.time_ms)));
    }

    /// The TTL in seconds with which a lease was granted, if it exists and has one.
    pub fn lease_ttl(&self, lease: i64) -> Option<u32> {
        self.state.leases.get(&lease)?.map(|expiry| expiry.ttl_seconds)
    }

    /// Renews a lease for its full TTL.
    pub fn keep_alive(&mut self, lease: i64) {
        self.expect_lease(lease);
        let renewed = self.lease_ttl(lease).map(|ttl| Expiry::new(ttl, self.time_ms));
        self.state_mut().leases.insert(lease, renewed);
    }

    /// Expires a lease. Its keys are deleted in one revision, and the writes of the module's
    /// `react` follow in the next, except for puts that use the expired lease.
    pub fn expire<M: Module>(&mut self, lease: i64) {
        self.expect_lease(lease);
        let moment = self.next_entry();
        self.end_lease::<M>(lease, moment, &Caller::LeaseExpiry);
    }

    /// Like [`Self::try_revoke`].
    ///
    /// # Panics
    ///
    /// The module rejected the revocation.
    pub fn revoke<M: Module>(&mut self, lease: i64) {
        self.try_revoke::<M>(lease).expect("`admit` rejected the revocation: use `try_revoke`");
    }

    /// Revokes a lease as a client. Unlike in [`Self::expire`], `admit` sees each of its keys, as
    /// the delete of a range with only that key.
    ///
    /// # Errors
    ///
    /// The module rejected the revocation.
    pub fn try_revoke<M: Module>(&mut self, lease: i64) -> Result<(), Rejection> {
        self.expect_lease(lease);
        let (moment, state) = (self.next_entry(), self.state.clone());
        let (mut page, mut bytes) = (Vec::new(), 0);
        for key in state.attached(lease).map(|kv| &kv.key).filter(|key| state.covers(key)) {
            let range_end = Some([key, &[0][..]].concat());
            page.push(Operation::Delete { key: key.clone(), range_end });
            bytes += 2 * key.len();
            if page.len() == PAGE_KEYS || bytes >= PAGE_BYTES {
                self.admit::<M>(&mem::take(&mut page), moment)?;
                bytes = 0;
            }
        }
        self.admit::<M>(&page, moment)?;
        drop(state);
        self.end_lease::<M>(lease, moment, &self.caller.clone());
        Ok(())
    }

    fn admit<M: Module>(&mut self, visible: &[Operation], at: Moment) -> Result<(), Rejection> {
        if M::SERVES.admit && !visible.is_empty() {
            let reply = self.run::<M>(Export::Admit(visible), at, &self.caller.clone()).reply?;
            self.warnings.extend(reply.warnings);
        }
        Ok(())
    }

    /// Runs `call` or `on_timer` as a log entry, and applies its effects unless it is rejected.
    pub(super) fn transact<M: Module>(
        &mut self,
        export: Export<'_>,
        caller: &Caller,
    ) -> Result<Vec<u8>, Rejection> {
        let moment = self.next_entry();
        let Ran { reply, effects: mut own, .. } = self.run::<M>(export, moment, caller);
        let reply = reply?;
        self.state.check_leases(&own)?;
        own.keys.retain(|key, change| change.is_some() || self.state.keys.contains_key(key));
        let revoked = mem::take(&mut own.revoked);
        // The reaction to a call's keys sees the call's rows and timers, and may replace them.
        let (before, rows, timers) = (self.state.clone(), own.rows, own.timers);
        self.state_mut().write(Effects { rows, timers, ..Effects::default() }, moment.time_ms);
        let mut effects = self.react::<M>(&own.keys, moment, caller);
        effects.keys.append(&mut own.keys);
        effects.granted.append(&mut own.granted);
        if let Err(rejection) = self.state.check_leases(&effects) {
            self.state = before;
            return Err(rejection);
        }
        self.state_mut().write(effects, moment.time_ms);
        for lease in revoked {
            self.end_lease::<M>(lease, self.moment(), caller);
        }
        Ok(reply.body)
    }

    fn end_lease<M: Module>(&mut self, lease: i64, moment: Moment, caller: &Caller) {
        let keys = self.state.attached(lease).map(|kv| (kv.key.clone(), None)).collect();
        let mut reaction = self.react::<M>(&keys, moment, caller);
        // A put with an unknown lease discards the whole reaction.
        if self.state.check_leases(&reaction).is_err() {
            reaction = Effects::default();
        }
        reaction.keys.retain(|_, change| change.as_ref().is_none_or(|(_, id)| *id != lease));
        let state = self.state_mut();
        state.leases.remove(&lease);
        state.write(Effects { keys, ..Effects::default() }, moment.time_ms);
        state.write(reaction, moment.time_ms);
    }

    /// Calls `react` with the changes under the granted prefixes, page by page, and returns all its
    /// writes. Each call sees the earlier pages and its writes for them.
    fn react<M: Module>(&mut self, changes: &KeyChanges, at: Moment, caller: &Caller) -> Effects {
        let mut events = self.state.events(changes);
        events.retain(|event| M::SERVES.react && self.state.covers(&event.key));
        let (before, mut rest, mut all) = (self.state.clone(), &events[..], Effects::default());
        while !rest.is_empty() {
            let page;
            (page, rest) = rest.split_at(page_length(rest));
            let mut effects = self.run::<M>(Export::React(page), at, caller).effects;
            let differs = |event: &&crate::Event| {
                let current = event.current.as_ref().map(|kv| (kv.value.clone(), kv.lease));
                effects.keys.get(&event.key).is_some_and(|written| *written != current)
            };
            if let Some(conflict) = page.iter().find(differs) {
                let key = String::from_utf8_lossy(&conflict.key);
                panic!("`react` wrote a key that the entry also writes: {key}");
            }
            effects.keys.retain(|key, _| events.binary_search_by(|it| it.key.cmp(key)).is_err());
            if !rest.is_empty() {
                self.state_mut().pass_page(page, &effects);
            }
            all.append(effects);
        }
        self.state = before;
        all
    }

    fn add_lease(&mut self, lease: i64, expiry: Option<Expiry>) {
        assert!(
            lease != 0 && !self.state.leases.contains_key(&lease),
            "lease ID {lease} is zero or already granted"
        );
        self.state_mut().leases.insert(lease, expiry);
    }

    fn expect_lease(&self, lease: i64) {
        let exists = self.state.leases.contains_key(&lease);
        assert!(exists, "lease {lease} does not exist: grant it first");
    }

    fn next_entry(&mut self) -> Moment {
        self.index += 1;
        self.moment()
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { index: self.index, time_ms: self.time_ms, revision: self.state.revision }
    }
}

/// The number of events that form the next page. The first may have any size.
fn page_length(events: &[Event]) -> usize {
    let mut bytes = 0;
    let fits = |event: &&Event| {
        let values = event.current.iter().chain(&event.previous).map(|kv| kv.value.len());
        bytes += event.key.len() + values.sum::<usize>();
        bytes <= PAGE_BYTES
    };
    events.iter().take(PAGE_KEYS).take_while(fits).count().max(1)
}
