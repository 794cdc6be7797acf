//! The built-in state machine: etcd's MVCC store, as a plain library and as a Wasm component.
//!
//! The functions in this file are the exports of the WIT interface (`wit/3/machine.wit`), generic
//! over `tables::Tables`. `component` binds them to the host's tables; tests and native hosts
//! supply their own. `custom` builds other state machines on them.
//!
//! Each module in this list uses only those below it:
//! - `admission`: request validation and routing
//! - `maintenance`: alarms, hashes, metrics, consistency check, rebuild, backup validation
//! - `lease`, `tenant`: leases; the limits of tenants, and the owners of leases
//! - `auth`, `module_writes`: users, roles and permissions; writes that modules append
//! - `mvcc`: revisions, the key index, ranges, writes, transactions, compaction
//! - `wire`, `tables`, `rejection`: protobuf decoding, the storage traits, error responses
//!
//! ```text
//! command -> wire -> admission -> alarm, permission, tenant
//!         -> { write, txn, compaction, lease, auth } -> index + rows -> outcome
//! query   -> wire -> admission -> permission
//!         -> { range, range_stream, txn, hash, lease, auth } -> response
//! ```
//!
//! Invariants:
//! - The `key` table holds, byte for byte, what etcd's `key` bucket would hold after the same
//!   history.
//! - No state outlives a call. All state is in the tables, and derived tables are a function of the
//!   durable ones.
//! - A rejected command writes nothing: every check precedes the first write.
//! - No input causes a panic. A panic means that the tables are corrupt.
//! - Nothing depends on time, randomness, addresses or hash map order.

mod admission;
mod applied;
#[cfg(any(test, all(target_arch = "wasm32", any(feature = "component", feature = "allocator"))))]
mod arena;
mod auth;
mod lease;
mod maintenance;
mod module_writes;
mod mvcc;
mod rejection;
pub mod tables;
mod tenant;
mod types;
mod wire;

#[cfg(target_arch = "wasm32")]
extern crate self as guest_kv;
#[cfg(target_arch = "wasm32")]
pub mod component;
#[cfg(not(all(target_arch = "wasm32", feature = "component")))]
pub mod custom;
#[cfg(not(all(target_arch = "wasm32", feature = "component")))]
mod export;
#[cfg(any(not(target_arch = "wasm32"), feature = "model"))]
pub mod memory;
#[cfg(feature = "model")]
pub mod model;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;

pub use admission::{Admission, Route};
pub use maintenance::backup::{check_revision, check_row};
pub use maintenance::check::check;
pub use maintenance::metrics::{Figure, figures};
pub use maintenance::rebuild::rebuild;
pub use mvcc::key_value::KeyValue;
pub use rejection::Rejection;
pub use types::{Progress, Row};

use applied::Applied;
use auth::{permission, permitted};
use maintenance::{alarm, hash};
use module_writes::ModuleWrites;
use mvcc::state::State;
use mvcc::write::{Writer, check_put};
use mvcc::{bookmark, compaction, counters, deferred, range, range_stream, txn, watch, write_cost};
use tables::{Answer, DESCRIPTIONS, TableDescription, Tables};
use tenant::{access, limits, owners, recount};
use wire::auth::Caller;
use wire::request::{AlarmAction, DeleteRange, Put, Request};

/// The schema of the durable tables. Schema 2 adds per-directory key counts.
pub const SCHEMA_VERSION: u32 = if counters::ENABLED { 2 } else { 1 };
/// The version of this library, which `export_machine!` records in a component.
pub const LIBRARY_VERSION: &str = "1.0.8";
const VERSION: &str = if counters::ENABLED { "1.1.8" } else { LIBRARY_VERSION };

/// The state machine's name, version and tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Description {
    pub name: &'static str,
    pub version: &'static str,
    pub schema_version: u32,
    pub tables: &'static [TableDescription],
}

/// One committed command.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub index: u64,
    pub time_ms: u64,
    /// An encoded `instar.kv.Request`.
    pub command: &'a [u8],
}

/// The result of applying a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The body of etcd's response message, without the header.
    pub response: Result<Vec<u8>, Rejection>,
    /// The store's revision after the command.
    pub revision: u64,
    /// The rows of `key` that the command wrote, in order, and the rows of `lease` that it wrote or
    /// deleted. See also [`Tables::has_compact_outcomes`].
    pub events: Vec<Row>,
    /// Whether a compaction still has rows to remove.
    pub task_pending: bool,
}

/// The metadata of a query response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answered {
    /// The revision for the response header.
    pub revision: u64,
    /// The request for the next message of a stream, or `None` after the last message. For a page of a list,
    /// the bookmark that the host has asked for.
    pub next: Option<Vec<u8>>,
}

/// The per-request limits that the operator has configured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum number of operations in one list of a transaction.
    pub operations: u32,
}

/// Describes this state machine to the host.
pub fn describe() -> Description {
    Description {
        name: "kv",
        version: VERSION,
        schema_version: SCHEMA_VERSION,
        tables: DESCRIPTIONS,
    }
}

/// Validates a request without reading any state, and returns how to serve it.
pub fn admit(request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection> {
    let request = Request::parse(request).map_err(|_| Rejection::malformed())?;
    admission::check(&request, limits.operations)?;
    Ok(admission::admission(&request))
}

/// Applies one committed command.
pub fn apply<T: Tables>(tables: &mut T, entry: Entry<'_>) -> Outcome {
    let state = State::read(tables).with_tenants(tables);
    let (response, state, events) = match run(tables, state, entry) {
        Ok(applied) => (Ok(applied.body), applied.state, applied.events),
        Err(rejection) => (Err(rejection), state, Vec::new()),
    };
    Outcome {
        response,
        revision: state.header_revision(),
        events,
        task_pending: state.compaction_pending,
    }
}

/// Serves a read-only request and appends the response body to `answer`.
///
/// - A CompactionStep returns an `instar.kv.CompactionProgress`, whichever compaction it names.
/// - For the messages of a RangeStream, see `mvcc::range_stream`.
/// - For the pages of a list, see `mvcc::bookmark`.
/// - For the reads that a command has left out of its response, see `mvcc::deferred`.
pub fn query<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    message: &[u8],
) -> Result<Answered, Rejection> {
    if deferred::Read::is_query(message) {
        // The caller's permissions were checked with the command.
        let view = State::read(tables);
        deferred::query(tables, answer, &view, message)?;
        return Ok(Answered { revision: view.header_revision(), next: None });
    }
    let request = Request::parse(message).map_err(|_| Rejection::malformed())?;
    admission::check(&request, u32::MAX)?;
    let view = State::read(tables);
    let mut caller = Caller::default();
    if view.auth_enabled {
        (_, caller) = ModuleWrites::parse(message).map_err(|_| Rejection::malformed())?;
        permission::check_caller(tables, &caller, &request)?;
        if let Request::LeaseLeases = request
            && let Some(tenant) = owners::of_user(tables, permission::user_of(&caller))
        {
            answer.append(&lease::list_owned(tables, &tenant.name));
            return Ok(Answered { revision: view.header_revision(), next: None });
        }
        access::check(tables, &caller, &request)?;
        permission::check_keys(tables, &caller, &request)?;
    }
    if let Request::Range(range) = &request
        && !range.range_end.is_empty()
        && let Some(bookmark) = bookmark::of_request(message).map_err(|_| Rejection::malformed())?
    {
        let next = bookmark::page(tables, answer, &view, range, bookmark)?;
        return Ok(Answered { revision: view.header_revision(), next });
    }
    serve(tables, answer, view, &caller, &request)
}

/// Serves a query that the caller may make.
fn serve<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: State,
    caller: &Caller<'_>,
    request: &Request<'_>,
) -> Result<Answered, Rejection> {
    let mut answered = Answered { revision: view.header_revision(), next: None };
    match request {
        Request::Range(range) => {
            range::range(tables, answer, &view, range, range::Purpose::Response)?.append_to(answer);
        }
        Request::RangeStream(step) => {
            let (revision, mut next) = range_stream::step(tables, answer, &view, step)?;
            // Each step is authorised again, so revoking a permission ends the stream.
            next.iter_mut().for_each(|next| caller.append_to(next));
            answered = Answered { revision: revision as u64, next };
        }
        Request::Txn(txns) if txn::is_read_only(txns) => {
            answer.append(&txn::read(tables, &view, txns)?);
        }
        Request::CompactionStep(_) => answer.append(&compaction::progress(tables)),
        Request::HashKv(hash) => answer.append(&hash::hash_kv(tables, &view, *hash)?),
        Request::Hash => answer.append(&hash::hash(tables)),
        Request::LeaseTimeToLive(ttl) => {
            let mut is_readable = permission::readable_keys(tables, caller, ttl.id);
            answer.append(&lease::time_to_live(tables, ttl, &mut is_readable)?);
        }
        Request::LeaseLeases => answer.append(&lease::list(tables)),
        Request::Alarm(alarm) if alarm.action == AlarmAction::Get => {
            answer.append(&alarm::list(tables, alarm.kind));
        }
        Request::WatchStep(step) => watch::page(tables, answer, &view, step),
        Request::AuthQuery(auth_query) => answer.append(&auth::query(tables, &view, auth_query)?),
        // The permission checks above are all that this request asks for.
        Request::AuthCheck(_) => {}
        Request::AuthUser(user) => {
            let mut body = auth::identify(tables, &view, user.name);
            if user.has_details
                && let Some(tenant) = owners::of_user(tables, user.name)
            {
                wire::put_message(&mut body, 7, &tenant.describe(0));
            }
            answer.append(&body);
        }
        Request::EstimateWrite(write) => answer.append(&estimate(tables, view, write)?),
        Request::TenantQuery(query) => answer.append(&tenant::list(tables, &view, query)?),
        Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compaction(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpiry(_)
        | Request::Alarm(_)
        | Request::AuthChange(_)
        | Request::MaintenanceStep
        | Request::TenantChange(_)
        | Request::Unknown => return Err(Rejection::not_a_query()),
    }
    Ok(answered)
}

/// Returns the body of an instar.kv.WriteEstimate.
fn estimate<T: Tables>(tables: &T, view: State, write: &[u8]) -> Result<Vec<u8>, Rejection> {
    let write = Request::parse(write).map_err(|_| Rejection::malformed())?;
    let mut body = Vec::new();
    wire::put_int64(&mut body, 1, write_cost::estimate(tables, &view, &write) as i64);
    if view.with_tenants(tables).has_tenants
        && let Some(limit) = limits::exceeded_by(tables, &view, &write)
    {
        wire::put_bytes(&mut body, 2, limit.as_bytes());
    }
    Ok(body)
}

/// Returns the command that the leader should propose next, if there is maintenance to do.
pub fn next_task<T: Tables>(tables: &T) -> Option<Vec<u8>> {
    let state = State::read(tables).with_tenants(tables);
    // Compactions come last, because they alone may follow each other without end.
    if lacks_permission_index(tables, state) || state.has_tenants && recount::is_due(tables) {
        return Some(wire::request::encode_maintenance_step());
    }
    compaction::next_task(tables, state)
}

fn maintain<T: Tables>(tables: &mut T, state: State) {
    if lacks_permission_index(tables, state) {
        permitted::step(tables);
    } else if state.has_tenants {
        recount::step(tables);
    }
}

fn lacks_permission_index<T: Tables>(tables: &T, state: State) -> bool {
    state.auth_enabled && !permitted::is_complete(tables, auth::revision(tables))
}

/// Runs one step of the migration from an older schema. Its progress is stored in the tables.
pub fn migrate<T: Tables>(tables: &mut T, from_schema: u32) -> Result<Progress, String> {
    match from_schema {
        known if known == SCHEMA_VERSION => Ok(Progress::Done),
        1 => Ok(counters::migrate(tables)),
        _ => Err(format!(
            "the rows have schema {from_schema}, and this machine knows none above {SCHEMA_VERSION}"
        )),
    }
}

fn run<T: Tables>(tables: &mut T, state: State, entry: Entry<'_>) -> Result<Applied, Rejection> {
    let request = Request::parse(entry.command).map_err(|_| Rejection::malformed())?;
    // The configured operation limit is not enforced here, because it may differ between members.
    admission::check(&request, u32::MAX)?;
    let (module_writes, caller) =
        ModuleWrites::parse(entry.command).map_err(|_| Rejection::malformed())?;
    if state.auth_enabled {
        permission::check_caller(tables, &caller, &request)?;
    }
    alarm::check(&state, &request)?;
    if state.has_tenants {
        access::check(tables, &caller, &request)?;
    }
    if state.auth_enabled {
        permission::check_keys(tables, &caller, &request)?;
    }
    module_writes.check(tables)?;
    if state.has_tenants {
        limits::check(tables, &state, &caller, &request, &module_writes)?;
    }
    let applied = execute(tables, state, entry.index, &caller, &request, &module_writes)?;
    module_writes.record_leases(tables);
    Ok(applied)
}

/// Executes a command that the caller may give.
fn execute<T: Tables>(
    tables: &mut T,
    state: State,
    index: u64,
    caller: &Caller<'_>,
    request: &Request<'_>,
    module_writes: &ModuleWrites<'_>,
) -> Result<Applied, Rejection> {
    match request {
        Request::Put(put) => apply_put(tables, state, put, module_writes),
        Request::DeleteRange(delete) => {
            Ok(apply_delete_range(tables, state, delete, module_writes))
        }
        Request::Txn(txns) => {
            let mut writer = Writer::new(tables, state);
            let body = txn::execute(&mut writer, txns)?;
            module_writes.write(&mut writer);
            Ok(Applied::new(body, writer))
        }
        Request::Compaction(revision) => {
            let state = compaction::begin(tables, state, *revision)?;
            Ok(Applied { body: Vec::new(), state, events: Vec::new() })
        }
        Request::CompactionStep(step) => {
            let state = compaction::step(tables, state, step);
            Ok(Applied { body: compaction::progress(tables), state, events: Vec::new() })
        }
        Request::LeaseGrant(grant) => {
            lease::grant(tables, state, index, grant, permission::user_of(caller))
        }
        Request::LeaseRevoke(id) => {
            let revoked = lease::revoke(tables, state, *id)?;
            Ok(module_writes.follow(tables, state, revoked))
        }
        Request::LeaseCheckpoint(checkpoints) => Ok(lease::checkpoint(tables, state, checkpoints)),
        Request::LeaseExpiry(expiry) => {
            let expired = lease::expire(tables, state, expiry);
            Ok(module_writes.follow(tables, state, expired))
        }
        Request::Alarm(alarm) => {
            let (body, state) = alarm::execute(tables, state, alarm)?;
            Ok(Applied { body, state, events: Vec::new() })
        }
        Request::AuthChange(change) => {
            let state = tenant::change_auth(tables, state, change)?;
            Ok(Applied { body: Vec::new(), state, events: Vec::new() })
        }
        Request::TenantChange(change) => {
            Ok(Applied { body: tenant::change(tables, state, change)?, state, events: Vec::new() })
        }
        Request::MaintenanceStep => {
            maintain(tables, state);
            Ok(Applied { body: Vec::new(), state, events: Vec::new() })
        }
        Request::Range(_)
        | Request::RangeStream(_)
        | Request::HashKv(_)
        | Request::Hash
        | Request::WatchStep(_)
        | Request::LeaseTimeToLive(_)
        | Request::LeaseLeases
        | Request::AuthQuery(_)
        | Request::AuthCheck(_)
        | Request::AuthUser(_)
        | Request::TenantQuery(_)
        | Request::EstimateWrite(_)
        | Request::Unknown => Err(Rejection::not_a_command()),
    }
}

fn apply_put<T: Tables>(
    tables: &mut T,
    state: State,
    put: &Put<'_>,
    module_writes: &ModuleWrites<'_>,
) -> Result<Applied, Rejection> {
    if put.lease != 0 || put.ignore_value || put.ignore_lease {
        check_put(tables, put)?;
    }
    let mut writer = Writer::new(tables, state);
    let mut body = Vec::new();
    writer.put(put, &mut body);
    module_writes.write(&mut writer);
    Ok(Applied::new(body, writer))
}

fn apply_delete_range<T: Tables>(
    tables: &mut T,
    state: State,
    delete: &DeleteRange<'_>,
    module_writes: &ModuleWrites<'_>,
) -> Applied {
    let mut writer = Writer::new(tables, state);
    let mut body = Vec::new();
    writer.delete_range(delete, &mut body);
    module_writes.write(&mut writer);
    Applied::new(body, writer)
}
