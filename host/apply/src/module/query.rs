//! Runs a module on a view, outside the log: one page of a query, or the dry run of a call.
//!
//! Neither changes anything, not even the module's failure count, so they need not be deterministic.

use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_raft::clock::wall_time_ms;
use instar_runtime::{
    Access, CallError, ComponentRegistry, Configured, Hook, LocalFailure, Moment, QueryError,
    Rejection,
};
use instar_storage::View;
use instar_storage::host_table::HOST_TABLE;
use proto::instar::kv;
use proto::instar::v1::{CallModuleRequest, QueryModuleRequest, QueryModuleResponse};
use serde::de::DeserializeOwned;

use super::active::{ActiveModule, environment_of, index_of};
use super::commands::{failed, module_slot, not_enabled, row_prefix};
use super::mounts::Via;
use super::reader::{MachineReader, Origin, ReadMode, SharedQuerier};
use super::request_ids::Request;
use super::target::Target;
use super::wait::Wait;
use super::{conventions, permissions};
use crate::auth_state;
use crate::command::{Failed, INVALID_ARGUMENT, reject};
use crate::limits::MODULE_CURSOR_BYTES;

const OUT_OF_RANGE: u32 = 11;

pub struct ModuleQuery {
    pub request: QueryModuleRequest,
    pub identity: Option<kv::Identity>,
    /// How the query has arrived. If it came through a mount, the API has already checked the caller's
    /// permission for the key.
    pub via: Via,
    /// The replicated time.
    pub time_ms: u64,
}

/// Runs a query, and blocks until its page is complete.
///
/// # Errors
/// [`QueryError::Rejected`] if the caller lacks permission, or the module rejects or fails.
pub fn query_module(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    query: ModuleQuery,
) -> Result<QueryModuleResponse, QueryError> {
    Ok(run(view, registry, query, |access| access)?.response)
}

pub(super) struct Page {
    pub response: QueryModuleResponse,
    pub may_depend_on_time: bool,
}

/// Like [`query_module`]. `wrap` may put a layer between the module and the state.
pub(super) fn run(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    ModuleQuery { request, identity, via, time_ms }: ModuleQuery,
    wrap: impl FnOnce(Access) -> Access,
) -> Result<Page, QueryError> {
    let QueryModuleRequest { name, procedure, argument, .. } = &request;
    let applied = view.applied_state();
    let (revision, cursor) = position(&request, applied.revision.max(1))?;
    let mut reader = reader(view, registry, revision, identity.clone());
    let is_authenticated = auth_state::is_enabled(view)?;
    let roles =
        if is_authenticated { Some(permissions::roles(&reader, identity.as_ref())?) } else { None };
    let module = load(view, registry, name)?;
    if via == Via::Service
        && let Some(roles) = roles
    {
        let rules = &environment_of(&**view)?.rules().modules;
        permissions::check(&roles, &module.settings, procedure, rules)?;
    }
    if is_authenticated
        && revision < applied.revision
        && let Some(identity) = &identity
    {
        check_history(&reader, identity, revision)?;
    }
    let is_restricted = is_authenticated && !module.settings.unrestricted_queries;
    let restricted = if is_restricted { identity } else { None };
    reader.mode = ReadMode::Query {
        is_historical: request.revision > 0,
        restriction: restricted.map(|identity| (identity, module.prefixes.clone())),
    };

    let access = module.access(Box::new(reader), view.clone(), rand::random(), Environment::NEWEST);
    let moment = Moment { index: index_of(view)?, time_ms, revision };
    let hook = Hook::Query { procedure, argument, cursor };
    let budget = module.settings.query_fuel;
    let mut fuel = budget;
    let (reply, has_read_clock) = match module.code.run(hook, wrap(access), moment, &mut fuel) {
        Ok(finished) => (finished.reply?, finished.wall_time_ms.is_some()),
        Err(CallError::Fault(fault)) => {
            let fault = fault.with_budget_advice(name, "--query-fuel", budget);
            module.code.log_failure(moment.index, &fault);
            return Err(failed(name, &fault).into());
        }
        Err(local) => return Err(local.into()),
    };
    let next_page_token = if reply.next.is_empty() {
        Bytes::new()
    } else {
        [&revision.to_be_bytes(), &*reply.next].concat().into()
    };
    let response =
        QueryModuleResponse { result: reply.body, revision: revision as i64, next_page_token };
    let may_depend_on_time = has_read_clock || !module.code.description().queries_ignore_time;
    Ok(Page { response, may_depend_on_time })
}

/// Rejects a read at a revision from before the caller's tenant was created. An unrestricted query reads with the
/// host's permissions, and would otherwise reveal the keys of an earlier tenant with the same prefix.
fn check_history(
    reader: &MachineReader<View>,
    caller: &kv::Identity,
    revision: u64,
) -> Result<(), QueryError> {
    let query = kv::AuthUserQuery { name: caller.user.clone(), with_tenant: true };
    let user: kv::AuthUser = reader.ask(kv::request::Kind::AuthUser(query))?;
    if user.tenant.is_some_and(|tenant| revision.cast_signed() < tenant.first_revision) {
        let message = "etcdserver: mvcc: required revision has been compacted".to_owned();
        return Err(Rejection { code: OUT_OF_RANGE, message }.into());
    }
    Ok(())
}

/// Runs a call without applying it, and returns what it would wait for. Returns `None` if it would
/// end in any other way. It checks no permission.
///
/// # Errors
/// A failure of this member.
pub fn would_wait(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    CallModuleRequest { name, procedure, argument }: &CallModuleRequest,
    identity: Option<kv::Identity>,
    time_ms: u64,
) -> Result<Option<Wait>, QueryError> {
    let (module, target) = match (load(view, registry, name), Target::parse(procedure.as_bytes())) {
        // Skip version 1 modules: they have few instances, and the apply thread needs one.
        (Ok(module), Ok(target)) if !module.is_version_1() => (module, target),
        (Err(failure @ QueryError::Failed(_)), _) => return Err(failure),
        _ => return Ok(None),
    };
    let applied = view.applied_state();
    let time_ms = time_ms.max(applied.time_ms);
    let rules = &environment_of(&**view)?.rules().modules;
    let request = Request::of(name, target, argument, identity.as_ref(), rules);
    match request.map(|request| request.first_result(&**view, time_ms)) {
        None | Some(Ok(None)) => {}
        Some(Ok(Some(_)) | Err(Failed::Rejected(_))) => return Ok(None),
        Some(Err(Failed::Storage(error))) => return Err(error.into()),
    }
    let (index, revision) = (index_of(view)?, applied.revision.max(1));
    let reader = Box::new(reader(view, registry, revision, identity));
    let access = module.access(reader, view.clone(), rand::random(), Environment::NEWEST);
    let hook = Hook::Call { procedure: target.procedure, argument };
    let moment = Moment { index, time_ms, revision };
    match module.code.run_unrecorded(hook, access, moment, module.settings.fuel) {
        Ok(finished) => Ok(finished.reply.err().and_then(|it| Wait::parse(it.code, &it.message))),
        Err(CallError::Fault(_)) => Ok(None),
        Err(local) => Err(local.into()),
    }
}

/// Runs one of the host's queries, with access to the module's rows and to the keys under `grants`.
pub(super) fn ask<T: DeserializeOwned + Default>(
    view: &Arc<View>,
    registry: &ComponentRegistry,
    code: &Configured,
    grants: &[Bytes],
    procedure: &str,
    time_ms: u64,
    fuel: u64,
) -> Result<Result<T, conventions::Unanswered>, QueryError> {
    let applied = view.applied_state();
    let (index, revision) = (index_of(view)?, applied.revision.max(1));
    let mode = ReadMode::Query { is_historical: false, restriction: None };
    let access = Access {
        prefixes: grants.into(),
        reader: Box::new(MachineReader { mode, ..reader(view, registry, revision, None) }),
        tables: view.clone(),
        table: HOST_TABLE,
        row_prefix: row_prefix(&code.description().name).into(),
        seed: 0,
        environment: environment_of(&**view)?,
    };
    let moment = Moment { index, time_ms: time_ms.max(applied.time_ms), revision };
    Ok(conventions::ask(code, access, moment, procedure, fuel)?)
}

/// Reads keys at `revision`, with no restriction.
pub(super) fn reader(
    view: &Arc<View>,
    registry: &ComponentRegistry,
    revision: u64,
    identity: Option<kv::Identity>,
) -> MachineReader<View> {
    let machine = registry.compiled(&view.applied_state().machine);
    MachineReader {
        tables: view.clone(),
        querier: SharedQuerier::new(&machine.unwrap_or_else(|| registry.active())),
        mode: ReadMode::Before(None),
        revision,
        origin: Origin::Client(identity),
        wall_time_ms: wall_time_ms(),
    }
}

/// The revision to read at, and the module's cursor. A page token is the two concatenated.
fn position(request: &QueryModuleRequest, latest: u64) -> Result<(u64, &[u8]), Rejection> {
    let (revision, cursor) = match request.page_token.split_first_chunk() {
        Some((revision, cursor)) if (1..=MODULE_CURSOR_BYTES).contains(&cursor.len()) => {
            (u64::from_be_bytes(*revision).max(1), cursor)
        }
        None if request.page_token.is_empty() => {
            let chosen = u64::try_from(request.revision).ok().filter(|it| *it > 0);
            (chosen.unwrap_or(latest), &[][..])
        }
        _ => {
            return Err(reject(
                INVALID_ARGUMENT,
                "the page token is not one that a query returned",
            ));
        }
    };
    if revision > latest {
        let message = "etcdserver: mvcc: required revision is a future revision".to_owned();
        return Err(Rejection { code: OUT_OF_RANGE, message });
    }
    Ok((revision, cursor))
}

pub(super) fn load(
    view: &View,
    registry: &Arc<ComponentRegistry>,
    name: &str,
) -> Result<ActiveModule, QueryError> {
    match module_slot(view, name)? {
        Some(slot) if slot.enabled => {
            let loaded = ActiveModule::load(view, registry, slot);
            Ok(loaded.map_err(|failure| LocalFailure::Resources(failure.to_string()))??)
        }
        slot => Err(not_enabled(name, slot.as_ref()).into()),
    }
}
