//! Passes requests through the scheduler: determines each request's client, and waits until the request may run.
//!
//! The size of a write includes the work that it is expected to take on the apply thread:
//!
//! - A compare of a range: 256 bytes per key.
//! - A compare of values or leases; a put with `ignore_value`: 512 bytes per key, and twice the size of the values.
//! - A range delete; the revocation of a lease: 2 KiB per key.
//! - Modules: a byte for 16 units of fuel, averaged over the client's recent writes. A tenant's first calls outside a
//!   transaction count as 256 KiB.
//!
//! `host/api/resources.md` lists the resources that each method uses, and how clients share them.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::TENANT_ROWS_FULL;
use instar_apply::command::NO_SPACE;
use instar_config::logging;
use instar_node::load::Stage;
use instar_node::scheduler::{
    Client, Reservation, Slot, UserKind, Work, WriteCost, hold_until_sent,
};
use instar_node::watch::WatchRequest;
use instar_runtime::Admission;
use proto::AlarmKind;
use proto::instar::kv::WriteEstimate;

use super::backend::{
    IdentityBackend, KvBackend, RangeOutcome, ReadResponse, RequestError, WriteResponse,
};
use super::context::Service;
use super::grpc::status::{Code, Status};
use super::grpc::wire::{self, Frame, InternalRequest};
use super::identity::{self, Caller, Principal};
use crate::{limits, users};

/// Whether a request has counted towards the rate limits of its client and tenant.
#[derive(Clone, Copy)]
pub(crate) enum Rate {
    Uncounted,
    Counted,
}

/// Waits until a request may run, and returns its caller as identified by then.
pub(crate) async fn admit<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    mut principal: Principal,
    work: Work,
    rate: Rate,
) -> Result<(Principal, Slot), Status> {
    let is_unknown = matches!(principal.kind, UserKind::Unknown);
    if matches!(work, Work::Write { .. }) && service.clients.has_tenants() && is_unknown {
        // Boxed, to keep the future small for known callers.
        principal.kind = Box::pin(require_known(service, caller)).await?;
    }
    let slot = wait_for_turn(service, caller, &principal, work, rate).await?;
    if slot.queue_time().is_some() {
        // Users may have changed meanwhile, and the state machine rejects an outdated identity.
        principal = identity::principal(service, caller).await?;
    }
    Ok((principal, slot))
}

/// The part of [`admit`] that waits in the scheduler.
pub(crate) async fn wait_for_turn<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: &Principal,
    work: Work,
    rate: Rate,
) -> Result<Slot, Status> {
    let scheduler = service.backend.scheduler();
    let client = client(service, caller, principal)?;
    let admitted = async {
        match rate {
            Rate::Uncounted => scheduler.admit(client, work).await,
            Rate::Counted => scheduler.resume(client, work).await,
        }
    };
    Ok(caller.account.time(Stage::Queue, pin!(admitted)).await.map_err(RequestError::from)?)
}

/// Lets a write wait for its rate limits now, before it holds anything. Pass the result to [`admit`].
pub(crate) async fn wait_for_rate<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    bytes: usize,
) -> Result<Rate, Status> {
    let client = client(service, caller, &identity::principal(service, caller).await?)?;
    let work = Work::Write { bytes, cost: WriteCost::NONE };
    let wait = pin!(service.backend.scheduler().wait_for_rate(&client, work));
    caller.account.time(Stage::Queue, wait).await.map_err(RequestError::from)?;
    Ok(Rate::Counted)
}

/// Checks that the caller is authenticated, and waits until it may ask the other members.
pub(crate) async fn admit_peer_query<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<Slot, Status> {
    let user = identity::require_authenticated(service, caller).await?.name();
    let client = Client::new(caller.client_id(user));
    let turn = pin!(service.backend.scheduler().resume(client, Work::PeerQuery));
    Ok(caller.account.time(Stage::Queue, turn).await.map_err(RequestError::from)?)
}

/// Applies the limits of the caller's tenant to a watcher that the caller has the permission for.
pub(crate) fn admit_watcher(
    principal: &Principal,
    request: &mut WatchRequest,
) -> Result<(), RequestError> {
    let Some(tenant) = principal.kind.tenant() else { return Ok(()) };
    let permit = tenant.watch(request.key.len() + request.range_end.len());
    request.guard = Some(Arc::new(permit.ok_or(RequestError::TooManyRequests)?));
    request.first_revision = tenant.first_revision;
    Ok(())
}

fn client<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: &Principal,
) -> Result<Client, RequestError> {
    let scheduler = service.backend.scheduler();
    let client = match principal.user() {
        Some((name, auth_revision)) => scheduler
            .user(name.clone(), auth_revision, |name| users::roles(&*service.backend, name))?,
        None => scheduler.unauthenticated(caller.client_id(None)),
    };
    Ok(client
        .of(principal.kind.tenant().cloned())
        .on(caller.backlog.map(|backlog| backlog.scheduled.clone())))
}

/// What the state machine expects of a write. One that is older than such estimates expects nothing.
fn estimate<C: IdentityBackend>(
    service: &Service<C>,
    request: &[u8],
) -> Result<WriteEstimate, RequestError> {
    let query = wire::internal_request(InternalRequest::EstimateWrite, request);
    let response = service.backend.query_optional(&Principal::host().attach(query));
    Ok(users::decoded(response, Code::Unimplemented)?.unwrap_or_default())
}

/// What applying an admitted write takes besides its bytes.
pub(crate) async fn cost<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: &[u8],
    admission: Admission,
) -> Result<WriteCost, Status> {
    if !admission.heavy {
        return Ok(WriteCost::NONE);
    }
    // An estimate takes time too, and a caller without a role will be denied.
    if service.backend.is_authentication_on()? {
        let principal = Box::pin(identity::principal(service, caller)).await?;
        if matches!(principal.kind, UserKind::Unknown) {
            return Ok(WriteCost::NONE);
        }
    }
    let bytes = match estimate(service, request) {
        Ok(estimate) => estimate.work_bytes,
        // It may have run out of fuel. Only applying a write decides whether it fails.
        Err(error) => {
            logging::debug!(%error, "cannot estimate the cost of a write");
            u64::MAX
        }
    };
    Ok(WriteCost::Rows(bytes.min(limits::WRITE_WORK_BYTES) as usize))
}

/// Proposes a client's request when it is its turn.
pub(crate) async fn write<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    cost: WriteCost,
    mut rate: Rate,
) -> Result<WriteResponse, Status> {
    let work = Work::Write { bytes: request.len(), cost };
    let request = &request;
    let attempt = move |principal| {
        // A repeated write is another entry in the log, so it counts again.
        let rate = std::mem::replace(&mut rate, Rate::Uncounted);
        async move {
            let (principal, slot) = admit(service, caller, principal, work, rate).await?;
            let proposal =
                pin!(service.backend.propose(principal.attach(request.clone()), Some(slot)));
            let result = caller.account.time(Stage::Raft, proposal).await;
            if let Err(error) = &result {
                note_refusal(service, &principal, error, Some(request));
            }
            Ok(result?)
        }
    };
    identity::until_current(service, caller, attempt).await
}

/// Records a write that was rejected at a limit of its caller's tenant. A module's call has no `request`.
pub(crate) fn note_refusal<C: IdentityBackend>(
    service: &Service<C>,
    principal: &Principal,
    error: &RequestError,
    request: Option<&Bytes>,
) {
    let kind = &principal.kind;
    let (Some(tenant), RequestError::Rejected(rejection)) = (kind.tenant(), error) else { return };
    if rejection.message.starts_with(TENANT_ROWS_FULL) {
        return tenant.note_refusal("module-bytes");
    }
    let has_alarm = || service.backend.alarms().iter().any(|it| it.kind == AlarmKind::NoSpace);
    if rejection.message != NO_SPACE || has_alarm() || service.backend.write_room().is_full() {
        return;
    }
    let estimate = request.and_then(|request| estimate(service, request).ok()).unwrap_or_default();
    let named = ["bytes", "history", "keys", "leases"]
        .into_iter()
        .find(|it| *it == estimate.exceeded_limit);
    tenant.note_refusal(named.unwrap_or("storage"));
}

/// Keeps the writes of an unknown caller out of the log, where they would be rejected but have no rate limit.
async fn require_known<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<UserKind, Status> {
    // The user may just have been added through another member.
    service.backend.read_index().await?;
    let kind = identity::require_authenticated(service, caller).await?.kind;
    if matches!(kind, UserKind::Unknown) && service.backend.is_authentication_on()? {
        return Err(Status::permission_denied());
    }
    Ok(kind)
}

/// Runs a client's query when it is its turn, and its connection has room for the response. A query
/// `is_heavy` if it may read many rows. It then keeps that room until the response is dropped.
pub(crate) async fn read<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    is_heavy: bool,
) -> Result<ReadResponse, Status> {
    let request = &request;
    if is_heavy {
        let attempt = |principal| read_range(service, caller, principal, request);
        // Boxed, to keep the future small for gets.
        return Box::pin(identity::until_current(service, caller, attempt)).await;
    }
    if let Some(backlog) = caller.backlog {
        caller.account.time(Stage::Queue, pin!(backlog.wait_for_room())).await;
    }
    let attempt = |principal| async move {
        let (principal, _slot) =
            admit(service, caller, principal, Work::PointRead, Rate::Uncounted).await?;
        Ok(service.backend.query(principal.attach(request.clone())).await?)
    };
    identity::until_current(service, caller, attempt).await
}

/// Tries a read as a small one, and repeats it if it must wait as a larger one.
async fn read_range<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: Principal,
    request: &Bytes,
) -> Result<ReadResponse, Status> {
    let account = caller.account;
    let (mut principal, mut slot) =
        admit(service, caller, principal, Work::RangeRead, Rate::Uncounted).await?;
    let client = slot.client().clone();
    loop {
        let read = pin!(service.backend.query_range(principal.attach(request.clone()), slot));
        let work = match account.time(Stage::Read, read).await? {
            RangeOutcome::Served(response, unsent) => {
                account.notes().is_small_read |= unsent.is_small();
                let body = hold_until_sent(response.body, unsent);
                return Ok(ReadResponse { body, ..response });
            }
            RangeOutcome::Deferred(work) => work,
        };
        let resume = pin!(service.backend.scheduler().resume(client.clone(), work));
        slot = account.time(Stage::Queue, resume).await.map_err(RequestError::from)?;
        principal = identity::principal(service, caller).await?;
    }
}

/// Room on a connection for one large response that is not a range read's.
pub(crate) struct Room(Reservation);

impl Room {
    /// Keeps the room until `frame` is sent.
    pub(crate) fn fill(self, frame: Frame) -> Frame {
        Frame { body: hold_until_sent(frame.body, self.0), ..frame }.scheduled()
    }
}

pub(crate) async fn reserve_room(caller: Caller<'_>) -> Room {
    match caller.backlog {
        Some(backlog) => Room(backlog.scheduled.reserve(Work::LargeRead).await),
        None => Room(Reservation::default()),
    }
}
