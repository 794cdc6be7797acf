//! Passes requests through the scheduler: names their client, and waits for their turn.

use std::pin::pin;

use bytes::Bytes;
use instar_apply::internal_request;
use instar_node::load::Stage;
use instar_node::scheduler::{Reservation, Slot, Work, hold_until_sent};
use prost::Message;
use proto::etcdserverpb::{AuthUserGetRequest, AuthUserGetResponse, InternalRaftRequest};
use proto::instar::kv::request::Kind;

use super::backend::{
    IdentityBackend, KvBackend, RangeOutcome, ReadResponse, RequestError, WriteResponse,
};
use super::context::Service;
use super::grpc::status::{Code, Status};
use super::grpc::wire::Frame;
use super::identity::{self, Caller, Principal};

/// Authenticates a request, and waits until it may run.
pub(crate) async fn admit<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    work: Work,
) -> Result<(Principal, Slot), Status> {
    let mut principal = identity::principal(service, caller).await?;
    let slot = admit_as(service, caller, &principal, work).await?;
    if slot.queue_time().is_some() {
        // Users may have changed meanwhile, and the state machine rejects an outdated identity.
        principal = identity::principal(service, caller).await?;
    }
    Ok((principal, slot))
}

/// Like [`admit`], for a request that is already authenticated.
pub(crate) async fn admit_as<C: IdentityBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    principal: &Principal,
    work: Work,
) -> Result<Slot, RequestError> {
    let scheduler = service.backend.scheduler();
    let client = match principal.user() {
        Some((name, auth_revision)) => {
            scheduler.user(name.clone(), auth_revision, |name| roles(service, name))?
        }
        None => scheduler.unauthenticated(caller.client_id(None)),
    };
    let client = client
        .of(caller.account.notes().tenant.clone())
        .on(caller.backlog.map(|backlog| backlog.scheduled.clone()));
    Ok(caller.account.time(Stage::Queue, pin!(scheduler.admit(client, work))).await?)
}

/// A user's roles in this member's state.
fn roles<C: IdentityBackend>(
    service: &Service<C>,
    name: &str,
) -> Result<Vec<String>, RequestError> {
    let auth_user_get = Some(AuthUserGetRequest { name: name.to_owned() });
    let request = InternalRaftRequest { auth_user_get, ..Default::default() };
    match service.backend.query_local(&internal_request(Kind::Etcd(request))) {
        Ok(body) => AuthUserGetResponse::decode(body).map(|user| user.roles).map_err(|error| {
            let message = format!("the state machine returned a malformed user record: {error}");
            RequestError::Internal(message)
        }),
        // A certificate may name a user that does not exist.
        Err(RequestError::Rejected(it)) if it.code == Code::FailedPrecondition as u32 => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// Proposes a client's request when it is its turn.
pub(crate) async fn write<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
) -> Result<WriteResponse, Status> {
    let attempt = || async {
        let (principal, slot) =
            admit(service, caller, Work::Write { bytes: request.len() }).await?;
        let proposal = pin!(service.backend.propose(principal.attach(request.clone()), Some(slot)));
        Ok(caller.account.time(Stage::Raft, proposal).await?)
    };
    identity::until_current(service, caller, attempt).await
}

/// Runs a client's query when it is its turn, and its connection has room for the response. A query
/// `is_heavy` if it may read many rows. It then keeps that room until the response is dropped.
pub(crate) async fn read<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    is_heavy: bool,
) -> Result<ReadResponse, Status> {
    identity::until_current(service, caller, || {
        read_once(service, caller, request.clone(), is_heavy)
    })
    .await
}

async fn read_once<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    is_heavy: bool,
) -> Result<ReadResponse, Status> {
    if is_heavy {
        // Boxed, to keep the future small for gets.
        return Box::pin(read_range(service, caller, request)).await;
    }
    if let Some(backlog) = caller.backlog {
        caller.account.time(Stage::Queue, pin!(backlog.wait_for_room())).await;
    }
    let (principal, _slot) = admit(service, caller, Work::PointRead).await?;
    Ok(service.backend.query(principal.attach(request)).await?)
}

/// Tries a read as a small one, and repeats it if it must wait as a larger one.
async fn read_range<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
) -> Result<ReadResponse, Status> {
    let account = caller.account;
    let (mut principal, mut slot) = admit(service, caller, Work::RangeRead).await?;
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
