//! Serves a module's reads by querying the KV state machine.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{
    Actor, Budget, Fault, KeyValue, Machine, PER_KEY_READ, PER_ROW_READ, Querier, QueryError, Read,
    StateReader, TouchedKey,
};
use instar_storage::Tables;
use parking_lot::Mutex;
use prost::Message;
use proto::after_prefix;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;

use super::commands::wall_clock_ms;
use super::kv_access::{KeyWrites, NO_END, key_value};
use super::touched::Touched;
use crate::command::{FAILED_PRECONDITION, NOT_FOUND, reject};
use crate::internal_request::internal_request;

/// What one query to the machine may use.
#[derive(Clone, Copy)]
struct Limits {
    fuel: u64,
    response_bytes: usize,
}

/// For a query that the host's own limits bound.
const UNLIMITED: Limits = Limits { fuel: u64::MAX, response_bytes: usize::MAX };

/// A querier that successive calls reuse. They never overlap, so the lock is not contended.
#[derive(Clone)]
pub struct SharedQuerier(Arc<Mutex<Querier>>);

impl SharedQuerier {
    pub fn new(machine: &Machine) -> Self {
        SharedQuerier(Arc::new(Mutex::new(machine.reader())))
    }
}

/// On whose behalf a module runs.
#[derive(Debug, Clone)]
pub enum Origin {
    /// A client, with its user if the client is authenticated.
    Client(Option<kv::Identity>),
    /// The client that sent this encoded request. Few modules ask for their caller, so the request is decoded
    /// only on demand.
    ClientOf(Bytes),
    LeaseExpiry,
    Timer(String),
}

impl Origin {
    /// The client's user, if there is a client and it has one.
    pub(super) fn identity(&self) -> Option<kv::Identity> {
        match self {
            Origin::Client(identity) => identity.clone(),
            Origin::ClientOf(request) => super::kv_access::asker(request).identity,
            Origin::LeaseExpiry | Origin::Timer(_) => None,
        }
    }
}

/// How keys are read and charged.
#[derive(Clone)]
pub enum ReadMode {
    /// The mode for modules of interface version 1. A read is a plain range request, and costs the fuel that
    /// the state machine uses for it, which includes counting the keys beyond the limit.
    Metered,
    /// Reads return the latest keys, with the given changes undone. With `None`, nothing is undone.
    Before(Option<Arc<BTreeMap<Bytes, TouchedKey>>>),
    /// The mode for one of several pages of changes, and for a call that follows other calls' writes in a
    /// transaction.
    Page(BeforePage),
    /// The mode for a module's query, which runs outside the log.
    Query {
        /// Whether the client chose the revision. Such a query cannot read private rows, which have no
        /// history.
        is_historical: bool,
        /// The user whose permissions limit the reads, and the module's granted prefixes. The user must be
        /// allowed to read all those prefixes before the query may read private rows.
        restriction: Option<(kv::Identity, Arc<[Bytes]>)>,
    },
}

/// How the state that a page's reaction reads differs from the latest one.
#[derive(Clone)]
pub struct BeforePage {
    /// The changes of all pages. Reads undo the changes to `from` and to all later keys.
    pub changes: Arc<Touched>,
    pub from: Bytes,
    /// The revision before the changes.
    pub revision: u64,
    /// The module's writes for the earlier pages. They include no key that is in `changes`.
    pub written: Arc<KeyWrites>,
}

impl BeforePage {
    /// The state at `revision`, which is the latest, with these writes.
    pub(super) fn with_writes(written: Arc<KeyWrites>, revision: u64) -> Self {
        BeforePage { changes: Arc::default(), from: Bytes::new(), revision, written }
    }
}

pub struct MachineReader<T> {
    pub tables: Arc<T>,
    pub querier: SharedQuerier,
    pub mode: ReadMode,
    /// The revision to read at.
    pub revision: u64,
    pub origin: Origin,
    /// The leader's wall-clock time. For a query, this member's wall-clock time.
    pub wall_time_ms: u64,
}

impl<T: Tables + Send + Sync + 'static> MachineReader<T> {
    /// Sends a query. Returns the response and the machine's fuel.
    fn ask_within<R: Message + Default>(
        &self,
        request: &[u8],
        limits: Limits,
    ) -> Result<(R, u64), QueryError> {
        let (reply, used) = self.querier.0.lock().query_for_module(
            &self.tables,
            request,
            limits.fuel,
            limits.response_bytes,
        )?;
        Ok((decode(reply.body)?, used))
    }

    /// Sends a query as the host.
    pub(super) fn ask<R: Message + Default>(&self, kind: Kind) -> Result<R, QueryError> {
        Ok(self.ask_within(&internal_request(kind), UNLIMITED)?.0)
    }

    /// Sends a query as the user whose permissions limit the reads, if there is one.
    fn ask_restricted<R: Message + Default>(
        &self,
        kind: Kind,
        limits: Limits,
    ) -> Result<(R, u64), QueryError> {
        let ReadMode::Query { restriction: Some((identity, _)), .. } = &self.mode else {
            return self.ask_within(&internal_request(kind), limits);
        };
        self.ask_within(&request_of(identity, kind), limits)
    }

    /// Returns the machine's rejection if a user lacks a permission.
    pub(super) fn check_right(&self, user: &kv::Identity, right: Right) -> Result<(), QueryError> {
        let check = Kind::AuthCheck(kv::AuthCheck { right: Some(right) });
        self.ask_within::<()>(&request_of(user, check), UNLIMITED).map(drop)
    }

    /// The lease of a key, or 0.
    pub(super) fn lease_of(&self, key: &[u8]) -> Result<i64, QueryError> {
        Ok(self.get(key)?.map_or(0, |it| it.lease))
    }

    /// A user's roles. A user that does not exist has none.
    pub(super) fn roles(&self, user: &str) -> Result<Vec<String>, QueryError> {
        let auth_user_get = Some(pb::AuthUserGetRequest { name: user.to_owned() });
        let request = InternalRaftRequest { auth_user_get, ..Default::default() };
        match self.ask::<pb::AuthUserGetResponse>(Kind::Etcd(request)) {
            Err(QueryError::Rejected(it)) if it.code == FAILED_PRECONDITION => Ok(Vec::new()),
            response => Ok(response?.roles),
        }
    }

    /// One key at `self.revision`.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, QueryError> {
        Ok(self.fetch(Read::key(key), u64::MAX)?.0.pop())
    }

    /// Reads at `self.revision`. A range is one step of a stream, which does not count the keys
    /// beyond it. Also returns the machine's fuel, which `fuel` limits.
    fn fetch(&self, read: Read<'_>, fuel: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        self.fetch_at(self.revision, read, fuel)
    }

    fn fetch_at(
        &self,
        revision: u64,
        read: Read<'_>,
        fuel: u64,
    ) -> Result<(Vec<KeyValue>, u64), QueryError> {
        let revision = revision as i64;
        let range = Some(pb::RangeRequest { revision, limit: 0, ..range_request(read) });
        let kind = match read.end {
            None => Kind::Etcd(InternalRaftRequest { range, ..Default::default() }),
            Some(_) => Kind::RangeStreamStep(kv::RangeStreamStep {
                range,
                pinned_revision: revision,
                chunk_limit: read.limit.into(),
                ..Default::default()
            }),
        };
        let (response, used): (pb::RangeResponse, _) =
            self.ask_restricted(kind, Limits { fuel, response_bytes: read.max_bytes })?;
        Ok((response.kvs.into_iter().map(key_value).collect(), used))
    }

    /// Reads the latest keys, and undoes `changes` in the result. A read at the earlier revision
    /// would also pass over every key that was deleted since the last compaction. Returns the keys
    /// and the fuel to charge.
    fn fetch_before(
        &self,
        read: Read<'_>,
        changes: &BTreeMap<Bytes, TouchedKey>,
    ) -> Result<(Vec<KeyValue>, u64), QueryError> {
        let changed: Vec<_> = changes.range::<[u8], _>(bounds(read)).collect();
        let mut found = if read.end.is_none() && !changed.is_empty() {
            Vec::new()
        } else {
            self.fetch(Read { limit: read.limit + changed.len() as u32, ..read }, u64::MAX)?.0
        };
        let used = charge(&found) + changed.len() as u64 * PER_ROW_READ;
        found.retain(|kv| !changes.contains_key(&kv.key));
        found.extend(changed.into_iter().filter_map(|(_, change)| change.previous.clone()));
        found.sort_by(|a, b| a.key.cmp(&b.key));
        found.truncate(read.limit as usize);
        Ok((found, used))
    }

    /// Like [`Self::fetch_before`], at a cost that does not depend on the number of changes: it
    /// looks only at those that can be among the first keys of the range.
    fn fetch_before_page(
        &self,
        read: Read<'_>,
        page: &BeforePage,
    ) -> Result<(Vec<KeyValue>, u64), QueryError> {
        let mut replaced = BTreeMap::new();
        let mut used = 0;
        let mut restored = 0;
        let mut bytes = 0;
        for (key, _) in page.changes.changes_from(read.start.max(&page.from[..])) {
            if restored == read.limit || !RangeBounds::<[u8]>::contains(&bounds(read), &key[..]) {
                break;
            }
            let one = Read { start: &key, end: None, limit: 1, ..read };
            let mut previous = self.fetch_at(page.revision, one, u64::MAX)?.0;
            used += charge(&previous);
            let previous = previous.pop();
            restored += u32::from(previous.is_some());
            bytes += previous.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
            if bytes > read.max_bytes {
                return Err(Fault::answer_too_long().into());
            }
            replaced.insert(key, previous);
        }
        let mut put = 0;
        for (key, value) in page.written.range::<[u8], _>(bounds(read)) {
            if put == read.limit {
                break;
            }
            put += u32::from(value.is_some());
            used += PER_ROW_READ;
            let unwritten = |(value, lease)| KeyValue::unwritten(key.clone(), value, lease);
            replaced.insert(key.clone(), value.clone().map(unwritten));
        }
        let limit = read.limit.saturating_add(replaced.len() as u32);
        let mut found = if read.end.is_none() && !replaced.is_empty() {
            Vec::new()
        } else {
            self.fetch(Read { limit, ..read }, u64::MAX)?.0
        };
        used += charge(&found);
        found.retain(|kv| !replaced.contains_key(&kv.key));
        found.extend(replaced.into_values().flatten());
        found.sort_by(|a, b| a.key.cmp(&b.key));
        found.truncate(read.limit as usize);
        Ok((found, used))
    }
}

fn request_of(user: &kv::Identity, kind: Kind) -> Vec<u8> {
    let asker = kv::Asker { identity: Some(user.clone()), by_host: false };
    [kv::Request { kind: Some(kind) }.encode_to_vec(), asker.encode_to_vec()].concat()
}

fn bounds<'a>(read: Read<'a>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let end = match read.end {
        None => Bound::Included(read.start),
        Some([]) => Bound::Unbounded,
        Some(end) => Bound::Excluded(end),
    };
    (Bound::Included(read.start), end)
}

fn decode<R: Message + Default>(body: Bytes) -> Result<R, QueryError> {
    Ok(R::decode(body).map_err(|_| Fault::new("the machine gave no keys for it to read"))?)
}

fn range_request(read: Read<'_>) -> pb::RangeRequest {
    let range_end = match read.end {
        None => &[],
        Some([]) => NO_END,
        Some(end) => end,
    };
    pb::RangeRequest {
        key: Bytes::copy_from_slice(if read.start.is_empty() { NO_END } else { read.start }),
        range_end: Bytes::copy_from_slice(range_end),
        limit: read.limit.into(),
        keys_only: read.keys_only,
        ..Default::default()
    }
}

/// The fuel for fetching these keys. It depends only on them, not on the machine's own fuel, which
/// varies with the age of its instance.
fn charge(found: &[KeyValue]) -> u64 {
    let units = |kv: &KeyValue| PER_ROW_READ + (kv.key.len() + kv.value.len()) as u64;
    PER_KEY_READ + found.iter().map(units).sum::<u64>()
}

impl<T: Tables + Send + Sync + 'static> StateReader for MachineReader<T> {
    fn range(&mut self, read: Read<'_>, fuel: u64) -> Result<(Vec<KeyValue>, u64), QueryError> {
        if read.limit == 0 {
            return Ok((Vec::new(), 0));
        }
        match &self.mode {
            ReadMode::Metered => {
                let range = Some(range_request(read));
                let kind = Kind::Etcd(InternalRaftRequest { range, ..Default::default() });
                let (response, used): (pb::RangeResponse, _) = self.ask_within(
                    &internal_request(kind),
                    Limits { fuel, response_bytes: read.max_bytes },
                )?;
                Ok((response.kvs.into_iter().map(key_value).collect(), used))
            }
            ReadMode::Before(Some(changes)) => self.fetch_before(read, changes),
            ReadMode::Page(page) => self.fetch_before_page(read, page),
            ReadMode::Before(None) => {
                let (found, _) = self.fetch(read, u64::MAX)?;
                let used = charge(&found);
                Ok((found, used))
            }
            // A read at an earlier revision also passes over deleted keys. A query's fuel need not
            // be the same everywhere, so it can pay for that.
            ReadMode::Query { .. } => {
                let (found, machine_fuel) = self.fetch(read, fuel)?;
                let used = charge(&found).max(machine_fuel);
                Ok((found, used))
            }
        }
    }

    fn lease_keys(
        &mut self,
        id: i64,
        budget: Option<Budget>,
    ) -> Result<Option<Vec<Bytes>>, QueryError> {
        let request = Kind::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true });
        let response: Result<pb::LeaseTimeToLiveResponse, _> = match budget {
            Some(budget) => {
                let reply = self.querier.0.lock().query_alone(
                    &self.tables,
                    &internal_request(request),
                    budget,
                );
                reply.and_then(|reply| decode(reply.body))
            }
            None => self.ask(request),
        };
        match response {
            Err(QueryError::Rejected(it)) if it.code == NOT_FOUND => Ok(None),
            response => Ok(Some(response?.keys)),
        }
    }

    fn caller(&mut self) -> Result<Actor, QueryError> {
        let identity = match &self.origin {
            Origin::Client(_) | Origin::ClientOf(_) => self.origin.identity(),
            Origin::LeaseExpiry => return Ok(Actor::LeaseExpiry),
            Origin::Timer(module) => return Ok(Actor::Timer(module.clone())),
        };
        let Some(kv::Identity { user, .. }) = identity else { return Ok(Actor::Anonymous) };
        Ok(Actor::User { roles: self.roles(&user)?, name: user })
    }

    fn wall_time_ms(&mut self) -> Result<u64, QueryError> {
        Ok(self.wall_time_ms.max(wall_clock_ms(&*self.tables)?))
    }

    /// Checks that the caller may read the module's private rows. They may hold anything that the
    /// module derived from its keys, so the caller needs permission to read all of those keys.
    fn check_rows(&mut self) -> Result<(), QueryError> {
        let ReadMode::Query { is_historical, restriction } = &self.mode else { return Ok(()) };
        if *is_historical {
            let message = "this query reads the module's private rows, which have no history: \
                           omit the revision";
            return Err(reject(FAILED_PRECONDITION, message).into());
        }
        for prefix in restriction.iter().flat_map(|(_, prefixes)| prefixes.iter()) {
            let end = after_prefix(prefix);
            let all = Read { end: Some(&end), limit: 0, ..Read::key(prefix) };
            let pb::RangeRequest { key, range_end, .. } = range_request(all);
            let right = Some(Right::Read(kv::KeyRange { key, range_end }));
            let ((), _) =
                self.ask_restricted(Kind::AuthCheck(kv::AuthCheck { right }), UNLIMITED)?;
        }
        // Having passed, the user may read every key that the module may.
        self.mode = ReadMode::Query { is_historical: false, restriction: None };
        Ok(())
    }
}
