//! Prints each tenant's usage and limits.

use instar_config::logging::printable;
use proto::instar::v1 as pb;

use crate::commands::support::size::size_text;
use crate::commands::support::text_table::text_table;
use crate::failure::Failure;
use crate::output::{Format, Object, array, line, string};

const COLUMNS: [&str; 7] = ["NAME", "PREFIX", "BYTES", "HISTORY", "KEYS", "LEASES", "STATE"];

/// `has_details` adds the users and the limits per member, which the table has no room for.
pub fn print(format: Format, tenants: &[pb::Tenant], has_details: bool) -> Result<(), Failure> {
    let mut tenants = Vec::from_iter(tenants);
    tenants.sort_by_key(|tenant| &tenant.name);
    if format == Format::Json {
        return line(
            Object::new().raw("tenants", array(tenants.into_iter().map(json).collect())).end(),
        );
    }
    if tenants.is_empty() {
        return line("No tenants. `instarctl tenant create NAME` creates one.");
    }
    line(text_table(&COLUMNS, &["NAME", "PREFIX", "STATE"], tenants.iter().copied().map(cells)))?;
    for tenant in tenants {
        if has_details {
            print_details(tenant)?;
        }
        for member in &tenant.members {
            for pb::TenantRefusals { limit, count } in &member.refusals {
                line(format!(
                    "Refused recently: {} at the limit {limit} on {} (requests: {count})",
                    tenant.name, member.member
                ))?;
            }
        }
    }
    Ok(())
}

fn print_details(tenant: &pb::Tenant) -> Result<(), Failure> {
    let limits = tenant.limits.unwrap_or_default();
    let users = if tenant.users.is_empty() { "none".to_owned() } else { tenant.users.join(", ") };
    line(format!(
        "\nOn each member: {} connections, {} watchers, and writes of {} per second\nUsers: {}",
        limits.connections,
        limits.watchers,
        size_text(limits.write_bytes_per_second),
        printable(users.as_bytes())
    ))?;
    for pb::TenantOnMember { member, connections, connection_limit, watchers, .. } in
        &tenant.members
    {
        line(format!(
            "On {member}: {connections} / {connection_limit} connections, {watchers} / {} watchers",
            limits.watchers
        ))?;
    }
    for pb::TenantInModule { module, bytes } in &tenant.modules {
        line(format!(
            "In the module {module}: {} / {}",
            size_text(*bytes),
            size_text(limits.bytes)
        ))?;
    }
    Ok(())
}

fn cells(tenant: &pb::Tenant) -> Vec<String> {
    let (limits, usage) = (tenant.limits.unwrap_or_default(), tenant.usage.unwrap_or_default());
    vec![
        tenant.name.clone(),
        printable(&tenant.prefix),
        format!("{} / {}", size_text(usage.bytes), size_text(limits.bytes)),
        format!("{} / {}", size_text(usage.history_bytes), size_text(limits.history_bytes)),
        format!("{} / {}", usage.keys, limits.keys),
        format!("{} / {}", usage.leases, limits.leases),
        state(tenant).to_owned(),
    ]
}

fn state(tenant: &pb::Tenant) -> &'static str {
    let (limits, usage) = (tenant.limits.unwrap_or_default(), tenant.usage.unwrap_or_default());
    let is_full = usage.bytes >= limits.bytes
        || usage.history_bytes >= limits.history_bytes
        || usage.keys >= limits.keys
        || usage.leases >= limits.leases;
    match tenant {
        pb::Tenant { is_deleting: true, .. } => "deleting",
        pb::Tenant { is_counting: true, .. } => "counting",
        _ if is_full => "full",
        _ if tenant.members.iter().any(|it| !it.refusals.is_empty()) => "refused",
        _ => "active",
    }
}

fn json(tenant: &pb::Tenant) -> String {
    let (limits, usage) = (tenant.limits.unwrap_or_default(), tenant.usage.unwrap_or_default());
    let stored = |bytes, history, keys, leases| {
        Object::new()
            .raw("bytes", bytes)
            .raw("history_bytes", history)
            .raw("keys", keys)
            .raw("leases", leases)
    };
    let limits = stored(limits.bytes, limits.history_bytes, limits.keys, limits.leases)
        .raw("connections", limits.connections)
        .raw("watchers", limits.watchers)
        .raw("write_bytes_per_second", limits.write_bytes_per_second);
    Object::new()
        .quoted("name", &tenant.name)
        .quoted("prefix", &printable(&tenant.prefix))
        .quoted("state", state(tenant))
        .raw("usage", stored(usage.bytes, usage.history_bytes, usage.keys, usage.leases).end())
        .raw("limits", limits.end())
        .raw("users", array(tenant.users.iter().map(|user| string(user.as_bytes())).collect()))
        .raw("members", array(tenant.members.iter().map(member_json).collect()))
        .raw("modules", array(tenant.modules.iter().map(module_json).collect()))
        .end()
}

fn member_json(member: &pb::TenantOnMember) -> String {
    let refusal = |it: &pb::TenantRefusals| {
        Object::new().quoted("limit", &it.limit).raw("count", it.count).end()
    };
    Object::new()
        .quoted("name", &member.member)
        .raw("connections", member.connections)
        .raw("connection_limit", member.connection_limit)
        .raw("watchers", member.watchers)
        .raw("refusals", array(member.refusals.iter().map(refusal).collect()))
        .end()
}

fn module_json(module: &pb::TenantInModule) -> String {
    Object::new().quoted("name", &module.module).raw("bytes", module.bytes).end()
}
