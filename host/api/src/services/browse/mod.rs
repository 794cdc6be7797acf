//! The Browse service: lists one level of the key hierarchy, searches, and adds up sizes.
//! Load.Sizes is a scan too.
//!
//! ```text
//! level | space > sizes | scan > reader > span
//! ```
//!
//! - It uses only queries that a client could send, as the caller. It therefore needs no module,
//!   and works with any state machine that serves etcd's API. Only Load.Sizes, which needs the root
//!   role, also reads a table.
//! - Nothing in a response depends on a key that the caller may not read.
//! - Keys are read on query threads. An API thread only encodes the responses.

mod level;
mod reader;
mod scan;
mod sizes;
mod space;
mod span;
#[cfg(test)]
mod tests;

use std::time::Instant;

use bytes::Bytes;
use instar_node::scheduler::{Client, Slot, Work};
use proto::instar::v1::{LevelRequest, MeasureRequest, SearchRequest, SizesRequest, SizesResponse};

use self::reader::{Target, has_code};
use self::scan::{Measure, Scan, Search, Task};
use self::space::Survey;
use super::checks::check_metadata;
use crate::admission::{self, Rate};
use crate::backend::{BrowseBackend, LoadBackend, Priority};
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::{self, Caller};
use crate::limits;

pub(crate) async fn level<C: BrowseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<LevelRequest>(message)?;
    check_metadata(service, caller, request.serializable)?;
    let room = admission::reserve_room(caller).await;
    let read = Read {
        prefix: request.prefix.clone(),
        revision: request.revision,
        serializable: request.serializable,
    };
    let (target, slot) = target(service, caller.without_backlog(), read, Work::LargeRead).await?;
    let response = service
        .backend
        .query_many(Priority::Normal, slot, move |query| level::list(query, target, &request));
    Ok(room.fill(Frame::message(&response.await?)))
}

pub(crate) async fn search<C: BrowseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let opening = async {
        let request = requests.only::<SearchRequest>().await?;
        let task = Search::new(&request)?;
        let read = Read {
            prefix: request.prefix,
            revision: request.revision,
            serializable: request.serializable,
        };
        open(service, caller, read, request.start, task).await
    };
    Ok(stream(service, opening, responses).await?.map(drop))
}

pub(crate) async fn measure<C: BrowseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let opening = async {
        let request = requests.only::<MeasureRequest>().await?;
        let read = Read {
            prefix: request.prefix,
            revision: request.revision,
            serializable: request.serializable,
        };
        open(service, caller, read, Bytes::new(), Measure::default()).await
    };
    Ok(stream(service, opening, responses).await?.map(drop))
}

pub(crate) async fn sizes<C: LoadBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let recent = service.load.samples.recent(Instant::now(), limits::LOAD_REVISION_WINDOW);
    let (recent_after, recent_ms) =
        recent.first().map_or((i64::MAX, 0), |it| (it.revision, it.age_ms));
    let opening = async {
        let request = requests.only::<SizesRequest>().await?;
        let survey = Survey::new(&request, recent_after);
        let read = Read { prefix: request.prefix, revision: 0, serializable: true };
        open(service, caller, read, Bytes::new(), survey).await
    };
    let (revision, mut survey, client) = match stream(service, opening, responses).await? {
        Ok((scan, client)) => (scan.revision(), scan.task, client),
        Err(status) => return Ok(Err(status)),
    };
    let backend = &service.backend;
    let mut progress_due = Instant::now();
    loop {
        let step = async {
            let slot = backend.scheduler().resume(client.clone(), Work::ScanStep).await?;
            let step = backend.read_view(slot, move |view| {
                let deadline = Instant::now() + limits::BROWSE_STEP_TIME;
                Ok((survey.read_stored(view, revision, deadline)?, survey))
            });
            step.await
        };
        survey = match responses.drive_until(step).await? {
            Ok((false, survey)) => survey,
            Ok((true, survey)) => {
                let result = survey.finish(revision, f64::from(recent_ms.max(1_000)) / 1e3);
                return responses.send(Frame::message(&result)).await.map(Ok);
            }
            Err(error) => return Ok(Err(error.into())),
        };
        if Instant::now() >= progress_due {
            let read = survey.read_bytes as f64 / backend.db_size_in_use_bytes().max(1) as f64;
            let progress = (0.5 + read / 2.0).min(0.99);
            responses
                .send(Frame::message(&SizesResponse { progress, ..Default::default() }))
                .await?;
            progress_due = Instant::now() + limits::BROWSE_PROGRESS_INTERVAL;
        }
    }
}

/// The keys that a request reads, and how recent they must be.
struct Read {
    prefix: Bytes,
    /// 0 for the latest.
    revision: i64,
    serializable: bool,
}

/// Waits until the state is recent enough, and only then identifies the caller, as Range does.
async fn target<C: BrowseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    Read { prefix, revision, serializable }: Read,
    work: Work,
) -> Result<(Target, Slot), Status> {
    if !serializable {
        service.backend.read_index().await?;
    }
    let principal = identity::principal(service, caller).await?;
    let (principal, slot) =
        admission::admit(service, caller, principal, work, Rate::Uncounted).await?;
    // A query cannot limit its bytes, so assume that every row is as large as a request.
    let row_bytes = service.settings.max_request_bytes.max(1) as usize;
    let page_keys = limits::BROWSE_QUERY_BYTES / row_bytes;
    Ok((Target { principal, prefix, revision, page_keys }, slot))
}

async fn open<C: BrowseBackend, T: Task>(
    service: &Service<C>,
    caller: Caller<'_>,
    read: Read,
    start: Bytes,
    task: T,
) -> Result<(Scan<T>, Client), Status> {
    let (target, slot) = target(service, caller, read, Work::ScanStep).await?;
    let backend = &service.backend;
    let client = slot.client().clone();
    let scan = backend
        .query_many(Priority::Low, slot, move |query| Scan::open(query, target, &start, task));
    Ok((scan.await?, client))
}

/// Runs a scan. A step starts only while the client is connected and has room for a response.
async fn stream<C: BrowseBackend, T: Task>(
    service: &Service<C>,
    opening: impl Future<Output = Result<(Scan<T>, Client), Status>>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(Scan<T>, Client), Status>, Disconnected> {
    let (mut scan, client) = match responses.drive_until(opening).await? {
        Ok(opened) => opened,
        Err(status) => return Ok(Err(status)),
    };
    let revision = scan.revision();
    let mut progress_due = Instant::now();
    loop {
        let step = async {
            let slot = service.backend.scheduler().resume(client.clone(), Work::ScanStep).await?;
            let step = service.backend.query_many(Priority::Low, slot, move |query| {
                scan.step(query, Instant::now() + limits::BROWSE_STEP_TIME).map(|()| scan)
            });
            step.await
        };
        scan = match responses.drive_until(step).await? {
            Ok(scan) => scan,
            Err(error) if has_code(&error, Code::OutOfRange) => {
                let message = format!(
                    "instar: revision {revision} was compacted during the scan: start it again"
                );
                return Ok(Err(Status::new(Code::OutOfRange, message)));
            }
            Err(error) => return Ok(Err(error.into())),
        };
        if scan.is_done() || scan.has_results() || Instant::now() >= progress_due {
            responses.send(Frame::message(&scan.response())).await?;
            progress_due = Instant::now() + limits::BROWSE_PROGRESS_INTERVAL;
        }
        if scan.is_done() {
            return Ok(Ok((scan, client)));
        }
    }
}
