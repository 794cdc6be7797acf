//! The gRPC methods that the console's pages call, and which of them a read-only console allows. All other methods
//! are refused, because the console, unlike the gateway, accepts a browser's client certificate as a credential.

use http::Response;
use http::request::Parts;

use crate::error::Error;
use crate::member::Member;
use crate::message::Body;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

use Access::{Read, Write};

pub(crate) const METHODS: &[(&str, Access)] = &[
    ("etcdserverpb.KV/Range", Read),
    ("etcdserverpb.KV/Txn", Write),
    ("etcdserverpb.KV/Compact", Write),
    ("etcdserverpb.Watch/Watch", Read),
    ("etcdserverpb.Lease/LeaseRevoke", Write),
    ("etcdserverpb.Lease/LeaseTimeToLive", Read),
    ("etcdserverpb.Lease/LeaseLeases", Read),
    ("etcdserverpb.Maintenance/Alarm", Write),
    ("etcdserverpb.Maintenance/Defragment", Write),
    ("etcdserverpb.Cluster/MemberAdd", Write),
    ("etcdserverpb.Cluster/MemberPromote", Write),
    ("etcdserverpb.Cluster/MemberRemove", Write),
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
    ("instar.v1.Browse/LastDelete", Read),
    ("instar.v1.Browse/Level", Read),
    ("instar.v1.Browse/Search", Read),
    ("instar.v1.Browse/Measure", Read),
    ("instar.v1.Cluster/Status", Read),
    ("instar.v1.Cluster/RevisionTimes", Read),
    ("instar.v1.Cluster/Limits", Read),
    ("instar.v1.Cluster/SetLimits", Write),
    ("instar.v1.Cluster/AddReplica", Write),
    ("instar.v1.Cluster/TransferLeader", Write),
    ("instar.v1.Load/Top", Read),
    ("instar.v1.Load/Sizes", Read),
    ("instar.v1.Load/History", Read),
    ("instar.v1.Machine/List", Read),
    ("instar.v1.Machine/Put", Write),
    ("instar.v1.Machine/Prepare", Write),
    // It changes no data, but runs uploaded code on the member.
    ("instar.v1.Machine/Shadow", Write),
    ("instar.v1.Machine/Activate", Write),
    ("instar.v1.Machine/Rollback", Write),
    ("instar.v1.Machine/Finalise", Write),
    ("instar.v1.Module/List", Read),
    ("instar.v1.Module/Logs", Read),
    ("instar.v1.Module/Statistics", Read),
    ("instar.v1.Module/Query", Read),
    ("instar.v1.Module/Rows", Read),
    ("instar.v1.Module/Acknowledge", Write),
    ("instar.v1.Module/Put", Write),
    ("instar.v1.Module/Activate", Write),
    ("instar.v1.Module/Configure", Write),
    ("instar.v1.Module/Disable", Write),
    ("instar.v1.Module/Remove", Write),
    ("instar.v1.Module/Rollback", Write),
    ("instar.v1.Module/Discard", Write),
    ("instar.v1.Module/Call", Write),
    ("instar.v1.Tenants/Change", Write),
    ("instar.v1.Tenants/List", Read),
    // Whoever can sign in must be able to sign out.
    ("instar.v1.Tokens/SignOut", Read),
];

pub(crate) async fn call(
    member: &dyn Member,
    name: &str,
    is_read_only: bool,
    head: Parts,
    body: Body,
) -> Result<Response<Body>, Error> {
    let (method, access) = METHODS.iter().find(|(it, _)| *it == name).ok_or(Error::NotFound)?;
    if is_read_only && *access == Write {
        return Err(Error::ReadOnly);
    }
    Ok(member.call_json(method, head.headers, body).await)
}
