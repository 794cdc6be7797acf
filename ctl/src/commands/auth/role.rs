//! `role add`, `delete`, `get`, `list`, `grant-permission` and `revoke-permission`.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::{etcdserverpb as pb, prefix_end};

use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::{connect_without_deadline, rpc};
use crate::failure::Failure;
use crate::output::Reply;

pub async fn add(mut invocation: Invocation) -> Result<(), Failure> {
    let role = name(&invocation)?;
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let request = pb::AuthRoleAddRequest { name: role.clone() };
    let response = rpc!(client, Never, auth.role_add(request))?;
    output.print(&Reply::done(format!("Role {role} created"), response.header))
}

pub async fn delete(mut invocation: Invocation) -> Result<(), Failure> {
    let role = name(&invocation)?;
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let request = pb::AuthRoleDeleteRequest { role: role.clone() };
    let response = rpc!(client, Never, auth.role_delete(request))?;
    output.print(&Reply::done(format!("Role {role} deleted"), response.header))
}

pub async fn get(mut invocation: Invocation) -> Result<(), Failure> {
    let role = name(&invocation)?;
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let request = pb::AuthRoleGetRequest { role: role.clone() };
    let response = rpc!(client, Read, auth.role_get(request))?;
    output.print(&Reply::RoleGet { role, response })
}

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("role list command requires no arguments"));
    }
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let response = rpc!(client, Read, auth.role_list(pb::AuthRoleListRequest {}))?;
    output.print(&Reply::RoleList(response))
}

pub async fn grant_permission(mut invocation: Invocation) -> Result<(), Failure> {
    let [role, kind, range @ ..] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(GRANT_USAGE));
    };
    if range.is_empty() {
        return Err(Failure::arguments(GRANT_USAGE));
    }
    let perm_type = match kind.to_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(Failure::arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = permission_range(&invocation, range)?;
    let role = role.clone();
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let permission = Permission { perm_type: perm_type as i32, key, range_end };
    let request = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(permission) };
    let response = rpc!(client, Never, auth.role_grant_permission(request))?;
    output.print(&Reply::done(format!("Role {role} updated"), response.header))
}

const GRANT_USAGE: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

pub async fn revoke_permission(mut invocation: Invocation) -> Result<(), Failure> {
    let missing =
        "role revoke-permission command requires role name and key [endkey] as its argument";
    let [role, range @ ..] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(missing));
    };
    let Some(given) = range.first().map(|key| to_bytes(key)) else {
        return Err(Failure::arguments(missing));
    };
    let given = String::from_utf8_lossy(&given).into_owned();
    let (key, range_end) = permission_range(&invocation, range)?;
    let role = role.clone();
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let request = pb::AuthRoleRevokePermissionRequest {
        role: role.clone(),
        key,
        range_end: range_end.clone(),
    };
    let response = rpc!(client, Never, auth.role_revoke_permission(request))?;
    let what = match &range_end[..] {
        b"" => format!("key {given}"),
        b"\0" => format!("range [{given}, <open ended>"),
        end => format!("range [{given}, {})", String::from_utf8_lossy(end)),
    };
    let text = format!("Permission of {what} is revoked from role {role}");
    output.print(&Reply::done(text, response.header))
}

const ZERO: Bytes = Bytes::from_static(&[0]);

/// Returns the key range of a permission. An empty key with `--prefix` or `--from-key` means all
/// keys.
fn permission_range(invocation: &Invocation, args: &[String]) -> Result<(Bytes, Bytes), Failure> {
    let prefix = invocation.flag("prefix");
    let from_key = invocation.flag("from-key");
    let key = args.first().map(|key| to_bytes(key)).unwrap_or_default();
    let exclusive = || Failure::arguments("--from-key and --prefix flags are mutually exclusive");
    let end = match (args.get(1), prefix, from_key) {
        (_, true, true) if key.is_empty() => return Err(exclusive()),
        _ if key.is_empty() => {
            let open = if prefix || from_key { ZERO } else { Bytes::new() };
            return Ok((ZERO, open));
        }
        (None, true, true) => return Err(exclusive()),
        (None, true, false) => prefix_end(&key),
        (None, false, true) => ZERO,
        (None, false, false) => Bytes::new(),
        (Some(_), true, _) => {
            return Err(Failure::arguments("unexpected endkey argument with --prefix flag"));
        }
        (Some(_), _, true) => {
            return Err(Failure::arguments("unexpected endkey argument with --from-key flag"));
        }
        (Some(end), ..) => to_bytes(end),
    };
    Ok((key, end))
}

fn name(invocation: &Invocation) -> Result<String, Failure> {
    match invocation.arguments.as_slice() {
        [name] => Ok(name.clone()),
        _ => Err(Failure::arguments(format!(
            "{} command requires role name as its argument",
            invocation.name()
        ))),
    }
}
