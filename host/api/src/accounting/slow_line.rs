//! The warning about a slow request. It has etcd's message and fields, because log alerts match on
//! them, followed by the caller and a breakdown of the time.

use std::time::Duration;

use instar_apply::Fields;
use instar_config::logging::time_before;
use instar_metrics::metrics;
use instar_node::load::Stage;

use super::Ended;
use super::operations::{self, Kind};
use crate::backend::AdminBackend;
use crate::context::Service;
use crate::grpc::method::Method;
use crate::identity::Caller;
use crate::limits;

/// For a unary call.
pub(crate) fn warn_if_slow<C: AdminBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    ended: &Ended<'_>,
) {
    if ended.took <= service.settings.grpc.warning_duration
        || !service.load.slow_lines().allows(ended.started + ended.took)
    {
        return;
    }
    let source = caller.known_source();
    let notes = caller.account.notes();
    let (request_count, response_count) = counts(ended.method, &notes.response);
    // The request has waited for all that these did meanwhile, also for other requests.
    let from = notes.raft_began.unwrap_or(ended.started);
    let to = from + notes.time(Stage::Raft);
    let telemetry = service.backend.module_telemetry();
    let modules = telemetry.iter().flat_map(|telemetry| telemetry.busy_between(from, to));
    let modules = Vec::from_iter(modules.map(|(name, time)| format!("{name}={time:?}")));
    tracing::warn!(
        "start time" = time_before(ended.took),
        "time spent" = ?ended.took,
        remote = caller.address().map_or("@".to_owned(), |address| address.to_string()),
        "response type" = ended.path,
        "request count" = request_count,
        "request size" = notes.request_bytes,
        "response count" = response_count,
        "response size" = ended.sent_bytes,
        "request content" = content(ended.method, &notes.request),
        code = ended.code(),
        client = source.client_name(),
        "user agent" = source.agent_name(),
        receive = ?notes.time(Stage::Receive),
        queue = ?notes.time(Stage::Queue),
        raft = ?notes.time(Stage::Raft),
        fsync = ?metrics().log_writes.busy_between(from, to),
        apply = ?metrics().applies.busy_between(from, to),
        modules = modules.join(" "),
        read = ?notes.time(Stage::Read),
        send = ?notes.time(Stage::Send),
        "request stats"
    );
}

/// Says how many warnings were dropped in the last `interval`.
pub(crate) fn report_dropped_lines<C>(service: &Service<C>, interval: Duration) {
    let lines = std::mem::take(&mut service.load.slow_lines().dropped);
    if lines > 0 {
        tracing::warn!(lines, ?interval, "too many slow requests: dropped their warnings");
    }
}

/// etcd's `request count` and `response count`.
fn counts(method: Method, response: &[u8]) -> (i64, i64) {
    match method {
        Method::Range => (0, Fields(response).number(4).cast_signed()),
        Method::Put => (1, 0),
        Method::DeleteRange => (0, Fields(response).number(2).cast_signed()),
        Method::Txn => (Fields(response).filter(|(field, _)| *field == 3).count() as i64, 0),
        _ => (-1, -1),
    }
}

/// The keys of a request, and the sizes of its values.
fn content(method: Method, request: &[u8]) -> String {
    let mut shown = Vec::new();
    let next = operations::find(method, request, |operation| {
        shown.push(match operation.kind {
            _ if method != Method::Txn => operation.to_string(),
            Kind::Compare => format!("compare:<{operation}>"),
            Kind::Put => format!("request_put:<{operation}>"),
            Kind::Delete => format!("request_delete_range:<{operation}>"),
            Kind::Range | Kind::Name => format!("request_range:<{operation}>"),
        });
        shown.len() > limits::SLOW_REQUEST_OPERATIONS
    });
    if next.is_some() {
        shown.splice(limits::SLOW_REQUEST_OPERATIONS.., ["...".to_owned()]);
    }
    shown.join(" ")
}
