//! The Plans service: transactions of many single keys, and their dry runs.
//!
//! In the log, a plan is an ordinary transaction, so permissions, modules and tenants' limits apply to it. This
//! module only takes the place of `--max-txn-ops`, by allowing nothing but operations on one key.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::logging::printable;
use instar_node::load::Stage;
use instar_node::scheduler::{Work, WriteCost};
use instar_runtime::{Claim, Shortage};
use prost::Message;
use proto::PlanSize;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::CompareTarget;
use proto::etcdserverpb::request_op::Request;
use proto::instar::v1::{CheckPlanRequest, CheckPlanResponse, PlanLimits};

use super::checks::check_metadata;
use super::quota;
use crate::admission::{self, Rate};
use crate::backend::{KvBackend, ProcedureBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest, Frame};
use crate::identity::{self, Caller};
use crate::limits;

fn limits_of<C: KvBackend>(service: &Service<C>) -> PlanLimits {
    let memory_bytes = service.backend.scheduler().response_memory().largest_bytes();
    let large_bytes = (memory_bytes / limits::PLAN_COPIES).min(limits::LARGE_PLAN_BYTES) as u64;
    let request_bytes = large_bytes.min(service.settings.max_request_bytes.into());
    PlanLimits { request_bytes, large_keys: limits::LARGE_PLAN_KEYS, large_bytes }
}

pub(crate) fn max_message_bytes<C: KvBackend>(service: &Service<C>) -> usize {
    let PlanLimits { large_keys, large_bytes, .. } = limits_of(service);
    let bytes = 2 * large_bytes + large_keys * limits::PLAN_KEY_FRAMING_BYTES;
    service.max_message_bytes().max(bytes.min(limits::REQUEST_BYTES.into()) as usize)
}

pub(crate) async fn limits<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    identity::require_authenticated(service, caller).await?;
    Ok(Frame::message(&limits_of(service)))
}

pub(crate) async fn check<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let _memory = begin(service, caller, message).await?;
    let CheckPlanRequest { transactions } = &decode(message)?;
    validate(service, transactions).await?;
    let attempt = |principal| async move {
        let (principal, slot) =
            admission::admit(service, caller, principal, Work::ModuleQuery, Rate::Uncounted)
                .await?;
        let encoded = transactions
            .iter()
            .map(|txn| wire::etcd_request(EtcdRequest::Txn, &txn.encode_to_vec()));
        let requests = encoded.map(|request| principal.attach(request)).collect();
        let tried = pin!(service.backend.try_writes(requests, slot));
        Ok(caller.account.time(Stage::Read, tried).await?)
    };
    let unchecked_modules = identity::until_current(service, caller, attempt).await?;
    Ok(Frame::message(&CheckPlanResponse { unchecked_modules }))
}

pub(crate) async fn apply<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let _memory = begin(service, caller, message).await?;
    let txn = decode::<pb::TxnRequest>(message)?;
    validate(service, std::slice::from_ref(&txn)).await?;
    let cost = WriteCost::Rows(
        (txn.success.len() * limits::LISTED_KEY_WORK_BYTES).min(limits::WRITE_WORK_BYTES as usize),
    );
    // The log gets what was validated, without the fields that this member does not know.
    let validated = Bytes::from(txn.encode_to_vec());
    drop(txn);
    let (_room, rate) = quota::check(service, caller, EtcdRequest::Txn, &validated).await?;
    let request = wire::etcd_request(EtcdRequest::Txn, &validated);
    drop(validated);
    let written = admission::write(service, caller, request, cost, rate).await?;
    Ok(super::request::respond(service, caller, written.revision, written.body))
}

/// Checks the caller, and waits for the memory that the plan takes and for the latest mounts.
async fn begin<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Arc<Claim>, Status> {
    check_metadata(service, caller, false)?;
    caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
    identity::require_authenticated(service, caller).await?;
    let scheduler = service.backend.scheduler();
    let memory = scheduler.response_memory();
    let (claim, wanted_bytes) =
        (memory.claim(), memory.largest_bytes().min(message.len() * limits::PLAN_COPIES));
    let reserved = scheduler.wait_for_memory(&claim, Shortage::Taken { wanted_bytes }).await;
    reserved.map_err(|_| RequestError::TooManyRequests)?;
    Ok(claim)
}

fn invalid(message: &str) -> Status {
    Status::new(Code::InvalidArgument, message)
}

async fn validate<C: ProcedureBackend>(
    service: &Service<C>,
    transactions: &[pb::TxnRequest],
) -> Result<(), Status> {
    const SHAPE: &str =
        "instar: a plan only compares mod revisions, and puts or deletes each of its keys once";
    const TOO_LARGE: &str = "etcdserver: request is too large";
    let (mut size, mut keys) = (PlanSize::default(), HashSet::new());
    for pb::TxnRequest { compare, success, failure } in transactions {
        let is_guard = |it: &pb::Compare| {
            it.target == CompareTarget::Mod as i32 && !it.key.is_empty() && it.range_end.is_empty()
        };
        if success.is_empty()
            || !failure.is_empty()
            || compare.len() > success.len()
            || !compare.iter().all(is_guard)
        {
            return Err(invalid(SHAPE));
        }
        for operation in success {
            let (key, value) = match &operation.request {
                Some(Request::RequestPut(put))
                    if !(put.prev_kv || put.ignore_value || put.ignore_lease) =>
                {
                    let bytes = wire::raft_request_bytes(
                        EtcdRequest::Put,
                        put.encoded_len(),
                        service.settings.member_id,
                    );
                    if bytes > service.settings.max_request_bytes as usize {
                        return Err(invalid(TOO_LARGE));
                    }
                    if service.backend.mount_of(&put.key).is_some() {
                        let key = printable(&put.key);
                        return Err(invalid(&format!(
                            "instar: {key:.200} is under a mount, so a put would call a module"
                        )));
                    }
                    (&put.key, &put.value[..])
                }
                Some(Request::RequestDeleteRange(delete))
                    if !delete.prev_kv && delete.range_end.is_empty() =>
                {
                    (&delete.key, &[][..])
                }
                _ => return Err(invalid(SHAPE)),
            };
            if key.is_empty() || !keys.insert(key) {
                return Err(invalid(SHAPE));
            }
            size = size + PlanSize::of_key(key, value);
        }
    }
    if !limits_of(service).fits_large(size) {
        return Err(invalid(TOO_LARGE));
    }
    quota::check_plan(service, transactions).await
}
