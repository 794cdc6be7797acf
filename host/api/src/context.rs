//! The per-thread context that every service and HTTP handler receives.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use instar_console::Console;
use instar_metrics::Calls;
use instar_net::tls::Acceptor;
use instar_node::load::{Leases, LineLimit, RequestLog, Samples, Tally};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use proto::instar::peer::LoadResponse;
use proto::instar::v1::TopRequest;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::access::Access;
use super::auth::tokens::Tokens;
use super::backend::MemberBackend;
use super::bookmarks::Bookmarks;
use super::clients::Clients;
use super::grpc::message_budget::MessageBudget;
use super::grpc::otel::Spans;
use super::grpc::wire::{Frame, ResponseHeader};
use super::renewal_rounds::RenewalRounds;
use super::settings::Settings;
use super::shared_queries::SharedQueries;
use crate::limits;

/// Asks a thread for its part of the load.
pub(crate) type ThreadRequest = (TopRequest, oneshot::Sender<LoadResponse>);

/// What all threads share of the load accounting.
#[derive(Default)]
pub(crate) struct Load {
    pub(crate) threads: Vec<mpsc::Sender<ThreadRequest>>,
    pub(crate) leases: Leases,
    pub(crate) samples: Samples,
    pub(crate) requests: RequestLog,
    pub(crate) slow_lines: Mutex<LineLimit>,
}

impl Load {
    pub(crate) fn slow_lines(&self) -> MutexGuard<'_, LineLimit> {
        self.slow_lines.lock()
    }
}

/// The state shared by all calls on one client runtime.
pub(crate) struct Service<C> {
    pub(crate) backend: Arc<C>,
    pub(crate) settings: Arc<Settings>,
    /// The server-wide budget for large messages.
    pub(crate) large_messages: Arc<MessageBudget>,
    /// Server-wide permits for wide receive windows.
    pub(crate) wide_connections: Arc<Semaphore>,
    /// True once the server accepts calls.
    pub(crate) open: watch::Receiver<bool>,
    /// True once shutdown has begun.
    pub(crate) stopping: watch::Receiver<bool>,
    /// Calls in flight on this thread.
    pub(crate) open_calls: AtomicUsize,
    /// Renewals in flight on this thread's keep-alive streams.
    pub(crate) open_renewals: AtomicUsize,
    pub(crate) renewal_rounds: Arc<RenewalRounds>,
    /// Call metrics of all threads.
    pub(crate) calls: Arc<Calls>,
    /// The requests of this thread. No other thread locks it.
    pub(crate) tally: Mutex<Tally>,
    pub(crate) load: Arc<Load>,
    /// `None` if tracing is off.
    pub(crate) spans: Option<Spans>,
    /// Shared by the whole server.
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) access: Arc<Access>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) live_queries: Arc<SharedQueries>,
    pub(crate) bookmarks: Arc<Bookmarks>,
    pub(crate) console: Arc<Console>,
    /// The index of this thread.
    pub(crate) thread: usize,
    /// `None` if the server has no TLS certificate.
    pub(crate) acceptor: Option<Arc<Acceptor>>,
}

impl<C> Service<C> {
    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }
}

impl<C: MemberBackend> Service<C> {
    /// The header of a response at `revision`.
    pub(crate) fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.settings.cluster_id,
            member_id: self.settings.member_id,
            revision,
            raft_term: self.backend.raft_term(),
        }
    }

    /// Frames a response message with its header.
    pub(crate) fn response(&self, revision: u64, message: &impl Message) -> Frame {
        Frame::response(&self.header(revision), &message.encode_to_vec().into())
    }

    /// The maximum size of a JSON request to the gateway.
    pub(crate) fn max_json_bytes(&self) -> usize {
        self.max_message_bytes() * limits::GATEWAY_JSON_FACTOR
    }

    pub(crate) fn max_message_bytes(&self) -> usize {
        self.settings.max_request_bytes as usize + limits::GRPC_OVERHEAD_BYTES
    }
}
