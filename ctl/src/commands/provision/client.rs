//! A client's folder, and `provision client`, which also adds that client's user.

use std::path::Path;

use instar_config::logging::shell_word;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::{etcdserverpb as pb, prefix_end};

use super::authority::{Authorities, Role, Subject};
use super::folder::{self, CLIENTS, NewFolder, check_name};
use super::member;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::{connect, rpc};
use crate::failure::{Cause, Failure};
use crate::output::line;

pub fn subject(name: &str) -> Subject<'_> {
    Subject { role: Role::Client, name, hosts: Vec::new() }
}

/// The variables of `instarctl` and etcdctl, for the client whose files are in `folder`.
pub fn variables(folder: &Path, endpoints: &[String]) -> String {
    format!(
        "# Settings for instarctl and etcdctl. Read them with the shell's `.` command.\n\
         # If you move the client's folder, change this line.\n\
         instar_client={}\n\
         export ETCDCTL_ENDPOINTS={}\n\
         export ETCDCTL_CACERT=\"$instar_client/client-ca.crt\"\n\
         export ETCDCTL_CERT=\"$instar_client/client.crt\"\n\
         export ETCDCTL_KEY=\"$instar_client/client.key\"\n",
        shell_word(&folder.to_string_lossy()),
        shell_word(&endpoints.join(","))
    )
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [directory, name]: [String; 2] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("provision client takes a directory and the user's name")
    })?;
    check_name(&name)?;
    let prefix = invocation.text("prefix");
    // An empty value may be an unset shell variable.
    if prefix.is_empty() {
        return Err(Failure::arguments("--prefix must name the user's keys, such as /app/"));
    }
    if let Some(mistake) = proto::prefix_mistake(&prefix) {
        return Err(Failure::arguments(mistake));
    }
    let directory = Path::new(&directory);
    let authorities = Authorities::open(&invocation, directory)?;
    let new = NewFolder::begin(&directory.join(CLIENTS).join(&name))?;
    authorities.issue(&new.staged(""), subject(&name))?;
    let members = member::all(directory)?;
    let urls = members.iter().flat_map(|(_, config)| &config.advertise_client_urls);
    let endpoints = Vec::from_iter(urls.map(ToString::to_string));
    folder::write(&new.staged("client.env"), &variables(&new.path, &endpoints))?;

    let kind = if invocation.flag("read-only") { Type::Read } else { Type::Readwrite };
    let key = bytes::Bytes::from(prefix);
    let permission = Permission { perm_type: kind.into(), range_end: prefix_end(&key), key };
    let added = async { add_user(&connect(&mut invocation).await?.0, &name, permission).await };
    added.await.map_err(|failure| match failure.cause {
        Cause::NoConnection | Cause::PermissionDenied => failure.with_hint(format!(
            "the cluster must run, and you need the settings of {}/root.env",
            directory.display()
        )),
        _ => failure,
    })?;
    let path = new.path.clone();
    new.finish()?;
    line(format!(
        "Added the user {name}. Its certificate, key and settings are in {}.",
        path.display()
    ))
}

/// Can be repeated after an interruption. A user or role with more rights is refused, because the new
/// certificate would get those too.
async fn add_user(client: &Client, name: &str, permission: Permission) -> Result<(), Failure> {
    let taken = |kind| {
        Failure::error(format!("the {kind} {name} exists with other rights"))
            .with_hint("choose another name")
    };
    let options = Some(UserAddOptions { no_password: true });
    let add = pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() };
    if exists(rpc!(client, Idempotent, auth.user_add(add)), Cause::UserExists)? {
        let user = rpc!(client, Read, auth.user_get(pb::AuthUserGetRequest { name: name.into() }))?;
        if name == "root" || user.roles.iter().any(|role| role != name) {
            return Err(taken("user"));
        }
    }
    let add = pb::AuthRoleAddRequest { name: name.into() };
    if exists(rpc!(client, Idempotent, auth.role_add(add)), Cause::RoleExists)? {
        let role = rpc!(client, Read, auth.role_get(pb::AuthRoleGetRequest { role: name.into() }))?;
        if role.perm.iter().any(|other| *other != permission) {
            return Err(taken("role"));
        }
    }
    let grant = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm: Some(permission) };
    rpc!(client, Idempotent, auth.role_grant_permission(grant))?;
    let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    rpc!(client, Idempotent, auth.user_grant_role(grant)).map(drop)
}

fn exists<T>(added: Result<T, Failure>, duplicate: Cause) -> Result<bool, Failure> {
    match added {
        Err(failure) if failure.cause == duplicate => Ok(true),
        added => added.map(|_| false),
    }
}
