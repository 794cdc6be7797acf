//! `tenant delete`. It deletes the tenant's keys and leases with ordinary requests, page by page,
//! so that watchers and modules see the deletions, and other clients wait for at most one page.
//!
//! Invariant: every step can be repeated, so running the command again resumes it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcdserverpb::{
    AuthUserGetRequest, DeleteRangeRequest, DeleteRangeResponse, LeaseRevokeRequest, RangeRequest,
};
use proto::instar::v1::Tenant;
use proto::instar::v1::change_tenant_request::Action;
use proto::prefix_end;

use super::{change, connect_for_tenants, find, modules_of, name, request};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::confirm::confirm;
use crate::commands::support::paged_delete::delete_in_pages;
use crate::commands::support::size::size_text;
use crate::failure::{Cause, Failure};
use crate::go;
use crate::output::{Format, Object, line};

const CONCURRENT_REVOCATIONS: usize = 32;

pub async fn delete(mut invocation: Invocation) -> Result<(), Failure> {
    let name = name(&invocation)?;
    let timeout = invocation.duration("command-timeout");
    let (client, format) = connect_for_tenants(&mut invocation).await?;
    let tenant = find(&client, &name).await?.tenants.pop().unwrap_or_default();
    let keeps_keys = invocation.flag("keep-keys");
    let (mut keys, mut leases) = (0, 0);
    if keeps_keys {
        while change(&client, request(Action::Release, &name)).await?.more {
            client.restart_timeout(timeout);
        }
    } else {
        for module in modules_of(&client, &tenant).await? {
            err_line!(
                "Warning: the module {module} keeps what the tenant has stored in it: see `instarctl module list`."
            );
        }
        warn_of_other_roles(&client, &tenant).await?;
        if !invocation.flag("yes") {
            let usage = tenant.usage.unwrap_or_default();
            let question = format!(
                "Delete the role {name}, all keys under {} (keys: {}, size: {}) and its leases ({})?",
                go::quote(&tenant.prefix),
                usage.keys,
                size_text(usage.bytes),
                usage.leases
            );
            confirm(&question, "nothing was deleted").await?;
        }
        client.restart_timeout(timeout);
        change(&client, request(Action::BeginDeletion, &name)).await?;
        let steps = async {
            keys = delete_keys(&client, &tenant.prefix, timeout).await?;
            leases = revoke_leases(&client, &name, timeout).await?;
            check_empty(&client, &tenant.prefix).await?;
            change(&client, request(Action::FinishDeletion, &name)).await
        };
        let resume = format!(
            "the tenant's writes stay refused: `instarctl tenant delete {name}` resumes the deletion"
        );
        steps.await.map_err(|failure| failure.with_hint(resume))?;
    }
    line(match format {
        Format::Json => Object::new()
            .quoted("name", &name)
            .raw("deleted_keys", keys)
            .raw("revoked_leases", leases)
            .end(),
        _ if keeps_keys => {
            format!("Tenant {name} deleted. Its keys, leases and role stay, without limits.")
        }
        _ => format!("Tenant {name} deleted, with its role, keys ({keys}) and leases ({leases})."),
    })
}

/// Returns the number of deleted keys.
async fn delete_keys(client: &Client, prefix: &Bytes, timeout: Duration) -> Result<i64, Failure> {
    let all =
        DeleteRangeRequest { key: prefix.clone(), range_end: prefix_end(prefix), prev_kv: false };
    let mut done = DeleteRangeResponse::default();
    delete_in_pages(client, all, timeout, &mut done).await?;
    Ok(done.deleted)
}

/// A user with another role is an ordinary one afterwards.
async fn warn_of_other_roles(client: &Client, tenant: &Tenant) -> Result<(), Failure> {
    for name in &tenant.users {
        let user = rpc!(client, Read, auth.user_get(AuthUserGetRequest { name: name.clone() }))?;
        if let Some(role) = user.roles.iter().find(|role| **role != tenant.name) {
            err_line!(
                "Warning: the user {name:?} keeps the role {role:?}, and will have no limits: delete that user too."
            );
        }
    }
    Ok(())
}

/// Root and modules can still write under the prefix, and repeating the deletion would not stop them.
async fn check_empty(client: &Client, prefix: &Bytes) -> Result<(), Failure> {
    let (key, range_end) = (prefix.clone(), prefix_end(prefix));
    let first = RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
    match rpc!(client, Read, kv.range(first))?.kvs.first() {
        None => Ok(()),
        Some(left) => Err(Failure::error(format!(
            "root or a module has written {} during the deletion: stop that client or disable that module first",
            go::quote(&left.key)
        ))),
    }
}

/// Returns the number of revoked leases.
async fn revoke_leases(client: &Client, name: &str, timeout: Duration) -> Result<usize, Failure> {
    let revoke = |id| async move {
        client.restart_timeout(timeout);
        match rpc!(client, Idempotent, lease.lease_revoke(LeaseRevokeRequest { id })) {
            Ok(_) => Ok(1),
            Err(failure) if failure.cause == Cause::LeaseNotFound => Ok(0),
            Err(failure) => Err(failure),
        }
    };
    let (mut revoked, mut before) = (0, Vec::new());
    loop {
        let ids = find(client, name).await?.lease_ids;
        // While authentication is off, a lease that has ended stays in the list.
        if ids.is_empty() || ids == before {
            return Ok(revoked);
        }
        let results =
            stream::iter(ids.clone()).map(revoke).buffer_unordered(CONCURRENT_REVOCATIONS);
        revoked += results.try_collect::<Vec<usize>>().await?.iter().sum::<usize>();
        before = ids;
    }
}
