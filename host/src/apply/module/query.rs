//! Serves one page of a module's read-only procedure from a view, outside the log.
//!
//! A query changes nothing, not even the module's failure count, so it need not be deterministic.

use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_config::limits::MODULE_CURSOR_BYTES;
use instar_storage::View;
use proto::instar::kv;
use proto::instar::v1::{QueryModuleRequest, QueryModuleResponse};

use super::active::ActiveModule;
use super::commands::{failed, module_slot, not_enabled};
use super::permissions;
use super::reader::{MachineReader, Origin, ReadMode, SharedQuerier};
use crate::apply::auth_state;
use crate::apply::command::{INVALID_ARGUMENT, reject};
use crate::raft::clock::wall_time_ms;
use crate::runtime::{
    CallError, ComponentRegistry, Hook, LocalFailure, Moment, QueryError, Rejection,
};

pub struct ModuleQuery {
    pub request: QueryModuleRequest,
    pub identity: Option<kv::Identity>,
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
    ModuleQuery { request, identity, time_ms }: ModuleQuery,
) -> Result<QueryModuleResponse, QueryError> {
    let QueryModuleRequest { name, procedure, argument, .. } = &request;
    let applied = view.applied_state();
    let (revision, cursor) = position(&request, applied.revision.max(1))?;
    let machine = registry.compiled(&applied.machine).unwrap_or_else(|| registry.active());
    let mut reader = MachineReader {
        tables: view.clone(),
        querier: SharedQuerier::new(&machine),
        mode: ReadMode::Before(None),
        revision,
        origin: Origin::Client(identity.clone()),
        wall_time_ms: wall_time_ms(),
    };
    let is_authenticated = auth_state::is_enabled(view)?;
    let roles =
        is_authenticated.then(|| permissions::roles(&reader, identity.as_ref())).transpose()?;
    let module = load(view, registry, name)?;
    if let Some(roles) = roles {
        permissions::check(&roles, &module.settings, procedure)?;
    }
    let restricted = identity.filter(|_| is_authenticated && !module.settings.unrestricted_queries);
    reader.mode = ReadMode::Query {
        is_historical: request.revision > 0,
        restriction: restricted.map(|identity| (identity, module.prefixes.clone())),
    };

    let access = module.access(Box::new(reader), view.clone(), rand::random(), Environment::NEWEST);
    let moment = Moment { index: applied.applied_index(), time_ms, revision };
    let (hook, budget) = (Hook::Query { procedure, argument, cursor }, module.settings.query_fuel);
    let reply = match module.code.run(hook, access, moment, &mut { budget }) {
        Ok(finished) => finished.reply?,
        Err(CallError::Fault(fault)) => {
            return Err(
                failed(name, &fault.with_budget_advice(name, "--query-fuel", budget)).into()
            );
        }
        Err(local) => return Err(local.into()),
    };
    let next_page_token = match reply.next.is_empty() {
        true => Bytes::new(),
        false => [&revision.to_be_bytes(), &*reply.next].concat().into(),
    };
    Ok(QueryModuleResponse { result: reply.body, revision: revision as i64, next_page_token })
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
        const OUT_OF_RANGE: u32 = 11;
        let message = "etcdserver: mvcc: required revision is a future revision".to_owned();
        return Err(Rejection { code: OUT_OF_RANGE, message });
    }
    Ok((revision, cursor))
}

fn load(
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
