//! Closed-loop clients of unary calls: each sends its next request when the response to the
//! previous one has arrived and been checked.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::v1::{CallModuleRequest, CallModuleResponse};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::THOUSAND;
use crate::api_server::resource::CLIENTS;
use crate::cluster::Cluster;
use crate::generator::{Client, Group, Load, RETRY_DELAY, closed_loop};
use crate::grpc::{self, Api, Endpoint, Method, framed};
use crate::message::{self, KEY_PREFIX, VALUE, key};
use crate::meter::{Sample, now_ns};
use crate::options::Config;
use crate::usage;

/// The number of keys that are loaded before a read workload.
const DATASET_KEYS: u64 = 10_000;
/// One in this many transactions compares with a stale revision, like an update that lost a race.
/// It must take the get branch.
const STALE_EVERY: u64 = 10;
/// The first key number for transactions, apart from all other keys. Each client has its own key.
const GUARDED_FIRST: u64 = 2_000_000;
/// Puts of keys that no other client uses.
pub const UNWATCHED: Action = Action::Update { first: 1_000_000, keys: 10_000 };
/// How long a server gets to finish background work after a bulk load.
pub const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The request that a client sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Put the next key in order.
    Put,
    /// The same, with this value.
    PutValue(&'static [u8]),
    /// Put `keys` keys round-robin, starting at key number `first`.
    Update { first: u64, keys: u64 },
    /// Grant the lease whose ID is the request number plus 1, with this TTL.
    Grant(i64),
    /// Get one key of the dataset.
    Get { serializable: bool },
    /// Put the client's own key if its mod revision is the one that the client last saw, otherwise
    /// get it.
    Transaction,
    /// Get the whole dataset in one response.
    List,
    /// Call a module that writes.
    Call { module: &'static str, procedure: &'static str, argument: &'static str },
}

/// The members that clients connect to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    All,
    Leader,
    Follower,
}

/// Measures calls for the configured time.
pub async fn timed(
    cluster: &Cluster,
    config: &Config,
    action: Action,
    group: Group,
    target: Target,
) -> Result<Sample> {
    if matches!(action, Action::Get { .. }) {
        set_up(cluster, Action::Put, DATASET_KEYS).await?;
    }
    if action == Action::List {
        write_in_random_order(cluster).await?;
        check_listing(&cluster.connect().await?.range(&message::prefix_range(KEY_PREFIX)).await?)?;
    }
    let members = match (target, cluster.follower()) {
        (Target::All, _) => cluster.members(),
        (Target::Follower, Some(at)) => vec![cluster.members()[at]],
        _ => vec![cluster.leader()],
    };
    let mut load = Load::new(cluster);
    add_callers(&mut load, &members, group, action).await?;
    let outcome = load.timed(config, |it| &it.calls).await?;
    outcome.sample(&outcome.recorded.calls)
}

/// Creates the dataset in random order, and then makes as many updates of random keys. Both servers
/// store rows in the order of their revisions, so keys that were written in order are cheaper to list.
async fn write_in_random_order(cluster: &Cluster) -> Result<()> {
    let (mut random, mut numbers) = (SmallRng::seed_from_u64(1), Vec::from_iter(0..DATASET_KEYS));
    numbers.shuffle(&mut random);
    numbers.extend((0..DATASET_KEYS).map(|_| random.random_range(0..DATASET_KEYS)));
    let turns = 0..numbers.len();
    closed_loop(&cluster.members(), CLIENTS, turns, async move |api: &Api, turn| {
        let put = message::put(key(numbers[turn]), &VALUE[..]);
        let response: pb::PutResponse = api.call(grpc::PUT, &put).await?;
        ensure!(response.header.is_some_and(|it| it.revision > 1), "a put returned no revision");
        Ok(())
    })
    .await
}

/// Measures a number of calls, and reads the memory when the servers have settled.
///
/// A request writes one key. Both servers keep the last few thousand log entries in memory, so
/// large transactions would mainly measure that.
pub async fn bulk(cluster: &Cluster, action: Action, requests: u64) -> Result<Sample> {
    let mut sample = counted(cluster, action, THOUSAND, requests).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    sample.set_memory(usage::memory_of(&cluster.pids())?);
    Ok(sample)
}

/// Sends requests before the measurement starts.
pub async fn set_up(cluster: &Cluster, action: Action, requests: u64) -> Result<()> {
    counted(cluster, action, Group(16, 16), requests).await.map(drop)
}

async fn counted(cluster: &Cluster, action: Action, group: Group, requests: u64) -> Result<Sample> {
    let mut load = Load::new(cluster);
    add_callers(&mut load, &cluster.members(), group, action).await?;
    let outcome = load.counted(requests).await?;
    outcome.sample(&outcome.recorded.calls)
}

pub async fn add_callers(
    load: &mut Load,
    members: &[Endpoint],
    group: Group,
    action: Action,
) -> Result<()> {
    for client in load.connect(members, group).await? {
        client.member.add_caller();
        load.spawn(Caller::new(action, client.number).run(client));
    }
    Ok(())
}

/// Generates one client's requests and checks its responses.
struct Caller {
    action: Action,
    /// The key of its transactions. It is the only writer, so it can predict every outcome.
    key: Bytes,
    /// That key's mod revision; 0 before it exists, as in a create.
    mod_revision: i64,
    sent: u64,
    /// Whether the previous request failed, and so may or may not have been applied.
    is_unsure: bool,
}

impl Caller {
    fn new(action: Action, client: u64) -> Self {
        let key = key(GUARDED_FIRST + client);
        Self { action, key, mod_revision: 0, sent: 0, is_unsure: false }
    }

    async fn run(mut self, client: Client) -> Result<()> {
        let mut method = client.api.method(match self.action {
            Action::Put | Action::PutValue(_) | Action::Update { .. } => grpc::PUT,
            Action::Grant(_) => grpc::LEASE_GRANT,
            Action::Get { .. } | Action::List => grpc::RANGE,
            Action::Transaction => grpc::TXN,
            Action::Call { .. } => "/instar.v1.Module/Call",
        })?;
        while let Some(number) = client.next_request().await {
            // Retry, so that a load bounded by a count misses no key.
            while !client.shared.is_stopped() {
                let (acknowledged, started_ns) =
                    (client.shared.acknowledged.load(Relaxed), now_ns());
                self.is_unsure = client.tolerate(self.call(&mut method, number).await)?.is_none();
                if !self.is_unsure {
                    client.member.record_progress(acknowledged);
                    client.record_response(started_ns);
                    break;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        Ok(())
    }

    async fn call(&mut self, method: &mut Method, number: u64) -> Result<()> {
        let request = self.request(number);
        if self.action != Action::List {
            return self.accept(method.call(request).await?);
        }
        let bytes = method.call_and_discard(request).await?;
        ensure!(bytes > DATASET_KEYS * VALUE.len() as u64, "a list has only {bytes} bytes");
        Ok(())
    }

    /// The framed request with this number in the load.
    fn request(&mut self, number: u64) -> Bytes {
        self.sent += 1;
        match self.action {
            Action::Put => framed(&message::put(key(number), &VALUE[..])),
            Action::PutValue(value) => framed(&message::put(key(number), value)),
            Action::Update { first, keys } => {
                framed(&message::put(key(first + number % keys), &VALUE[..]))
            }
            Action::Grant(ttl) => framed(&pb::LeaseGrantRequest { ttl, id: number as i64 + 1 }),
            Action::Get { serializable } => {
                // A stride that is coprime to the dataset size visits every key, with consecutive
                // gets far apart.
                let key = key(number.wrapping_mul(7_919) % DATASET_KEYS);
                framed(&pb::RangeRequest { serializable, ..message::get(key) })
            }
            Action::Transaction => {
                let revision = self.mod_revision - i64::from(self.is_stale());
                framed(&message::guarded(message::put(self.key.clone(), &VALUE[..]), revision))
            }
            Action::List => framed(&message::prefix_range(KEY_PREFIX)),
            Action::Call { module, procedure, argument } => framed(&CallModuleRequest {
                name: module.to_owned(),
                procedure: procedure.to_owned(),
                argument: argument.into(),
            }),
        }
    }

    fn is_stale(&self) -> bool {
        self.sent.is_multiple_of(STALE_EVERY)
    }

    fn accept(&mut self, response: Bytes) -> Result<()> {
        let revision = |header: Option<pb::ResponseHeader>| header.unwrap_or_default().revision;
        let is_right = match self.action {
            Action::Put | Action::PutValue(_) | Action::Update { .. } => {
                revision(pb::PutResponse::decode(response)?.header) > 1
            }
            Action::Grant(_) => pb::LeaseGrantResponse::decode(response)?.ttl > 0,
            Action::Get { .. } | Action::List => pb::RangeResponse::decode(response)?.count == 1,
            Action::Call { .. } => CallModuleResponse::decode(response)?.revision > 1,
            Action::Transaction => {
                let response = pb::TxnResponse::decode(response)?;
                let succeeded = response.succeeded;
                self.mod_revision = if succeeded {
                    revision(response.header)
                } else {
                    message::conflict(response).map_or(0, |read| read.mod_revision)
                };
                self.is_unsure || succeeded != self.is_stale()
            }
        };
        ensure!(is_right, "request {} has a wrong response: {:?}", self.sent, self.action);
        Ok(())
    }
}

/// The measured lists are only counted, so one is checked in full before them.
fn check_listing(listing: &pb::RangeResponse) -> Result<()> {
    let (keys, count) = (listing.kvs.len() as u64, listing.count as u64);
    let mut rows = listing.kvs.iter().zip(0..);
    let is_whole = rows.all(|(row, number)| row.key == key(number) && row.value == VALUE[..]);
    ensure!(
        is_whole && [keys, count] == [DATASET_KEYS; 2],
        "a wrong list: {keys} keys, and the count {count}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use proto::etcdserverpb::response_op::Response;
    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::generator::{Outcome, block_on};
    use crate::grpc::FRAME_BYTES;

    fn put_at(revision: i64) -> Bytes {
        let header = Some(pb::ResponseHeader { revision, ..Default::default() });
        pb::TxnResponse { header, succeeded: true, responses: vec![] }.encode_to_vec().into()
    }

    fn got_at(mod_revision: i64) -> Bytes {
        let kvs = vec![KeyValue { mod_revision, ..Default::default() }];
        let range = pb::RangeResponse { kvs, count: 1, ..Default::default() };
        let responses = vec![pb::ResponseOp { response: Some(Response::ResponseRange(range)) }];
        pb::TxnResponse { responses, ..Default::default() }.encode_to_vec().into()
    }

    #[test]
    fn guarded_put_tracks_its_revision_and_detects_a_wrong_branch() {
        let mut caller = Caller::new(Action::Transaction, 3);
        for sent in 1..STALE_EVERY {
            caller.request(0);
            caller.accept(put_at(10 + sent as i64)).expect("a put");
        }
        let stale = pb::TxnRequest::decode(&caller.request(0)[FRAME_BYTES..]).expect("a txn");
        assert!(format!("{:?}", stale.compare).contains("ModRevision(18)"));
        caller.accept(got_at(19)).expect("the stale one gets");
        caller.request(0);
        caller.accept(got_at(19)).expect_err("the key is at this revision");
        caller.is_unsure = true;
        caller.request(0);
        caller.accept(got_at(30)).expect("after a failure either branch may be taken");
    }

    #[test]
    fn updates_stay_in_their_range() {
        let mut update = Caller::new(Action::Update { first: 40, keys: 3 }, 0);
        for (number, key) in [(0, "40"), (2, "42"), (3, "40"), (u64::MAX, "40")] {
            let put = pb::PutRequest::decode(&update.request(number)[FRAME_BYTES..]).expect(key);
            assert_eq!(put.key, format!("bench/00000000{key}"));
        }
    }

    #[test]
    fn incomplete_responses_are_rejected() {
        for action in [Action::Put, Action::Get { serializable: false }, Action::Grant(5)] {
            Caller::new(action, 0).accept(Bytes::new()).expect_err("an empty response");
        }
        check_listing(&pb::RangeResponse::default()).expect_err("an empty listing");
    }

    /// Starts the no-op server on a thread that lives until the process exits.
    fn floor_server() -> Endpoint {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], ::tests::cluster::free_port()));
        let serve = move || block_on(1, crate::floor::serve(address.port(), None, None));
        std::thread::spawn(move || serve().unwrap());
        while TcpStream::connect(address).is_err() {
            std::thread::yield_now();
        }
        Endpoint::plain(address)
    }

    /// Sends this many requests, or requests for a short time.
    fn run(action: Action, address: Endpoint, requests: Option<u64>) -> Result<Outcome> {
        let config = Config { measured: Duration::from_millis(100), ..Config::default() };
        block_on(2, async {
            let mut load = Load::on(&[address], Vec::new(), false);
            add_callers(&mut load, &[address], Group(3, 4), action).await?;
            match requests {
                Some(requests) => load.counted(requests).await,
                None => load.timed(&config, |it| &it.calls).await,
            }
        })
    }

    #[test]
    fn request_bound_is_exact_and_time_bound_is_reached() {
        let address = floor_server();
        let counted = run(Action::Put, address, Some(500)).expect("puts").recorded;
        assert_eq!((counted.calls.count(), counted.failures.count), (500, 0));
        let timed = run(Action::Get { serializable: true }, address, None).expect("gets");
        assert!(timed.recorded.calls.count() > 0);
        assert!(timed.cost.elapsed >= Duration::from_millis(100));
    }

    #[test]
    fn errors_are_counted_and_connection_failures_fail_the_run() {
        let rejected = run(Action::Transaction, floor_server(), None).expect("a run").recorded;
        assert_eq!(rejected.calls.count(), 0);
        assert!(rejected.failures.first.is_some_and(|failure| failure.contains("code 12")));

        // Accepts connections and closes them at once.
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("its address");
        std::thread::spawn(move || listener.incoming().for_each(drop));
        assert!(run(Action::Put, Endpoint::plain(address), Some(1)).is_err());
    }
}
