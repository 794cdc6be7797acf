//! Evaluates a live query once: runs the query on a view, and records what it reads.
//!
//! Invariant: the mount, the user's permissions and the data all come from that one view. A watch
//! outlives its token, so the user is not authenticated again.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{ComponentRegistry, Fault, QueryError};
use instar_storage::View;
use proto::instar::kv;
use proto::instar::kv::auth_check::Right;
use proto::instar::kv::request::Kind;
use proto::instar::v1::QueryModuleRequest;

use super::commands::module_slot;
use super::mounts::{Mount, Via};
use super::query::{self, ModuleQuery, Page};
use super::read_set::{ReadSet, Recorder};
use super::request_ids::{Fingerprint, fingerprint};
use crate::auth_state;
use crate::command::{FAILED_PRECONDITION, reject};
use crate::events::event::WatchEvent;

#[derive(Debug)]
pub struct LiveQuery {
    pub mount: Mount,
    /// The watched key: the mount, the procedure and the argument.
    pub key: Bytes,
    pub procedure: String,
    pub argument: Bytes,
    /// The user who created the watch. `None` if authentication was off at that time.
    pub user: Option<Arc<str>>,
}

impl LiveQuery {
    /// The key without its argument. Permissions, logs and `top` use this key.
    pub fn name(&self) -> Bytes {
        [self.mount.prefix.as_bytes(), self.procedure.as_bytes()].concat().into()
    }
}

#[derive(Debug, Clone)]
pub struct LiveResult {
    /// The applied index and the replicated time, which order the results of one query.
    pub index: u64,
    pub time_ms: u64,
    /// A hash of the result's value, without the index and the time.
    pub fingerprint: Fingerprint,
    pub event: Arc<WatchEvent>,
}

pub struct Evaluation {
    pub result: LiveResult,
    pub reads: Arc<ReadSet>,
    /// Whether the result may change as time passes. False only if the module declares that its queries
    /// ignore the time, and this query has read no clock.
    pub may_depend_on_time: bool,
}

/// Blocks until the query has returned.
///
/// # Errors
/// [`QueryError::Rejected`] with the reason why the watch must end.
pub fn evaluate_live_query(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    live: &LiveQuery,
    time_ms: u64,
) -> Result<Evaluation, QueryError> {
    let identity = authorise(view, registry, live)?;
    let Mount { prefix, module } = &live.mount;
    let settings = module_slot(&**view, module)?.and_then(|slot| slot.settings);
    if settings.and_then(|it| it.mount).as_ref() != Some(prefix) {
        let message = format!("the module {module:?} is no longer mounted at {prefix:?}");
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let request = QueryModuleRequest {
        name: module.clone(),
        procedure: live.procedure.clone(),
        argument: live.argument.clone(),
        ..QueryModuleRequest::default()
    };
    let recorder = Recorder::default();
    let query = ModuleQuery { request, identity, via: Via::Mount, time_ms };
    let Page { response, may_depend_on_time } =
        query::run(view, registry, query, |access| recorder.wrap(access))?;
    if !response.next_page_token.is_empty() {
        let message = "the query's result has more than one page, and a watch delivers only whole \
                       results: narrow the query, or read its pages with get";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let fingerprint = fingerprint(&[&response.result]);
    let event = WatchEvent::of_result(live.key.clone(), response.result, response.revision)
        .ok_or_else(|| Fault::new("its result is too large for an event"))?;
    let index = view.applied_state().applied_index();
    let result = LiveResult { index, time_ms, fingerprint, event: Arc::new(event) };
    Ok(Evaluation { result, reads: Arc::new(recorder.finish()), may_depend_on_time })
}

/// Checks the user's permission to get the key, and returns the identity to run the query with.
fn authorise(
    view: &Arc<View>,
    registry: &ComponentRegistry,
    live: &LiveQuery,
) -> Result<Option<kv::Identity>, QueryError> {
    // While authentication is on, running the query rejects a caller without a user.
    let (Some(user), true) = (&live.user, auth_state::is_enabled(view)?) else { return Ok(None) };
    let reader = query::reader(view, registry, view.applied_state().revision, None);
    let status: kv::AuthUser = reader.ask(Kind::AuthUser(kv::AuthUserQuery::default()))?;
    let identity = kv::Identity { user: user.to_string(), auth_revision: status.auth_revision };
    let key = kv::KeyRange { key: live.name(), range_end: Bytes::new() };
    reader.check_right(&identity, Right::Read(key))?;
    Ok(Some(identity))
}
