//! The workload table, and the requests and response checks of each workload's clients.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::{TxnResponse, response_op};

use super::grpc::{self, UnaryResponse};
use super::message::{
    FRAME_BYTES, GuardedPut, Keyed, VALUE_BYTES, bytes_field, grant, list, number_field,
};
use super::module_workload::{Incrementer, Language, ModuleLoad};
use super::scenario::{Content, Scenario};

/// The number of keys that are loaded before a read workload.
pub const DATASET_KEYS: u64 = 10_000;
/// One in this many transactions compares with a stale revision, like an update that lost a race.
/// It must take the get branch.
const STALE_EVERY: u64 = 10;
/// The first key number for transactions, apart from all other keys. Each client has its own key.
const GUARDED_FIRST: u64 = 2_000_000;
/// The TTL of leases that must not expire during a run.
pub const LONG_TTL_S: i64 = 3_600;

/// The type of request that a workload sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Put the next key in order, [`VALUE_BYTES`] bytes.
    Put,
    /// Put the next key in order, with this value.
    PutValue(&'static [u8]),
    /// Call a module that adds 1 to the shared counter.
    Increment(Incrementer),
    /// Put `keys` keys round-robin, starting at key number `first`.
    Update { first: u64, keys: u64 },
    /// Grant the lease whose ID is the request number plus 1.
    Grant { ttl_s: i64 },
    /// Get one key of the dataset.
    Get { serializable: bool },
    /// Put the client's own key if its mod revision is the one that the client last saw, otherwise
    /// get it.
    Transaction,
    /// Get the whole dataset in one response.
    List,
}

/// The members that clients connect to. Connections are assigned round-robin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// Every member.
    All,
    /// The leader only.
    Leader,
    /// One follower. Requires more than one member.
    Follower,
}

/// When a run ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndCondition {
    /// After the configured time.
    Time,
    /// After the configured number of keys has been put. Memory is read afterwards.
    Keys,
    /// After the configured number of leases has been granted. Memory is read afterwards.
    Leases,
}

/// What a workload's clients do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Each client keeps one request in flight.
    Calls { action: Action, group: ClientGroup, end: EndCondition },
    /// Watchers are spread evenly over `keys` keys, which one client puts round-robin at a fixed
    /// rate.
    Watch { group: ClientGroup, keys: u64, puts_per_s: u64 },
    /// Each client keeps its own lease alive, with one message in flight.
    KeepAlive { group: ClientGroup },
    /// Leases expire without keep-alives. Measured from the first deadline until none is left.
    Expiry,
    /// Puts, first alone and then while watchers (one per key) catch up from the first revision.
    CatchUp { group: ClientGroup },
    /// State machine activations and rollbacks under a mixed load of 1,000 clients.
    Switches,
    /// Uploads and prepares a state machine with a different schema on members that hold many keys.
    Prepare,
    /// Puts that `modules` modules inspect, before and after each write.
    WithModules { group: ClientGroup, modules: usize },
    /// A workload with one module of interface version 2.
    Module(ModuleLoad),
    /// Several phases on Kubernetes-sized objects.
    Scenario(Scenario),
}

/// The number of clients: `streams` clients on each of `connections` connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientGroup {
    pub connections: usize,
    pub streams: usize,
}

impl ClientGroup {
    /// The total number of clients.
    pub fn clients(self) -> u64 {
        (self.connections * self.streams) as u64
    }
}

/// A named workload.
#[derive(Debug)]
pub struct Workload {
    pub name: &'static str,
    pub shape: Shape,
    pub target: Target,
    /// The default cluster sizes.
    pub members: &'static [usize],
}

const fn group(connections: usize, streams: usize) -> ClientGroup {
    ClientGroup { connections, streams }
}

const fn calls(
    name: &'static str,
    action: Action,
    group: ClientGroup,
    target: Target,
    end: EndCondition,
) -> Workload {
    Workload { name, shape: Shape::Calls { action, group, end }, target, members: &[1, 3] }
}

const fn timed(name: &'static str, action: Action, group: ClientGroup, target: Target) -> Workload {
    calls(name, action, group, target, EndCondition::Time)
}

const fn streams(name: &'static str, shape: Shape) -> Workload {
    Workload { name, shape, target: Target::All, members: &[1, 3] }
}

const fn watch(name: &'static str, group: ClientGroup, keys: u64, puts_per_s: u64) -> Workload {
    streams(name, Shape::Watch { group, keys, puts_per_s })
}

/// Overrides the workload's default cluster sizes.
const fn on(members: &'static [usize], workload: Workload) -> Workload {
    Workload { members, ..workload }
}

const fn module(name: &'static str, load: ModuleLoad) -> Workload {
    on(&[1], streams(name, Shape::Module(load)))
}

const fn scenario(name: &'static str, scenario: Scenario) -> Workload {
    on(&[1], streams(name, Shape::Scenario(scenario)))
}

const fn kubernetes(name: &'static str, nodes: usize, content: Content) -> Workload {
    on(&[3], scenario(name, Scenario::Kubernetes { nodes, content }))
}

const LINEARIZABLE: Action = Action::Get { serializable: false };
const SERIALIZABLE: Action = Action::Get { serializable: true };
const GRANT: Action = Action::Grant { ttl_s: LONG_TTL_S };
const ONE: ClientGroup = group(1, 1);
const HUNDRED: ClientGroup = group(100, 1);
const THOUSAND: ClientGroup = group(100, 10);

/// The workloads that run unless others are selected.
pub const DEFAULT_WORKLOADS: [&str; 5] =
    ["kubernetes-500", "pods-random", "sizes", "start", "delay"];

/// All workloads, in run order. A name is the workload's kind followed by its variant.
pub const WORKLOADS: [Workload; 46] = [
    kubernetes("kubernetes-5000", 5_000, Content::Realistic),
    kubernetes("kubernetes-5000-random", 5_000, Content::Random),
    kubernetes("kubernetes-500", 500, Content::Realistic),
    kubernetes("kubernetes-500-random", 500, Content::Random),
    scenario("pods-realistic", Scenario::Pods(Content::Realistic)),
    scenario("pods-random", Scenario::Pods(Content::Random)),
    scenario("sizes", Scenario::Sizes),
    scenario("start", Scenario::Start),
    scenario("delay", Scenario::Delay),
    scenario("scale", Scenario::Scale),
    scenario("browse", Scenario::Browse),
    timed("put-1", Action::Put, ONE, Target::Leader),
    on(&[3], timed("put-1-follower", Action::Put, ONE, Target::Follower)),
    timed("put-16", Action::Put, group(16, 1), Target::All),
    timed("put-1000", Action::Put, THOUSAND, Target::All),
    timed("get-linearizable-1", LINEARIZABLE, ONE, Target::Leader),
    on(&[3], timed("get-linearizable-1-follower", LINEARIZABLE, ONE, Target::Follower)),
    timed("get-linearizable-1000", LINEARIZABLE, THOUSAND, Target::All),
    timed("get-serializable-1", SERIALIZABLE, ONE, Target::Leader),
    timed("get-serializable-1000", SERIALIZABLE, THOUSAND, Target::All),
    timed("txn-100", Action::Transaction, HUNDRED, Target::All),
    on(&[1], timed("list-1", Action::List, ONE, Target::Leader)),
    timed("list-8", Action::List, group(8, 1), Target::All),
    watch("watch-latency", group(10, 10), 1, 100),
    on(&[1], watch("watch-fanout", THOUSAND, 1, 20)),
    watch("watch-distinct", group(100, 100), 10_000, 1_000),
    on(&[1], watch("watch-busy", group(100, 100), 10_000, 3_000)),
    on(&[1], streams("watch-catchup", Shape::CatchUp { group: THOUSAND })),
    streams("lease-keepalive", Shape::KeepAlive { group: THOUSAND }),
    on(&[1], calls("lease-grant", GRANT, THOUSAND, Target::All, EndCondition::Leases)),
    on(&[1], streams("lease-expiry", Shape::Expiry)),
    on(&[3], streams("machine-switch", Shape::Switches)),
    on(&[1], streams("machine-prepare", Shape::Prepare)),
    on(&[1], streams("modules-0", Shape::WithModules { group: HUNDRED, modules: 0 })),
    on(&[1], streams("modules-1", Shape::WithModules { group: HUNDRED, modules: 1 })),
    on(&[1], streams("modules-5", Shape::WithModules { group: HUNDRED, modules: 5 })),
    module("module-admit", ModuleLoad::Admit),
    module("module-react", ModuleLoad::React),
    module("module-policy", ModuleLoad::Policy),
    module("module-search", ModuleLoad::Search),
    module("module-counter", ModuleLoad::Counter),
    module("module-call-rust", ModuleLoad::Call(Language::Rust)),
    module("module-call-c", ModuleLoad::Call(Language::C)),
    module("module-call-go", ModuleLoad::Call(Language::Go)),
    module("module-call-ts", ModuleLoad::Call(Language::TypeScript)),
    on(&[1], calls("load", Action::Put, THOUSAND, Target::All, EndCondition::Keys)),
];

/// Whether a filter (a full name, or a kind such as `put`) matches a workload's name.
pub fn is_named(name: &str, filter: &str) -> bool {
    name == filter || name.split('-').next() == Some(filter)
}

impl Workload {
    pub fn is_named(&self, filter: &str) -> bool {
        is_named(self.name, filter)
    }

    /// Whether the workload can run on a cluster of this size.
    pub fn fits(&self, members: usize) -> bool {
        members > 1 || self.target != Target::Follower
    }

    /// Whether the workload measures an Instar-only feature.
    pub fn is_instar_only(&self) -> bool {
        match self.shape {
            Shape::Switches | Shape::Prepare | Shape::WithModules { .. } => true,
            Shape::Module(load) => !load.runs_on_etcd(),
            Shape::Scenario(scenario) => matches!(scenario, Scenario::Scale | Scenario::Browse),
            _ => false,
        }
    }

    pub fn is_scenario(&self) -> bool {
        matches!(self.shape, Shape::Scenario(_))
    }

    /// Whether the workload needs so much time and disk space that `--all` leaves it out.
    pub fn runs_only_by_name(&self) -> bool {
        self.shape == Shape::Scenario(Scenario::Scale)
    }

    /// Whether the dataset must be loaded first.
    pub fn reads_dataset(&self) -> bool {
        matches!(self.shape, Shape::Calls { action: Action::Get { .. } | Action::List, .. })
    }
}

impl Action {
    /// The path of the gRPC method.
    pub fn path(self) -> &'static str {
        match self {
            Self::Put | Self::PutValue(_) | Self::Update { .. } => grpc::PUT,
            Self::Increment(_) => grpc::CALL_MODULE,
            Self::Grant { .. } => grpc::LEASE_GRANT,
            Self::Get { .. } | Self::List => grpc::RANGE,
            Self::Transaction => grpc::TXN,
        }
    }
}

/// Generates one client's requests and checks its responses.
pub enum Caller {
    Put(Keyed),
    Update { put: Keyed, first: u64, keys: u64 },
    Grant { ttl_s: i64 },
    Get(Keyed),
    Transaction(Guarded),
    List(Bytes),
    Increment(Bytes),
}

/// A client of the transaction workload. It is the only writer of its key, so it can predict every
/// outcome.
pub struct Guarded {
    transaction: GuardedPut,
    /// The key's mod revision; 0 before it exists, as in a create.
    mod_revision: i64,
    sent: u64,
    /// The expected outcome. `None` after a failed request, which may or may not have been applied.
    expected: Option<bool>,
}

impl Caller {
    /// Creates the caller for client number `client`.
    pub fn new(action: Action, client: u64) -> Self {
        match action {
            Action::Put => Self::Put(Keyed::put()),
            Action::PutValue(value) => Self::Put(Keyed::put_of(value.into())),
            Action::Increment(module) => Self::Increment(module.request()),
            Action::Update { first, keys } => Self::Update { put: Keyed::put(), first, keys },
            Action::Grant { ttl_s } => Self::Grant { ttl_s },
            Action::Get { serializable } => Self::Get(Keyed::get(serializable)),
            Action::Transaction => Self::Transaction(Guarded {
                transaction: GuardedPut::new(GUARDED_FIRST + client),
                mod_revision: 0,
                sent: 0,
                expected: Some(true),
            }),
            Action::List => Self::List(list()),
        }
    }

    /// The framed request with sequence number `number` in the run.
    pub fn next(&mut self, number: u64) -> Bytes {
        match self {
            Self::Put(put) => put.with_key(number),
            Self::Update { put, first, keys } => put.with_key(*first + number % *keys),
            Self::Grant { ttl_s } => grant(number as i64 + 1, *ttl_s),
            Self::Get(get) => {
                // A stride that is coprime to the dataset size visits every key, with consecutive
                // gets far apart.
                get.with_key(number.wrapping_mul(7_919) % DATASET_KEYS)
            }
            Self::Transaction(guarded) => guarded.next(),
            Self::List(request) | Self::Increment(request) => request.clone(),
        }
    }

    /// Checks a response against what its request implies.
    pub fn accept(&mut self, reply: &UnaryResponse) -> Result<(), String> {
        match self {
            Self::Put(_) | Self::Update { .. } => revision(&reply.message).map(|_| ()),
            Self::Grant { .. } => match number_field(&reply.message, 3) {
                Some(1..) => Ok(()),
                other => Err(format!("a lease was granted with the TTL {other:?}")),
            },
            Self::Get(_) => match number_field(&reply.message, 4) {
                Some(1) => Ok(()),
                other => Err(format!("a single-key get returned the count {other:?}")),
            },
            Self::Increment(_) => match number_field(&reply.message, 2) {
                Some(2..) => Ok(()),
                other => Err(format!("an increment returned the revision {other:?}")),
            },
            Self::Transaction(guarded) => guarded.accept(&reply.message),
            Self::List(_) => {
                let least = DATASET_KEYS * VALUE_BYTES as u64;
                if reply.bytes > least {
                    return Ok(());
                }
                Err(format!(
                    "a list response has {} bytes, expected more than {least}",
                    reply.bytes
                ))
            }
        }
    }

    /// Records that a request failed, so its effect is unknown.
    pub fn failed(&mut self) {
        if let Self::Transaction(guarded) = self {
            guarded.expected = None;
        }
    }
}

impl Guarded {
    fn next(&mut self) -> Bytes {
        self.sent += 1;
        let stale = self.sent.is_multiple_of(STALE_EVERY);
        if self.expected.is_some() {
            self.expected = Some(!stale);
        }
        self.transaction.if_modified_at(self.mod_revision - i64::from(stale))
    }

    fn accept(&mut self, message: &Bytes) -> Result<(), String> {
        let succeeded = number_field(message, 2) == Some(1);
        if self.expected.is_some_and(|expected| expected != succeeded) {
            return Err(format!("transaction {} took the wrong branch: {succeeded}", self.sent));
        }
        self.mod_revision = if succeeded { revision(message)? } else { read_revision(message)? };
        self.expected = Some(true);
        Ok(())
    }
}

/// The revision in a response header.
fn revision(message: &[u8]) -> Result<i64, String> {
    let header = bytes_field(message, 1).unwrap_or_default();
    match number_field(header, 3) {
        Some(revision) if revision > 1 => Ok(revision as i64),
        other => Err(format!("a write returned the revision {other:?}")),
    }
}

/// The mod revision of the key that a transaction's get branch read.
fn read_revision(message: &Bytes) -> Result<i64, String> {
    let response = TxnResponse::decode(message.clone()).map_err(|error| error.to_string())?;
    let read = response.responses.into_iter().next().and_then(|operation| operation.response);
    match read {
        Some(response_op::Response::ResponseRange(range)) => {
            Ok(range.kvs.first().map_or(0, |read| read.mod_revision))
        }
        other => Err(format!("unexpected response to a transaction's get: {other:?}")),
    }
}

/// Fully decodes a list response and checks that it contains the dataset. Called once per run.
pub fn check_listing(message: Bytes) -> Result<(), String> {
    let listing = proto::etcdserverpb::RangeResponse::decode(message);
    let listing = listing.map_err(|error| format!("cannot decode a list response: {error}"))?;
    let whole = listing.kvs.iter().all(|row| row.value.len() == VALUE_BYTES);
    if listing.count == DATASET_KEYS as i64 && listing.kvs.len() as u64 == DATASET_KEYS && whole {
        return Ok(());
    }
    Err(format!("a list response has {} keys and the count {}", listing.kvs.len(), listing.count))
}

/// How many bytes of a response a client of this action keeps.
pub fn kept_bytes(action: Action) -> usize {
    if action == Action::List { FRAME_BYTES } else { 64 * 1024 }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{RangeResponse, ResponseHeader, ResponseOp, TxnRequest};
    use proto::mvccpb::KeyValue;

    use super::*;

    fn reply(message: impl Message) -> UnaryResponse {
        let message = Bytes::from(message.encode_to_vec());
        UnaryResponse { bytes: message.len() as u64, message }
    }

    fn put_at(revision: i64) -> UnaryResponse {
        let header = ResponseHeader { revision, ..Default::default() };
        reply(TxnResponse { header: Some(header), succeeded: true, responses: vec![] })
    }

    fn got_at(mod_revision: i64) -> UnaryResponse {
        let kvs = vec![KeyValue { mod_revision, ..Default::default() }];
        let range = RangeResponse { kvs, count: 1, ..Default::default() };
        let response = Some(response_op::Response::ResponseRange(range));
        reply(TxnResponse { responses: vec![ResponseOp { response }], ..Default::default() })
    }

    #[test]
    fn names_are_unique_and_filters_match_kinds() {
        for (at, workload) in WORKLOADS.iter().enumerate() {
            assert!(WORKLOADS[..at].iter().all(|earlier| earlier.name != workload.name));
        }
        let named = |filter| WORKLOADS.iter().filter(|workload| workload.is_named(filter)).count();
        assert_eq!((named("put-1"), named("put"), named("pu")), (1, 4, 0));
        assert_eq!((named("module"), named("modules")), (9, 3));
    }

    #[test]
    fn guarded_put_tracks_its_revision_and_detects_a_wrong_branch() {
        let mut caller = Caller::new(Action::Transaction, 3);
        for sent in 1..STALE_EVERY {
            caller.next(0);
            caller.accept(&put_at(10 + sent as i64)).expect("a put");
        }
        let stale = caller.next(0);
        let stale = TxnRequest::decode(&stale[FRAME_BYTES..]).expect("a transaction");
        assert!(format!("{:?}", stale.compare).contains("ModRevision(18)"));
        caller.accept(&got_at(19)).expect("the stale one gets");
        caller.next(0);
        caller.accept(&got_at(19)).expect_err("the key is at this revision");
        caller.failed();
        caller.next(0);
        caller.accept(&got_at(30)).expect("after a failure either branch may be taken");
    }

    #[test]
    fn watchers_share_their_keys_evenly_and_updates_stay_in_their_range() {
        for workload in &WORKLOADS {
            if let Shape::Watch { group, keys, .. } = workload.shape {
                assert_eq!(group.clients() % keys, 0, "{}", workload.name);
            }
        }
        let mut update = Caller::new(Action::Update { first: 40, keys: 3 }, 0);
        for (number, key) in [(0, 40), (2, 42), (3, 40), (u64::MAX, 40)] {
            assert_eq!(update.next(number), Keyed::put().with_key(key));
        }
    }

    #[test]
    fn incomplete_responses_are_rejected() {
        let range = RangeResponse { count: 0, ..Default::default() };
        let mut get = Caller::new(LINEARIZABLE, 0);
        get.accept(&reply(range.clone())).expect_err("nothing found");
        let mut grant = Caller::new(Action::Grant { ttl_s: 5 }, 0);
        grant.accept(&put_at(10)).expect_err("a lease with a TTL of 0");
        Caller::new(Action::List, 0).accept(&reply(range.clone())).expect_err("an empty listing");
        check_listing(range.encode_to_vec().into()).expect_err("an empty listing");
    }
}
