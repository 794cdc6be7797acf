//! `tenant`: creates, changes, lists and deletes tenants.

mod delete;
mod report;

use instar_config::machine_library::UPDATE_ADVICE;
use instar_doctor::Finding;
use proto::etcdserverpb::{AuthRoleGetRequest, StatusRequest};
use proto::instar::v1 as pb;
use proto::instar::v1::change_tenant_request::Action;
use proto::prefix_end;
use tonic::Code;

pub use self::delete::delete;
use super::support::size::parse_size;
use super::{connect, rpc};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::failure::Failure;
use crate::go;
use crate::output::Format;

/// The value of `Permission.permType` that allows no write.
const READ: i32 = 0;

pub async fn create(mut invocation: Invocation) -> Result<(), Failure> {
    let (name, mut limits) = (name(&invocation)?, limits(&invocation)?);
    // Otherwise a small tenant could still fill a small store with its history.
    if limits.history_bytes == 0 {
        limits.history_bytes = limits.bytes;
    }
    let prefix = to_bytes(&invocation.text("prefix"));
    // An empty value may be an unset shell variable.
    if prefix.is_empty() && invocation.is_given("prefix") {
        return Err(Failure::arguments("--prefix is empty"));
    }
    let (client, format) = connect_for_tenants(&mut invocation).await?;
    let create =
        pb::ChangeTenantRequest { prefix, limits: Some(limits), ..request(Action::Create, &name) };
    if let Err(failure) = change(&client, create.clone()).await {
        return Err(name_overlap(&client, &create, failure).await);
    }
    report_change(&client, format, &name, true).await
}

/// Adds the tenant whose prefix is in the way, if that is why a creation has failed.
async fn name_overlap(
    client: &Client,
    create: &pb::ChangeTenantRequest,
    failure: Failure,
) -> Failure {
    let default = format!("/{}/", create.name);
    let prefix = if create.prefix.is_empty() { default.as_bytes() } else { &create.prefix };
    if failure.grpc_code != Some(Code::FailedPrecondition) {
        return failure;
    }
    let Ok(listed) = find(client, "").await else { return failure };
    let overlaps =
        |it: &&pb::Tenant| it.prefix.starts_with(prefix) || prefix.starts_with(&it.prefix);
    match listed.tenants.iter().filter(|it| it.name != create.name).find(overlaps) {
        Some(other) => failure.with_hint(format!(
            "the tenant {} has the prefix {}",
            other.name,
            go::quote(&other.prefix)
        )),
        None => failure,
    }
}

/// The enabled modules whose private rows a tenant's users can write.
async fn modules_of(client: &Client, tenant: &pb::Tenant) -> Result<Vec<String>, Failure> {
    let modules = rpc!(client, Read, module.list(pb::ListModulesRequest {}))?.modules;
    Ok(instar_doctor::modules_of_tenant(tenant, &modules).map(|it| it.name.clone()).collect())
}

pub async fn set(mut invocation: Invocation) -> Result<(), Failure> {
    let (name, limits) = (name(&invocation)?, limits(&invocation)?);
    if limits == pb::TenantLimits::default() {
        return Err(Failure::arguments("give at least one limit, such as --max-bytes 400MiB"));
    }
    let (client, format) = connect_for_tenants(&mut invocation).await?;
    change(
        &client,
        pb::ChangeTenantRequest { limits: Some(limits), ..request(Action::SetLimits, &name) },
    )
    .await?;
    report_change(&client, format, &name, false).await
}

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let name = if invocation.arguments.is_empty() { String::new() } else { name(&invocation)? };
    let (client, format) = connect_for_tenants(&mut invocation).await?;
    let listed = find_with_status(&client, &name).await?;
    if let Some(Finding::NotChecked(what)) = instar_doctor::tenants_unreported(&listed) {
        err_line!("Warning: {what}.");
    }
    if !listed.is_enforced && !listed.tenants.is_empty() {
        err_line!(
            "Warning: authentication is off, so nothing is counted or limited: run `instarctl auth enable`."
        );
    }
    report::print(format, &listed.tenants, !name.is_empty())
}

/// One tenant with some of its leases, or all tenants if `name` is empty.
pub async fn find(client: &Client, name: &str) -> Result<pb::ListTenantsResponse, Failure> {
    let request =
        pb::ListTenantsRequest { name: name.to_owned(), with_users: true, with_status: false };
    explained(client, rpc!(client, Read, tenants.list(request))).await
}

/// Like [`find`], and asks every member.
async fn find_with_status(client: &Client, name: &str) -> Result<pb::ListTenantsResponse, Failure> {
    let request =
        pb::ListTenantsRequest { name: name.to_owned(), with_users: true, with_status: true };
    explained(client, rpc!(client, Read, tenants.list(request))).await
}

async fn connect_for_tenants(invocation: &mut Invocation) -> Result<(Client, Format), Failure> {
    let (client, output) = connect(invocation).await?;
    match output.format {
        format @ (Format::Fields | Format::Protobuf) => Err(format.unsupported()),
        format => Ok((client, format)),
    }
}

fn request(action: Action, name: &str) -> pb::ChangeTenantRequest {
    pb::ChangeTenantRequest { action: action.into(), name: name.to_owned(), ..Default::default() }
}

async fn change(
    client: &Client,
    request: pb::ChangeTenantRequest,
) -> Result<pb::ChangeTenantResponse, Failure> {
    explained(client, rpc!(client, Never, tenants.change(request))).await
}

/// Says how a cluster gets tenants, if it has none. The built-in state machine would drop an author's rules.
async fn explained<T>(client: &Client, result: Result<T, Failure>) -> Result<T, Failure> {
    let failure = match result {
        Err(failure) if failure.is_unimplemented() => failure,
        other => return other,
    };
    let step = match rpc!(client, Read, machine.list(pb::ListRequest {})) {
        Ok(machines) if machines.is_own_active() => UPDATE_ADVICE,
        _ => "`instarctl upgrade status` says when Instar's is replaced, or why it is not",
    };
    Err(failure.with_hint(format!("the active state machine has no tenants: {step}")))
}

fn name(invocation: &Invocation) -> Result<String, Failure> {
    match &invocation.arguments[..] {
        [name] if !name.is_empty() => Ok(name.clone()),
        _ => Err(Failure::arguments(format!(
            "{} takes one argument: the tenant's name",
            invocation.name()
        ))),
    }
}

/// A limit that is not given is 0.
fn limits(invocation: &Invocation) -> Result<pb::TenantLimits, Failure> {
    let positive = |flag: &str, value: u64| match value {
        0 => Err(Failure::arguments(format!(
            "--{flag} must be above 0; for no limit, give a large value"
        ))),
        value => Ok(value),
    };
    let size = |flag| {
        if invocation.is_given(flag) {
            positive(flag, parse_size(flag, &invocation.text(flag))?)
        } else {
            Ok(0)
        }
    };
    let number = |flag| {
        if invocation.is_given(flag) { positive(flag, invocation.unsigned(flag)) } else { Ok(0) }
    };
    Ok(pb::TenantLimits {
        bytes: size("max-bytes")?,
        history_bytes: size("max-history")?,
        keys: number("max-keys")?,
        leases: number("max-leases")?,
        connections: number("max-connections")?,
        watchers: number("max-watchers")?,
        write_bytes_per_second: size("max-write-rate")?,
    })
}

/// Prints a tenant that has changed, and warns of what its limits do not protect against.
async fn report_change(
    client: &Client,
    format: Format,
    name: &str,
    is_new: bool,
) -> Result<(), Failure> {
    let was_changed = |failure: Failure| {
        failure.map(|why| format!("the tenant {name} is changed, but cannot be shown: {why}"))
    };
    let listed = find_with_status(client, "").await.map_err(was_changed)?;
    let own = Vec::from_iter(listed.tenants.iter().filter(|it| it.name == name).cloned());
    report::print(format, &own, true)?;
    let status = rpc!(client, Read, maintenance.status(StatusRequest {})).map_err(was_changed)?;
    let modules =
        rpc!(client, Read, module.list(pb::ListModulesRequest {})).map_err(was_changed)?.modules;
    let found = [
        instar_doctor::tenants_exceed_quota(&listed, &modules, status.db_size_quota),
        instar_doctor::tenants_overlap(&listed, |it| it == name),
    ];
    for finding in found {
        if let Some(Finding::Problem(summary, advice)) = finding {
            err_line!("Warning: {summary}; {advice}.");
        }
    }
    let Some(tenant) = own.first().filter(|_| is_new) else { return Ok(()) };
    if listed.compacted_revision == 0 && !compacts_itself(client).await {
        err_line!(
            "Warning: nothing has compacted this cluster, and a tenant whose history is full \
             cannot write until the next compaction; start the members with \
             --auto-compaction-retention=5m."
        );
    }
    let role = rpc!(client, Read, auth.role_get(AuthRoleGetRequest { role: name.to_owned() }))
        .map_err(was_changed)?;
    let end = prefix_end(&tenant.prefix);
    for permission in role.perm.iter().filter(|it| it.perm_type != READ) {
        let is_inside = permission.key.starts_with(&tenant.prefix)
            && permission.range_end != [0][..]
            && permission.range_end <= end;
        if !is_inside {
            err_line!(
                "Warning: the tenant's role may also write at {}, where the tenant's limits do not \
                 apply.",
                go::quote(&permission.key)
            );
        }
    }
    for module in instar_doctor::modules_of_tenant(tenant, &modules) {
        err_line!(
            "Warning: the tenant's users can call the module {}, and access data that other users \
             have stored in it.",
            module.name
        );
    }
    if tenant.users.is_empty() {
        err_line!(
            "The tenant has no user yet: grant its role to a user with `instarctl user grant-role \
             USER {name}`."
        );
    }
    Ok(())
}

/// Whether the members say that they compact. One that cannot say counts as not doing it.
async fn compacts_itself(client: &Client) -> bool {
    let status = rpc!(client, Read, upgrade.status(pb::UpgradeStatusRequest::default()));
    status.is_ok_and(|status| {
        status.members.iter().flat_map(|it| &it.start_flags).any(|it| it.has_auto_compaction)
    })
}
