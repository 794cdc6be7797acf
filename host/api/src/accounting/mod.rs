//! Records each request when it ends: for `top`, in the request log, and as a warning if it was
//! slow. On a watch or keep-alive stream, each request message counts as a request.
//!
//! Nothing here reads a value, a password or a token, and a state machine's error text is not
//! logged, because it may quote one.

mod operations;
mod request_line;
mod revocation;
mod slow_line;

use std::time::{Duration, Instant};

use instar_node::load::{Notes, Stage, prefixes};
use proto::instar::v1::Usage;

pub(crate) use self::revocation::note_revoked_lease;
pub(crate) use self::slow_line::{report_dropped_lines, warn_if_slow};
use super::backend::{IdentityBackend, RequestError};
use super::context::Service;
use super::grpc::method::Method;
use super::grpc::status::{Code, Status};
use super::identity::{self, Caller};

/// The work that is assumed for a request, and for each byte that it brings or takes. Incoming
/// bytes weigh more, because they are replicated and stored.
const REQUEST_SECONDS: f64 = 20e-6;
const BYTE_IN_SECONDS: f64 = 10e-9;
const BYTE_OUT_SECONDS: f64 = 1e-9;

/// A request that has ended.
pub(crate) struct Ended<'a> {
    pub(crate) method: Method,
    /// As in gRPC: `/package.Service/Method`.
    pub(crate) path: &'a str,
    pub(crate) error: Option<&'a Status>,
    pub(crate) sent_bytes: usize,
    pub(crate) started: Instant,
    pub(crate) took: Duration,
}

impl Ended<'_> {
    fn code(&self) -> u32 {
        self.error.map_or(0, |status| status.code)
    }

    fn usage(&self, notes: &Notes) -> Usage {
        let bytes_in = notes.request_bytes as f64;
        let bytes_out = self.sent_bytes as f64;
        let elsewhere = [Stage::Receive, Stage::Queue, Stage::Send].map(|it| notes.time(it));
        let server_time = if self.method.is_open_ended() {
            Duration::ZERO
        } else {
            self.took.saturating_sub(elsewhere.into_iter().sum())
        };
        let transfer = bytes_in * BYTE_IN_SECONDS + bytes_out * BYTE_OUT_SECONDS;
        // On a busy host, the time of a small read is mostly its wait for a core.
        let read = if notes.is_small_read { Duration::ZERO } else { notes.time(Stage::Read) };
        Usage {
            requests: 1.0,
            bytes_in,
            bytes_out,
            refused: f64::from(self.error.is_some_and(|status| is_refusal(status, notes))),
            work: REQUEST_SECONDS + transfer + read.as_secs_f64(),
            server_time: server_time.as_secs_f64(),
            queue_time: notes.time(Stage::Queue).as_secs_f64(),
            ..Usage::default()
        }
    }
}

fn is_refusal(status: &Status, notes: &Notes) -> bool {
    let is_timeout =
        [Code::DeadlineExceeded, Code::Cancelled].map(|it| it as u32).contains(&status.code);
    is_timeout && notes.last_stage == Some(Stage::Queue)
        || *status == Status::from(RequestError::TooManyRequests)
}

/// `KV/Range` for `/etcdserverpb.KV/Range`.
pub(crate) fn method_name(path: &str) -> &str {
    path.rsplit('.').next().unwrap_or(path)
}

/// Counts and logs a request.
pub(crate) fn record<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    ended: &Ended<'_>,
) {
    if ended.error.is_some() {
        identity::note_user(service, caller);
    }
    let notes = caller.account.notes();
    let source = caller.source(notes.user.clone());
    let first = operations::find(ended.method, &notes.request, |_| true);
    let key = first.map_or(&[][..], |first| prefixes::of_range(first.key, first.range_end));
    let now = ended.started + ended.took;
    let method = method_name(ended.path);
    service.tally().add(now, &source, method, key, &ended.usage(&notes));
    request_line::push(service, &source, caller, ended, &notes);
}

/// Counts bytes that a watch stream has sent, under the key of one of their events.
pub(crate) fn record_events<C>(service: &Service<C>, caller: Caller<'_>, key: &[u8], bytes: usize) {
    let bytes_out = bytes as f64;
    let usage = Usage { bytes_out, work: bytes_out * BYTE_OUT_SECONDS, ..Usage::default() };
    let method = method_name(super::grpc::method::WATCH);
    service.tally().add(Instant::now(), &caller.known_source(), method, key, &usage);
}

/// Counts one evaluation of a live query. `key` is without the query's argument.
pub(crate) fn record_evaluation<C>(service: &Service<C>, caller: Caller<'_>, key: &[u8]) {
    let (read, queue) = {
        let notes = caller.account.notes();
        (notes.time(Stage::Read).as_secs_f64(), notes.time(Stage::Queue).as_secs_f64())
    };
    let work = REQUEST_SECONDS + read;
    let usage =
        Usage { requests: 1.0, work, server_time: read, queue_time: queue, ..Usage::default() };
    service.tally().add(Instant::now(), &caller.known_source(), "Watch/LiveQuery", key, &usage);
}
