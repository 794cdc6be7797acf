//! Decides who may call or query a module while authentication is on.

use instar_config::ModuleRules;
use instar_runtime::{QueryError, Rejection, split_path};
use instar_storage::Tables;
use proto::instar::kv;
use proto::instar::kv::request::Kind;

use super::reader::MachineReader;
use super::settings::Settings;
use crate::command::{INVALID_ARGUMENT, PERMISSION_DENIED};

const ROOT_ROLE: &str = "root";

/// One of etcd's errors. Its clients recognise them by their exact text.
fn etcd_error(code: u32, text: &str) -> Rejection {
    Rejection { code, message: format!("etcdserver: {text}") }
}

/// The roles of a client. Rejects one that has no user, or whose token predates a change to users
/// or roles, as the machine does for other requests.
pub(super) fn roles<T: Tables + Send + Sync + 'static>(
    reader: &MachineReader<T>,
    identity: Option<&kv::Identity>,
) -> Result<Vec<String>, QueryError> {
    let identity = identity.ok_or_else(|| etcd_error(INVALID_ARGUMENT, "user name is empty"))?;
    let status: kv::AuthUser = reader.ask(Kind::AuthUser(kv::AuthUserQuery::default()))?;
    if identity.auth_revision < status.auth_revision {
        return Err(etcd_error(INVALID_ARGUMENT, "revision of auth store is old").into());
    }
    reader.roles(&identity.user)
}

/// Checks that one of the roles may use the procedure.
pub(super) fn check(
    roles: &[String],
    settings: &Settings,
    procedure: &str,
    rules: &ModuleRules,
) -> Result<(), Rejection> {
    let (name, _) = split_path(procedure);
    let covers = |it: &String| it == procedure || (rules.permissions_cover_paths && it == name);
    let mut own = settings.permissions.iter().filter(|it| roles.contains(&it.role));
    let is_allowed = roles.iter().any(|role| role == ROOT_ROLE)
        || own.any(|it| it.procedures.is_empty() || it.procedures.iter().any(covers));
    if is_allowed { Ok(()) } else { Err(etcd_error(PERMISSION_DENIED, "permission denied")) }
}
