//! The checks of tenants: whether their limits protect the cluster, and whether a tenant is close to its
//! limits.

use std::collections::BTreeSet;

use proto::instar::v1 as pb;

use crate::{Finding, not_checked};

/// The part of a limit from which a tenant counts as nearly full, as in the alert.
const FULL_PERCENT: u64 = 80;
/// The tenants that one finding names.
const NAMED_TENANTS: usize = 5;

/// Returns nothing for a cluster without tenants. A quota that is not positive is no limit. `listed`
/// must have the users and the status.
pub fn tenants(
    listed: &pb::ListTenantsResponse,
    modules: &[pb::ModuleStatus],
    quota_bytes: i64,
) -> Vec<Finding> {
    if listed.tenants.is_empty() {
        return Vec::new();
    }
    let mut found = Vec::from_iter(tenants_exceed_quota(listed, modules, quota_bytes));
    if !listed.is_enforced {
        let summary = "authentication is off, so the tenants' limits are not enforced".to_owned();
        found.push(Finding::Problem(summary, "run `instarctl auth enable`"));
    }
    found.extend(problem(
        "tenants were refused in the last five minutes",
        listed.tenants.iter().filter_map(refused),
        "see `instarctl tenant list NAME`: fix that client, or raise the limit with `tenant set`; for member-connections, raise the member's limit on open files",
    ));
    found.extend(problem(
        "tenants near a limit",
        listed.tenants.iter().filter_map(nearly_full),
        "see `instarctl tenant list`: a compaction frees history, and `tenant set` raises a limit",
    ));
    found.extend(tenants_overlap(listed, |_| true));
    found.extend(tenants_unreported(listed));
    let name = |tenant: &pb::Tenant| tenant.name.clone();
    found.extend(problem(
        "tenants whose deletion has not ended",
        listed.tenants.iter().filter(|it| it.is_deleting).map(name),
        "unless the deletion is still running, repeat `instarctl tenant delete`",
    ));
    found.extend(problem(
        "tenants without a user",
        listed.tenants.iter().filter(|it| it.users.is_empty() && !it.is_deleting).map(name),
        "grant each tenant's role to a user; if the role was deleted, run `instarctl tenant delete \
         --keep-keys` and `tenant create`",
    ));
    if found.is_empty() {
        let summary = format!(
            "all tenants ({}) are within their limits, and the limits together fit in the quota",
            listed.tenants.len()
        );
        found.push(Finding::Ok(summary));
    }
    found
}

/// The modules that a tenant's users can call: under their prefix, or by their role.
pub fn modules_of_tenant<'m>(
    tenant: &'m pb::Tenant,
    modules: &'m [pb::ModuleStatus],
) -> impl Iterator<Item = &'m pb::ModuleStatus> {
    modules.iter().filter(|module| {
        let Some(settings) = &module.settings else { return false };
        let mount = settings.mount().as_bytes();
        let is_mounted = !mount.is_empty()
            && (mount.starts_with(&tenant.prefix) || tenant.prefix.starts_with(mount));
        is_mounted
            || settings.permissions.iter().flat_map(|it| &it.roles).any(|it| it.role == tenant.name)
    })
}

/// Reports limits that together allow more than the cluster's quota.
pub fn tenants_exceed_quota(
    listed: &pb::ListTenantsResponse,
    modules: &[pb::ModuleStatus],
    quota_bytes: i64,
) -> Option<Finding> {
    let limits = listed.tenants.iter().flat_map(|tenant| tenant.limits);
    let sum: u128 = limits.map(|it| u128::from(it.bytes) + u128::from(it.history_bytes)).sum();
    // Updates may exceed both limits by a tenth.
    let in_modules = |it: &pb::Tenant| {
        modules_of_tenant(it, modules).count() as u128
            * u128::from(it.limits.unwrap_or_default().bytes)
    };
    let most = sum + sum / 10 + listed.tenants.iter().map(in_modules).sum::<u128>();
    let quota = u128::try_from(quota_bytes).ok().filter(|quota| (1..most).contains(quota))?;
    Some(Finding::Problem(
        format!(
            "the tenants may use {} MiB together, including their data in modules and the 10 % by \
             which updates may exceed a limit, but the quota is {} MiB: if they fill the quota, no \
             client can write",
            most >> 20,
            quota >> 20
        ),
        "lower --max-bytes and --max-history with `instarctl tenant set`, or raise --quota-backend-bytes",
    ))
}

/// Reports roles that cover another tenant's keys, if `concerns` holds for the name of either tenant.
pub fn tenants_overlap(
    listed: &pb::ListTenantsResponse,
    concerns: impl Fn(&str) -> bool,
) -> Option<Finding> {
    let all = listed
        .tenants
        .iter()
        .flat_map(|tenant| tenant.overlaps.iter().map(move |it| (&tenant.name, it)));
    problem(
        "tenants can read or write each other's keys",
        all.filter(|(name, it)| concerns(name) || concerns(&it.tenant)).map(|(name, it)| {
            format!("{name} can access the keys of {} (by the role {:?})", it.tenant, it.role)
        }),
        "see `instarctl role get ROLE`, and revoke that permission",
    )
}

/// Says whose part of the status is missing.
pub fn tenants_unreported(listed: &pb::ListTenantsResponse) -> Option<Finding> {
    let why = match &listed.unreported_members[..] {
        _ if listed.tenants.is_empty() => return None,
        [] => return None,
        members => format!("no report from {}", members.join(", ")),
    };
    Some(not_checked("the tenants' connections and refusals", &why))
}

/// One finding for all tenants that have a problem, if any has.
fn problem(
    title: &str,
    cases: impl Iterator<Item = String>,
    advice: &'static str,
) -> Option<Finding> {
    let cases = Vec::from_iter(cases);
    let summary = match cases.split_at(cases.len().min(NAMED_TENANTS)) {
        ([], _) => return None,
        (named, []) => format!("{title}: {}", named.join(", ")),
        (named, rest) => format!("{title}: {} and {} more", named.join(", "), rest.len()),
    };
    Some(Finding::Problem(summary, advice))
}

fn refused(tenant: &pb::Tenant) -> Option<String> {
    let refusals = tenant.members.iter().flat_map(|member| &member.refusals);
    let limits = Vec::from_iter(BTreeSet::from_iter(refusals.map(|it| &it.limit[..])));
    if limits.is_empty() { None } else { Some(format!("{} ({})", tenant.name, limits.join(", "))) }
}

fn nearly_full(tenant: &pb::Tenant) -> Option<String> {
    let (limits, usage) = (tenant.limits?, tenant.usage?);
    let mut all = vec![
        ("bytes", usage.bytes, limits.bytes),
        ("history", usage.history_bytes, limits.history_bytes),
        ("keys", usage.keys, limits.keys),
        ("leases", usage.leases, limits.leases),
    ];
    for member in &tenant.members {
        all.push(("connections", member.connections, member.connection_limit));
        all.push(("watchers", member.watchers, limits.watchers));
    }
    all.extend(tenant.modules.iter().map(|it| ("bytes in a module", it.bytes, limits.bytes)));
    let percents =
        all.into_iter().map(|(name, used, most)| (used.saturating_mul(100) / most.max(1), name));
    let (percent, limit) = percents.max()?;
    (percent >= FULL_PERCENT).then(|| format!("{} ({percent} % of its {limit})", tenant.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(keys: u64, quota_mib: i64, is_enforced: bool) -> Vec<String> {
        let limits = pb::TenantLimits {
            bytes: 60 << 20,
            history_bytes: 40 << 20,
            keys: 10,
            leases: 1,
            ..Default::default()
        };
        let usage = Some(pb::TenantUsage { keys, ..Default::default() });
        let red = pb::Tenant {
            name: "red".to_owned(),
            limits: Some(limits),
            usage,
            users: vec!["alice".to_owned()],
            ..Default::default()
        };
        let listed = pb::ListTenantsResponse {
            tenants: vec![red],
            is_enforced,
            has_status: true,
            ..Default::default()
        };
        tenants(&listed, &[], quota_mib << 20).iter().map(Finding::line).collect()
    }

    #[test]
    fn reports_limits_above_the_quota_full_tenants_and_missing_authentication() {
        for quota_mib in [110, -1] {
            assert!(
                matches!(&lines(7, quota_mib, true)[..], [line] if line.starts_with("ok all tenants (1)"))
            );
        }
        assert!(lines(7, 109, true)[0].starts_with("MEND the tenants may use 110 MiB together"));
        assert_eq!(lines(8, 110, true), ["MEND tenants near a limit: red (80 % of its keys)"]);
        assert!(lines(7, 110, false)[0].starts_with("MEND authentication is off"));
        assert_eq!(tenants(&pb::ListTenantsResponse::default(), &[], 1), []);
    }

    #[test]
    fn finding_names_each_affected_tenant() {
        let tenant = |(name, is_deleting): (&str, bool)| pb::Tenant {
            name: name.to_owned(),
            is_deleting,
            ..Default::default()
        };
        let all = [("a", true), ("b", false), ("c", true), ("d", false)].map(tenant).into();
        let listed = pb::ListTenantsResponse {
            tenants: all,
            is_enforced: true,
            has_status: true,
            ..Default::default()
        };
        assert_eq!(
            Vec::from_iter(tenants(&listed, &[], 0).iter().map(Finding::line)),
            [
                "MEND tenants whose deletion has not ended: a, c",
                "MEND tenants without a user: b, d",
            ]
        );
    }
}
