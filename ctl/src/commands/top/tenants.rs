//! `top --by tenant`: the rows of clients, added up by the tenants of their users.

use std::collections::BTreeMap;

use proto::instar::v1 as pb;
use proto::instar::v1::top_request::Sort;

/// The most rows that a member returns.
pub const CLIENT_ROWS: u32 = 1_000;
const NO_TENANT: &str = "(no tenant)";

/// Replaces the rows by at most `limit`, whose `client` is a tenant.
pub fn group(top: &mut pb::TopResponse, tenants: &[pb::Tenant], sort: Sort, limit: usize) {
    let users = tenants.iter().flat_map(|it| it.users.iter().map(|user| (&user[..], &it.name[..])));
    let users = BTreeMap::from_iter(users);
    let mut groups = BTreeMap::<&str, pb::TopRow>::new();
    for row in &top.rows {
        let name = match &row.client[..] {
            // The clients that were too many to tell apart.
            "" => "",
            client => users.get(client).unwrap_or(&NO_TENANT),
        };
        let group = groups.entry(name).or_default();
        name.clone_into(&mut group.client);
        group.is_estimate |= row.is_estimate;
        group.usage.get_or_insert_default().add(&row.usage.unwrap_or_default());
    }
    let mut rows = Vec::from_iter(groups.into_values());
    let value = |row: &pb::TopRow| row.usage.unwrap_or_default().sorted_by(sort);
    rows.sort_by(|one, other| value(other).total_cmp(&value(one)));
    rows.truncate(limit);
    top.rows = rows;
}
