//! The gRPC methods that the pages may call, and which of them a read-only console allows. A method
//! that is not listed cannot be called, so a new one is never exposed by accident.

use http::Response;
use http::request::Parts;
use instar_config::limits;
use serde_json::{Map, Value};

use crate::error::Error;
use crate::member::Member;
use crate::message::{self, Body};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// Reads if the request's `action` is GET.
    ByAction,
}

use Access::{ByAction, Read, Write};

pub(crate) const METHODS: &[(&str, Access)] = &[
    ("etcdserverpb.KV/Range", Read),
    ("etcdserverpb.KV/Put", Write),
    ("etcdserverpb.KV/DeleteRange", Write),
    ("etcdserverpb.KV/Txn", Write),
    ("etcdserverpb.Watch/Watch", Read),
    ("etcdserverpb.Lease/LeaseGrant", Write),
    ("etcdserverpb.Lease/LeaseRevoke", Write),
    ("etcdserverpb.Lease/LeaseKeepAlive", Write),
    ("etcdserverpb.Lease/LeaseTimeToLive", Read),
    ("etcdserverpb.Lease/LeaseLeases", Read),
    ("etcdserverpb.Cluster/MemberList", Read),
    ("etcdserverpb.Maintenance/Status", Read),
    ("etcdserverpb.Maintenance/Alarm", ByAction),
    ("etcdserverpb.Auth/AuthEnable", Write),
    ("etcdserverpb.Auth/AuthDisable", Write),
    ("etcdserverpb.Auth/AuthStatus", Read),
    ("etcdserverpb.Auth/Authenticate", Read),
    ("etcdserverpb.Auth/UserAdd", Write),
    ("etcdserverpb.Auth/UserGet", Read),
    ("etcdserverpb.Auth/UserList", Read),
    ("etcdserverpb.Auth/UserDelete", Write),
    ("etcdserverpb.Auth/UserChangePassword", Write),
    ("etcdserverpb.Auth/UserGrantRole", Write),
    ("etcdserverpb.Auth/UserRevokeRole", Write),
    ("etcdserverpb.Auth/RoleAdd", Write),
    ("etcdserverpb.Auth/RoleGet", Read),
    ("etcdserverpb.Auth/RoleList", Read),
    ("etcdserverpb.Auth/RoleDelete", Write),
    ("etcdserverpb.Auth/RoleGrantPermission", Write),
    ("etcdserverpb.Auth/RoleRevokePermission", Write),
    ("instar.v1.Browse/Level", Read),
    ("instar.v1.Browse/Search", Read),
    ("instar.v1.Browse/Measure", Read),
    ("instar.v1.Cluster/Status", Read),
    ("instar.v1.Cluster/TransferLeader", Write),
    ("instar.v1.Machine/List", Read),
    ("instar.v1.Machine/Get", Read),
    ("instar.v1.Machine/Put", Write),
    ("instar.v1.Machine/Prepare", Write),
    // It changes no data, but runs uploaded code on the member.
    ("instar.v1.Machine/Shadow", Write),
    ("instar.v1.Machine/Activate", Write),
    ("instar.v1.Machine/Rollback", Write),
    ("instar.v1.Machine/Finalise", Write),
    ("instar.v1.Module/List", Read),
    ("instar.v1.Module/Get", Read),
    ("instar.v1.Module/Logs", Read),
    ("instar.v1.Module/Statistics", Read),
    ("instar.v1.Module/Query", Read),
    ("instar.v1.Module/Put", Write),
    ("instar.v1.Module/Activate", Write),
    ("instar.v1.Module/Configure", Write),
    ("instar.v1.Module/Disable", Write),
    ("instar.v1.Module/Remove", Write),
    ("instar.v1.Module/Call", Write),
    ("instar.v1.Upgrade/Status", Read),
    ("instar.v1.Upgrade/Finalise", Write),
];

pub(crate) async fn call(
    member: &dyn Member,
    name: &str,
    is_read_only: bool,
    (head, body): (Parts, Body),
) -> Result<Response<Body>, Error> {
    let (method, access) = METHODS.iter().find(|(it, _)| *it == name).ok_or(Error::NotFound)?;
    let body = match access {
        Write if is_read_only => return Err(Error::ReadOnly),
        ByAction if is_read_only => only_get(body).await?,
        _ => body,
    };
    Ok(member.call_json(method, head.headers, body).await)
}

/// Rejects any action but GET. The request is encoded again, so that the member cannot read it
/// differently, for example if a field occurs twice.
async fn only_get(body: Body) -> Result<Body, Error> {
    let body = message::read(body, limits::CONSOLE_SMALL_REQUEST_BYTES).await?;
    let mut request: Map<String, Value> = match body.trim_ascii() {
        b"" => Map::new(),
        json => serde_json::from_slice(json).map_err(Error::invalid)?,
    };
    // GET is the default.
    match request.remove("action").unwrap_or_default() {
        action if action.is_null() || action == "GET" || action == 0 => {
            Ok(message::full(Value::Object(request).to_string()))
        }
        _ => Err(Error::ReadOnly),
    }
}
