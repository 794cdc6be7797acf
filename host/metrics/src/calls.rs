//! gRPC call metrics: `grpc_server_…` as in go-grpc-prometheus, message bytes as in etcd, and the
//! latency of reads and writes.
//!
//! Each worker thread has its own counters, which no other thread writes, and a scrape sums them. Each worker
//! also has its own latency histograms, under a lock that only that worker and a scrape take.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::local::LocalHistogram;
use prometheus::{HistogramVec, IntCounter, IntCounterVec};

use super::registrar::Registrar;
use super::totals::{Distribution, Totals};
use crate::limits::{CLIENT_VERSION_BYTES, CLIENT_VERSIONS};

/// gRPC status names as Go spells them, indexed by code.
pub const METHOD_CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The codes for which the cluster is at fault rather than the caller.
const CLUSTER_FAULTS: [&str; 6] =
    ["Unknown", "DeadlineExceeded", "ResourceExhausted", "Internal", "Unavailable", "DataLoss"];

/// The `kind` labels of `instar_request_duration_seconds`, with their methods of the KV service.
const REQUEST_KINDS: [(&str, &[&str]); 2] =
    [("read", &["Range"]), ("write", &["Put", "DeleteRange", "Txn"])];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodKind {
    Unary,
    ClientStream,
    ServerStream,
    BidiStream,
}

impl MethodKind {
    fn label(self) -> &'static str {
        match self {
            MethodKind::Unary => "unary",
            MethodKind::ClientStream => "client_stream",
            MethodKind::ServerStream => "server_stream",
            MethodKind::BidiStream => "bidi_stream",
        }
    }
}

/// The `type` label of `etcd_server_client_requests_total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    Unary,
    Stream,
}

#[derive(Debug, Clone)]
pub struct Method {
    /// The full name of the gRPC service, such as `etcdserverpb.KV`.
    pub service: String,
    pub name: String,
    pub kind: MethodKind,
}

/// The counted methods, by path.
#[derive(Debug, Default)]
pub struct MethodTable {
    methods: Vec<Method>,
    by_path: HashMap<String, usize>,
    /// For each method, its index in `REQUEST_KINDS`.
    request_kinds: Vec<Option<usize>>,
}

impl MethodTable {
    pub fn new(methods: Vec<Method>) -> MethodTable {
        let path =
            |(at, method): (usize, &Method)| (format!("/{}/{}", method.service, method.name), at);
        let by_path = methods.iter().enumerate().map(path).collect();
        let request_kind = |method: &Method| {
            if method.service != "etcdserverpb.KV" {
                return None;
            }
            REQUEST_KINDS.iter().position(|(_, names)| names.contains(&&*method.name))
        };
        let request_kinds = methods.iter().map(request_kind).collect();
        MethodTable { methods, by_path, request_kinds }
    }

    /// The method's index.
    pub fn find(&self, path: &str) -> Option<usize> {
        self.by_path.get(path).copied()
    }
}

/// The counters of all worker threads of one server.
pub struct Calls {
    table: Arc<MethodTable>,
    threads: Vec<Arc<ThreadCalls>>,
    /// Set if call latency is measured.
    seconds: Option<HistogramVec>,
}

/// The counters of one thread.
pub struct ThreadCalls {
    methods: Vec<MethodCalls>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    /// The first versions seen get a slot each.
    versions: [VersionCalls; CLIENT_VERSIONS],
    other_versions: VersionCalls,
    /// The observations since the last scrape.
    request_seconds: Mutex<[LocalHistogram; REQUEST_KINDS.len()]>,
}

/// Calls from clients that report the same version.
#[derive(Default)]
struct VersionCalls {
    version: OnceLock<Box<str>>,
    unary: AtomicU64,
    streams: AtomicU64,
}

impl ThreadCalls {
    fn sent(&self, method: Option<usize>, bytes: usize) {
        add(&self.sent_bytes, bytes as u64);
        if let Some(method) = method {
            add(&self.methods[method].sent, 1);
        }
    }

    /// The version is client input. One that is too long, or finds no free slot, is counted as
    /// "other".
    fn of_version(&self, version: &str) -> &VersionCalls {
        if version.len() > CLIENT_VERSION_BYTES {
            return &self.other_versions;
        }
        let matches_version = |calls: &&VersionCalls| {
            let slot_version = calls.version.get_or_init(|| version.into());
            **slot_version == *version
        };
        self.versions.iter().find(matches_version).unwrap_or(&self.other_versions)
    }
}

#[derive(Default)]
struct MethodCalls {
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; METHOD_CODES.len()],
}

/// Adds to a counter that only this thread writes, without an atomic read-modify-write.
fn add(number: &AtomicU64, amount: u64) {
    number.store(number.load(Ordering::Relaxed) + amount, Ordering::Relaxed);
}

impl Calls {
    /// Creates counters for `threads` worker threads. `extensive` also measures latency by method.
    pub fn new(table: Arc<MethodTable>, threads: usize, extensive: bool) -> Calls {
        let shared = &super::metrics().calls.request_seconds;
        let local = |(kind, _): (&str, _)| shared.with_label_values(&[kind]).local();
        let thread = |_| {
            Arc::new(ThreadCalls {
                methods: table.methods.iter().map(|_| MethodCalls::default()).collect(),
                received_bytes: AtomicU64::new(0),
                sent_bytes: AtomicU64::new(0),
                versions: Default::default(),
                other_versions: VersionCalls::default(),
                request_seconds: Mutex::new(REQUEST_KINDS.map(local)),
            })
        };
        let threads = (0..threads).map(thread).collect();
        let seconds = extensive.then(|| super::metrics().calls.seconds.clone());
        Calls { table, threads, seconds }
    }

    /// Starts counting a call to `path`. Must be called on worker `thread`.
    pub fn begin(&self, thread: usize, path: &str) -> Call<'_> {
        let counts = self.threads.get(thread);
        let method = self.table.find(path);
        if let (Some(counts), Some(method)) = (counts, method) {
            add(&counts.methods[method].started, 1);
        }
        Call { calls: self, counts, method }
    }

    /// The bytes of all request messages so far.
    pub fn received_bytes(&self) -> u64 {
        self.threads.iter().map(|thread| thread.received_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Sums the counters of all threads.
    pub fn totals(&self) -> Totals {
        let mut handled = [0; REQUEST_KINDS.len()];
        let mut errors = 0;
        for thread in &self.threads {
            thread.request_seconds.lock().iter().for_each(LocalHistogram::flush);
            let methods = thread.methods.iter().zip(&self.table.methods);
            for ((calls, method), kind) in methods.zip(&self.table.request_kinds) {
                for (code, count) in METHOD_CODES.iter().zip(&calls.handled) {
                    let count = count.load(Ordering::Relaxed);
                    kind.iter().for_each(|kind| handled[*kind] += count);
                    if method.kind == MethodKind::Unary && CLUSTER_FAULTS.contains(code) {
                        errors += count;
                    }
                }
            }
        }
        let (metrics, [reads, writes]) = (super::metrics(), handled);
        let [read_seconds, write_seconds] = REQUEST_KINDS.map(|(kind, _)| {
            Distribution::of(&metrics.calls.request_seconds.with_label_values(&[kind]))
        });
        let fsync_seconds = Distribution::of(&metrics.wal_fsync_seconds);
        let compactions = metrics.maintenance.compactions.get();
        Totals { reads, writes, errors, compactions, read_seconds, write_seconds, fsync_seconds }
    }

    /// Counts a call that passed the header checks. `version` is the client's API version header.
    pub fn checked(&self, thread: usize, shape: Shape, version: &str) {
        let Some(counts) = self.threads.get(thread) else { return };
        let calls = counts.of_version(version);
        match shape {
            Shape::Unary => add(&calls.unary, 1),
            Shape::Stream => add(&calls.streams, 1),
        }
    }
}

/// Counts sent messages like `Call::sent`, without borrowing the call.
pub struct SentMessages {
    counts: Option<Arc<ThreadCalls>>,
    method: Option<usize>,
}

impl SentMessages {
    pub fn sent(&self, bytes: usize) {
        if let Some(counts) = &self.counts {
            counts.sent(self.method, bytes);
        }
    }
}

/// A call in progress.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    calls: &'a Calls,
    counts: Option<&'a Arc<ThreadCalls>>,
    /// `None` for an unknown method.
    method: Option<usize>,
}

impl Call<'_> {
    fn method(&self) -> Option<&MethodCalls> {
        Some(&self.counts?.methods[self.method?])
    }

    pub fn is_unary(&self) -> bool {
        let method = self.method.map(|number| &self.calls.table.methods[number]);
        method.is_some_and(|method| method.kind == MethodKind::Unary)
    }

    pub fn received(&self, bytes: usize) {
        if let Some(counts) = self.counts {
            add(&counts.received_bytes, bytes as u64);
        }
        if let Some(method) = self.method() {
            add(&method.received, 1);
        }
    }

    pub fn sent(&self, bytes: usize) {
        if let Some(counts) = self.counts {
            counts.sent(self.method, bytes);
        }
    }

    /// A handle for code that sends on the call's behalf, on the same thread.
    pub fn sent_messages(&self) -> SentMessages {
        SentMessages { counts: self.counts.cloned(), method: self.method }
    }

    /// Records the call's final status.
    pub fn handled(&self, code: u32, took: Duration) {
        // An invalid code is counted as `Unknown`.
        let code = usize::try_from(code).ok().filter(|code| *code < METHOD_CODES.len());
        if let Some(method) = self.method() {
            add(&method.handled[code.unwrap_or(2)], 1);
        }
        let kind = self.method.and_then(|number| self.calls.table.request_kinds[number]);
        if let (Some(counts), Some(kind)) = (self.counts, kind) {
            counts.request_seconds.lock()[kind].observe(took.as_secs_f64());
        }
        if let (Some(seconds), Some(number)) = (&self.calls.seconds, self.method) {
            let method = &self.calls.table.methods[number];
            let labels = [method.kind.label(), method.service.as_str(), method.name.as_str()];
            seconds.with_label_values(&labels).observe(took.as_secs_f64());
        }
    }
}

/// The Prometheus metrics that the counters are exported as.
pub struct Vectors {
    started: IntCounterVec,
    handled: IntCounterVec,
    received: IntCounterVec,
    sent: IntCounterVec,
    seconds: HistogramVec,
    request_seconds: HistogramVec,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
    client_requests: IntCounterVec,
    /// Counted directly, because such a request never becomes a call.
    pub malformed: IntCounter,
}

const LABELS: [&str; 3] = ["grpc_type", "grpc_service", "grpc_method"];

impl Vectors {
    pub(super) fn new(to: &mut Registrar) -> Vectors {
        let with_code = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        Vectors {
            started: to.counters(
                "grpc_server_started_total",
                "Total number of RPCs started on the server.",
                &LABELS,
            ),
            handled: to.counters(
                "grpc_server_handled_total",
                "Total number of RPCs completed on the server, regardless of success or failure.",
                &with_code,
            ),
            received: to.counters(
                "grpc_server_msg_received_total",
                "Total number of RPC stream messages received on the server.",
                &LABELS,
            ),
            sent: to.counters(
                "grpc_server_msg_sent_total",
                "Total number of gRPC stream messages sent by the server.",
                &LABELS,
            ),
            seconds: to.histograms_of_default(
                "grpc_server_handling_seconds",
                "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.",
                &LABELS,
            ),
            request_seconds: to.histograms(
                "instar_request_duration_seconds",
                "Time to serve a request: `read` is Range, and `write` is Put, DeleteRange or Txn.",
                (0.0001, 2.0, 18),
                &["kind"],
            ),
            received_bytes: to.counter(
                "etcd_network_client_grpc_received_bytes_total",
                "The total number of bytes received from grpc clients.",
            ),
            sent_bytes: to.counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "The total number of bytes sent to grpc clients.",
            ),
            client_requests: to.counters(
                "etcd_server_client_requests_total",
                "The total number of client requests per client version.",
                &["type", "client_api_version"],
            ),
            malformed: to.counter(
                "instar_malformed_requests_total",
                "Client requests that were rejected as invalid HTTP. The log has the reasons.",
            ),
        }
    }

    /// Sums the counters of all threads.
    pub(super) fn set(&self, calls: &Calls) {
        let total = |counter: &IntCounter, of: &dyn Fn(&ThreadCalls) -> &AtomicU64| {
            let sum = calls.threads.iter().map(|thread| of(thread).load(Ordering::Relaxed)).sum();
            counter.reset();
            counter.inc_by(sum);
        };
        for (at, method) in calls.table.methods.iter().enumerate() {
            let labels = [method.kind.label(), method.service.as_str(), method.name.as_str()];
            let with = |vector: &IntCounterVec| vector.with_label_values(&labels);
            total(&with(&self.started), &|thread| &thread.methods[at].started);
            total(&with(&self.received), &|thread| &thread.methods[at].received);
            total(&with(&self.sent), &|thread| &thread.methods[at].sent);
            for (number, code) in METHOD_CODES.iter().enumerate() {
                let [kind, service, name] = labels;
                let counter = self.handled.with_label_values(&[kind, service, name, code]);
                total(&counter, &|thread| &thread.methods[at].handled[number]);
            }
        }
        total(&self.received_bytes, &|thread| &thread.received_bytes);
        total(&self.sent_bytes, &|thread| &thread.sent_bytes);
        self.set_client_requests(calls);
        for thread in &calls.threads {
            thread.request_seconds.lock().iter().for_each(LocalHistogram::flush);
        }
    }

    fn set_client_requests(&self, calls: &Calls) {
        self.client_requests.reset();
        let threads = calls.threads.iter();
        let versions =
            threads.flat_map(|thread| thread.versions.iter().chain([&thread.other_versions]));
        for calls in versions {
            let version = calls.version.get().map_or("other", AsRef::as_ref);
            for (shape, count) in [("unary", &calls.unary), ("stream", &calls.streams)] {
                let count = count.load(Ordering::Relaxed);
                // Unused slots get no series.
                if count > 0 {
                    self.client_requests.with_label_values(&[shape, version]).inc_by(count);
                }
            }
        }
    }
}
