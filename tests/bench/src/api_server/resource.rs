//! The objects of one resource, such as pods: writes them as an API server does, and keeps what is
//! needed to check lists and watches.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, request_op};
use proto::mvccpb::KeyValue;

use super::calls::Listing;
use super::objects::{Objects, stamp_of};
use crate::generator::{RETRY_DELAY, closed_loop};
use crate::grpc::{self, Api, Endpoint, Rejected};
use crate::message::{get, guarded, operation, prefix_range, put};
use crate::meter::{Failures, now_ns};

/// The requests in flight in a closed-loop phase.
pub const CLIENTS: usize = 64;
/// How many objects `check_on` reads.
const CHECKED_OBJECTS: usize = 100;
/// A write that gets only errors for this long fails the run.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// An API server attaches at most this many events to one lease.
const OBJECTS_PER_LEASE: usize = 1_000;
const LEASE_TTL_S: i64 = 3_600;
/// The replacement of an object has the key of the number that is this much higher.
const REPLACEMENT_OFFSET: usize = 1 << 40;

/// How many objects a transaction of a bulk load puts, and how many transactions are in flight.
#[derive(Clone, Copy, Debug)]
pub struct Batches {
    pub keys: usize,
    pub in_flight: usize,
}

impl Batches {
    /// The default limit on the operations of a transaction.
    pub const LARGEST: Self = Self { keys: 128, in_flight: 4 };
}

/// How objects that expire are attached to leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leases {
    Shared,
    OnePerObject,
}

/// A summary of a set of revisions, to compare those written with those that a watcher received.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Tally {
    pub count: u64,
    sum: i64,
}

impl Tally {
    pub fn with(self, revision: i64) -> Self {
        Self { count: self.count + 1, sum: self.sum.wrapping_add(revision) }
    }
}

/// The result of one conditional write.
enum Attempt {
    Written(i64),
    /// The comparison failed. This is the current object, if it exists.
    Conflict(Option<KeyValue>),
}

pub struct Resource {
    pub objects: Objects,
    /// Each object's mod revision, or 0 if it does not exist.
    revisions: RefCell<Vec<i64>>,
    /// Objects are attached to the leases with IDs from 1 to this.
    leases: Cell<usize>,
    /// Whether each write first grants a lease of its own.
    grants_leases: Cell<bool>,
    /// The objects that were deleted. They have another key when they are written again.
    replaced: RefCell<HashSet<usize>>,
    /// The revisions of all acknowledged writes.
    pub written: Cell<Tally>,
    pub last_revision: Cell<i64>,
    /// The key and value bytes of all acknowledged writes, and of the objects that exist.
    pub put_bytes: Cell<u64>,
    pub live_bytes: Cell<u64>,
    /// The error responses to writes, which were retried.
    pub failures: RefCell<Failures>,
}

impl Resource {
    pub fn new(objects: Objects) -> Rc<Self> {
        Rc::new(Self {
            objects,
            revisions: RefCell::default(),
            leases: Cell::default(),
            grants_leases: Cell::default(),
            replaced: RefCell::default(),
            written: Cell::default(),
            last_revision: Cell::default(),
            put_bytes: Cell::default(),
            live_bytes: Cell::default(),
            failures: RefCell::default(),
        })
    }

    /// The number of objects. Exact only while none is being created.
    pub fn count(&self) -> usize {
        self.revisions.borrow().len()
    }

    pub fn listing(&self) -> Listing {
        let (prefix, payload_bytes) = (self.objects.prefix, self.live_bytes.get());
        Listing { prefix, keys: self.count(), payload_bytes }
    }

    /// Attaches later writes to leases. Shared ones are granted now, for about `objects` objects.
    pub async fn use_leases(&self, api: &Api, leases: Leases, objects: usize) -> Result<()> {
        if leases == Leases::OnePerObject {
            self.grants_leases.set(true);
            return Ok(());
        }
        self.leases.set(objects / OBJECTS_PER_LEASE + 1);
        for id in 1..=self.leases.get() as i64 {
            let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id };
            api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?;
        }
        Ok(())
    }

    /// Creates objects, one per request, until there are `count`.
    pub async fn grow_to(self: &Rc<Self>, count: usize, members: &[Endpoint]) -> Result<()> {
        let resource = self.clone();
        let create = async move |api: &Api, number| resource.write(api, number, now_ns()).await;
        closed_loop(members, CLIENTS, self.count()..count, create).await
    }

    /// Creates objects in transactions, which is faster, until there are `count`.
    pub async fn load_to(
        self: &Rc<Self>,
        count: usize,
        members: &[Endpoint],
        batches: Batches,
    ) -> Result<()> {
        self.put_in_batches(self.count()..count, |turn| turn, members, batches).await
    }

    /// Updates `updates` different objects in transactions.
    pub async fn update_in_batches(
        self: &Rc<Self>,
        updates: usize,
        members: &[Endpoint],
        batches: Batches,
    ) -> Result<()> {
        let count = self.count();
        self.put_in_batches(0..updates, move |turn| scattered(turn, count), members, batches).await
    }

    async fn put_in_batches(
        self: &Rc<Self>,
        turns: Range<usize>,
        number_of: impl Fn(usize) -> usize + 'static,
        members: &[Endpoint],
        batches: Batches,
    ) -> Result<()> {
        let (transactions, resource) = (turns.len().div_ceil(batches.keys), self.clone());
        closed_loop(members, batches.in_flight, 0..transactions, async move |api: &Api, at| {
            let start = turns.start + at * batches.keys;
            let numbers = (start..turns.end.min(start + batches.keys)).map(&number_of);
            resource.put_all(api, &Vec::from_iter(numbers)).await
        })
        .await
    }

    /// Creates or updates an object: `if mod_revision = r then put`, until it succeeds.
    pub async fn write(&self, api: &Api, number: usize, stamp: u64) -> Result<()> {
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let mut expected = self.revisions.borrow().get(number).copied().unwrap_or(0);
        let revision = loop {
            match self.try_write(api, number, stamp, expected).await {
                Ok(Attempt::Written(revision)) => break revision,
                Ok(Attempt::Conflict(row)) => {
                    let lost = || format!("{:?} lost revision {expected}", self.key(number));
                    let row = row.with_context(lost)?;
                    // An attempt that returned an error was applied after all.
                    if stamp_of(&row.value) == Some(stamp) {
                        break row.mod_revision;
                    }
                    ensure!(row.mod_revision > expected, lost());
                    expected = row.mod_revision;
                }
                Err(error) if error.is::<Rejected>() && Instant::now() < deadline => {
                    self.failures.borrow_mut().record(&error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        };
        self.record(number, revision);
        Ok(())
    }

    async fn try_write(
        &self,
        api: &Api,
        number: usize,
        stamp: u64,
        expected: i64,
    ) -> Result<Attempt> {
        let mut put = self.put_request(number, stamp);
        if self.grants_leases.get() {
            let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 };
            put.lease = api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?.id;
        }
        let request = pb::TxnRequest { failure: Vec::new(), ..guarded(put, expected) };
        let response: pb::TxnResponse = api.call(grpc::TXN, &request).await?;
        if response.succeeded {
            return Ok(Attempt::Written(response.header.unwrap_or_default().revision));
        }
        // An API server finds the current object in its watch cache, which the benchmark does not keep.
        Ok(Attempt::Conflict(api.range(&get(self.key(number))).await?.kvs.pop()))
    }

    /// Deletes an object that has no write in flight, and creates it again under another name.
    pub async fn replace(&self, api: &Api, number: usize) -> Result<()> {
        let key = self.key(number);
        let expected = std::mem::take(&mut self.revisions.borrow_mut()[number]);
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let request = pb::TxnRequest {
            success: vec![operation(request_op::Request::RequestDeleteRange(delete))],
            failure: Vec::new(),
            ..guarded(put(key, ""), expected)
        };
        let done: pb::TxnResponse = api.call(grpc::TXN, &request).await?;
        ensure!(done.succeeded, "{:?} lost revision {expected}", self.key(number));
        self.written.set(self.written.get().with(done.header.unwrap_or_default().revision));
        self.live_bytes.set(self.live_bytes.get() - self.objects.payload_bytes(number));
        self.replaced.borrow_mut().insert(number);
        self.write(api, number, now_ns()).await
    }

    fn key(&self, number: usize) -> Bytes {
        let offset = if self.replaced.borrow().contains(&number) { REPLACEMENT_OFFSET } else { 0 };
        self.objects.key(number + offset)
    }

    /// Puts an object unconditionally.
    pub async fn put(&self, api: &Api, number: usize) -> Result<()> {
        let request = self.put_request(number, now_ns());
        let response: pb::PutResponse = api.call(grpc::PUT, &request).await?;
        self.record(number, response.header.unwrap_or_default().revision);
        Ok(())
    }

    /// Puts objects in one transaction, until it succeeds.
    async fn put_all(&self, api: &Api, numbers: &[usize]) -> Result<()> {
        let (stamp, deadline) = (now_ns(), Instant::now() + WRITE_TIMEOUT);
        let put = |number| request_op::Request::RequestPut(self.put_request(number, stamp));
        let success = numbers.iter().map(|&number| operation(put(number))).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        let response: pb::TxnResponse = loop {
            match api.call(grpc::TXN, &request).await {
                Err(error) if error.is::<Rejected>() && Instant::now() < deadline => {
                    self.failures.borrow_mut().record(&error);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                result => break result?,
            }
        };
        let (puts, responses) = (numbers.len(), response.responses.len());
        ensure!(response.succeeded && responses == puts, "{puts} puts have {responses} responses");
        let revision = response.header.unwrap_or_default().revision;
        numbers.iter().for_each(|&number| self.record(number, revision));
        Ok(())
    }

    /// Checks that a member has reached `revision` and has all objects, and reads some of them.
    pub async fn check_on(&self, api: &Api, revision: i64) -> Result<()> {
        let all = pb::RangeRequest { count_only: true, ..prefix_range(self.objects.prefix) };
        let (counted, count) = (api.range(&all).await?, self.count());
        let (found, reached) = (counted.count, counted.header.unwrap_or_default().revision);
        ensure!(
            found == count as i64 && reached >= revision,
            "a member has {found} keys at revision {reached}, not {count} at {revision} or later"
        );
        for turn in (0..count).step_by(count.div_ceil(CHECKED_OBJECTS).max(1)) {
            let number = scattered(turn, count);
            self.check_row(number, &api.range(&get(self.key(number))).await?, revision)?;
        }
        Ok(())
    }

    /// Checks the response to a get: the value is intact, and includes the object's last write
    /// unless that came after `revision`.
    pub fn check_row(
        &self,
        number: usize,
        response: &pb::RangeResponse,
        revision: i64,
    ) -> Result<()> {
        let row =
            response.kvs.first().with_context(|| format!("{:?} is lost", self.key(number)))?;
        let stamp = stamp_of(&row.value).unwrap_or_default();
        ensure!(row.value == self.objects.value(number, stamp), "{:?} has a wrong value", row.key);
        let written = self.revisions.borrow()[number];
        let is_included = written <= revision;
        ensure!(
            !is_included || row.mod_revision >= written,
            "{:?} lost revision {written}",
            row.key
        );
        Ok(())
    }

    fn put_request(&self, number: usize, stamp: u64) -> pb::PutRequest {
        let lease = (number / OBJECTS_PER_LEASE).checked_rem(self.leases.get());
        pb::PutRequest {
            key: self.key(number),
            value: self.objects.value(number, stamp),
            lease: lease.map_or(0, |lease| lease as i64 + 1),
            ..Default::default()
        }
    }

    fn record(&self, number: usize, revision: i64) {
        let (mut revisions, bytes) =
            (self.revisions.borrow_mut(), self.objects.payload_bytes(number));
        if revisions.len() <= number {
            revisions.resize(number + 1, 0);
        }
        if revisions[number] == 0 {
            self.live_bytes.set(self.live_bytes.get() + bytes);
        }
        revisions[number] = revisions[number].max(revision);
        self.put_bytes.set(self.put_bytes.get() + bytes);
        self.written.set(self.written.get().with(revision));
        self.last_revision.set(self.last_revision.get().max(revision));
    }
}

/// The object that the `turn`th update changes. Updates visit all `count` objects in turn, in an
/// order that differs from the order of creation.
pub fn scattered(turn: usize, count: usize) -> usize {
    const PRIME: usize = 179_424_673;
    turn * PRIME % count
}

#[cfg(test)]
mod tests {
    use super::super::objects::Content;
    use super::*;

    #[test]
    fn lost_stale_and_damaged_objects_are_rejected() {
        let pods = Resource::new(Objects::new("/pods/", 100..=100, Content::Random));
        pods.record(0, 5);
        let accepts = |revision, mod_revision, value| {
            let response = pb::RangeResponse {
                kvs: vec![KeyValue { mod_revision, value, ..Default::default() }],
                ..Default::default()
            };
            pods.check_row(0, &response, revision).is_ok()
        };
        assert!(accepts(5, 5, pods.objects.value(0, 7)));
        assert!(accepts(4, 3, pods.objects.value(0, 7)), "a backup from before the last write");
        assert!(!accepts(5, 3, pods.objects.value(0, 7)), "a lost update");
        assert!(!accepts(5, 5, pods.objects.value(1, 7)), "another object's value");
        pods.check_row(0, &pb::RangeResponse::default(), 5).expect_err("a lost key");
    }
}
