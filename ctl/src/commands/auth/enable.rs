//! `auth enable`, `disable` and `status`.

use proto::etcdserverpb as pb;

use crate::command_line::Invocation;
use crate::commands::{connect, rpc};
use crate::failure::{Cause, Failure};
use crate::output::{Reply, line};

const ROOT: &str = "root";

/// Enables authentication. Grants the root role to the root user first, if it is missing.
pub async fn enable(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, _) = connect(&mut invocation).await?;
    let enabled = rpc!(client, Never, auth.auth_enable(pb::AuthEnableRequest {}));
    match enabled {
        Err(failure) if failure.cause == Cause::RootRoleMissing => {
            let request = pb::AuthRoleAddRequest { name: ROOT.into() };
            rpc!(client, Never, auth.role_add(request))?;
            let request = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
            rpc!(client, Never, auth.user_grant_role(request))?;
            rpc!(client, Never, auth.auth_enable(pb::AuthEnableRequest {}))?;
        }
        enabled => {
            enabled?;
        }
    }
    line("Authentication Enabled")
}

pub async fn disable(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, _) = connect(&mut invocation).await?;
    rpc!(client, Never, auth.auth_disable(pb::AuthDisableRequest {}))?;
    line("Authentication Disabled")
}

pub async fn status(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, output) = connect(&mut invocation).await?;
    let response = rpc!(client, Read, auth.auth_status(pb::AuthStatusRequest {}))?;
    output.print(&Reply::AuthStatus(response))
}

/// etcdctl words this error differently for the auth commands.
fn no_arguments(invocation: &Invocation) -> Result<(), Failure> {
    if invocation.arguments.is_empty() {
        Ok(())
    } else {
        let message = format!("{} command does not accept any arguments", invocation.name());
        Err(Failure::arguments(message))
    }
}
