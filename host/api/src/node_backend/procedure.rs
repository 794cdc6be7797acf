//! Calls and queries of a module's procedures.

use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{Evaluation, Handle, LiveQuery, MachineDigest, ModuleQuery, Via, Wait};
use instar_config::logging::shell_word;
use instar_node::scheduler::Slot;
use instar_runtime::{OUT_OF_FUEL, QueryError, Rejection};
use proto::instar::log::host_command::Kind;
use proto::instar::{kv, log as log_pb, v1 as pb};

use super::proposed::Proposed;
use super::query_pool::QueryPool;
use crate::admin::module::{is_uploaded, slot};
use crate::admin::shared::Shared;
use crate::admin::support::{FAILED_PRECONDITION, INTERNAL, NOT_FOUND};
use crate::backend::RequestError;

/// Calls a procedure through the log.
pub async fn call(
    shared: &Shared,
    handle: &Arc<Handle>,
    slot: Slot,
    call: pb::CallModuleRequest,
    identity: Option<kv::Identity>,
) -> Result<pb::CallModuleResponse, RequestError> {
    let pb::CallModuleRequest { name, procedure, argument } = call;
    let call = log_pb::CallModule { name: name.clone(), procedure, argument, identity };
    let proposed = Proposed { handle, slot: Some(slot) };
    let outcome = handle.propose_for_host(Kind::CallModule(call)).await?;
    proposed.applied(&shared.scheduler, &outcome);
    let result = outcome.response.map_err(|rejection| with_advice(shared, &name, rejection))?;
    Ok(pb::CallModuleResponse { result, revision: outcome.revision as i64 })
}

/// Computes one page of a query on this member's state.
pub async fn query(
    shared: &Shared,
    pool: &QueryPool,
    slot: Slot,
    request: pb::QueryModuleRequest,
    identity: Option<kv::Identity>,
    via: Via,
) -> Result<pb::QueryModuleResponse, RequestError> {
    let name = request.name.clone();
    let query = ModuleQuery { request, identity, via, time_ms: shared.node.raft.time_ms() };
    let views = shared.views.clone();
    let machines = shared.machines.clone();
    let reply = pool
        .run_charged(slot, move |_| instar_apply::query_module(&views.latest(), &machines, query));
    reply.await?.map_err(|error| query_error(shared, &name, error))
}

/// Runs a live query once on this member's state.
pub async fn evaluate(
    shared: &Shared,
    pool: &QueryPool,
    slot: Slot,
    query: Arc<LiveQuery>,
) -> Result<Evaluation, RequestError> {
    let (views, machines, live) = (shared.views.clone(), shared.machines.clone(), query.clone());
    let time_ms = shared.node.raft.time_ms();
    let evaluation = pool.run_charged(slot, move |_| {
        instar_apply::evaluate_live_query(&views.latest(), &machines, &live, time_ms)
    });
    evaluation.await?.map_err(|error| query_error(shared, &query.mount.module, error))
}

fn query_error(shared: &Shared, module: &str, error: QueryError) -> RequestError {
    match error {
        QueryError::Rejected(rejection) => with_advice(shared, module, rejection),
        failed => shared.query_error(failed),
    }
}

/// Runs a call on this member's state without applying it.
pub async fn would_wait(
    shared: &Shared,
    pool: &QueryPool,
    slot: Slot,
    call: pb::CallModuleRequest,
    identity: Option<kv::Identity>,
) -> Result<Option<Wait>, RequestError> {
    let views = shared.views.clone();
    let machines = shared.machines.clone();
    let time_ms = shared.node.raft.time_ms();
    let wait = pool.run_charged(slot, move |_| {
        instar_apply::would_wait(&views.latest(), &machines, &call, identity, time_ms)
    });
    wait.await?.map_err(|error| shared.query_error(error))
}

/// Runs the modules' reactions on this member's state without applying them.
pub async fn preview(
    shared: &Shared,
    pool: &QueryPool,
    slot: Slot,
    request: pb::PreviewReactionsRequest,
    identity: Option<kv::Identity>,
) -> Result<pb::PreviewReactionsResponse, RequestError> {
    let views = shared.views.clone();
    let machines = shared.machines.clone();
    let time_ms = shared.node.raft.time_ms();
    let found = pool.run_charged(slot, move |_| {
        instar_apply::preview_reactions(&views.latest(), &machines, request, identity, time_ms)
    });
    found.await?.map_err(|error| shared.query_error(error))
}

/// Executes requests on this member's state without applying them.
pub async fn try_writes(
    shared: &Shared,
    pool: &QueryPool,
    slot: Slot,
    requests: Vec<Bytes>,
) -> Result<Vec<String>, RequestError> {
    let (views, machines) = (shared.views.clone(), shared.machines.clone());
    let time_ms = shared.node.raft.time_ms();
    let tried = pool.run_charged(slot, move |_| {
        instar_apply::try_writes(&views.latest(), &machines, requests, time_ms)
    });
    tried.await?.map_err(|error| shared.query_error(error))
}

/// Appends advice to the rejection for a module that is inactive or ran out of fuel. The advice is
/// not part of the applied result, because that is hashed into the state digest and must be
/// identical across releases.
fn with_advice(shared: &Shared, name: &str, mut rejection: Rejection) -> RequestError {
    // Without advice the rejection is still correct, so a failed lookup must not replace it.
    if let Ok(Some(advice)) = advice(shared, name, &rejection) {
        rejection.message.push_str("; ");
        rejection.message.push_str(&advice);
    }
    RequestError::Rejected(rejection)
}

fn advice(
    shared: &Shared,
    name: &str,
    rejection: &Rejection,
) -> Result<Option<String>, RequestError> {
    if ![NOT_FOUND, INTERNAL, FAILED_PRECONDITION].contains(&rejection.code) {
        return Ok(None);
    }
    let activate = format!("run `instarctl module activate {}`", shell_word(name));
    Ok(match (rejection.code, slot(shared, name)?) {
        (NOT_FOUND, None) if is_uploaded(shared, name)? => {
            Some(format!("it is uploaded but not active: {activate}"))
        }
        (FAILED_PRECONDITION, Some(slot)) if slot.removing => Some("it is being removed".into()),
        (FAILED_PRECONDITION, Some(slot)) if !slot.enabled => {
            Some(format!("{activate} to enable it again"))
        }
        (INTERNAL, Some(slot))
            if rejection.message.ends_with(OUT_OF_FUEL) && has_fixed_fuel(shared, &slot) =>
        {
            let advice = "parsing and writing JSON uses fuel too: process less per call, or \
                          return the result in parts";
            Some(advice.to_owned())
        }
        _ => None,
    })
}

/// Whether the module implements version 1 of the interface, whose fuel the operator cannot raise.
fn has_fixed_fuel(shared: &Shared, slot: &log_pb::ModuleSlot) -> bool {
    let digest = MachineDigest::try_from(&slot.digest[..]).ok();
    let module = digest.and_then(|digest| shared.machines.compiled_module(&digest));
    module.is_some_and(|module| module.description().interface == 1)
}
