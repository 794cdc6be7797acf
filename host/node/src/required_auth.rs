//! `--require-auth`: turns authentication on before a member serves its first client.
//!
//! Each step can be repeated, so members that start together need no coordination.

use std::time::Duration;

use instar_storage::Views;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};

use crate::{Node, kv_requests};

const ROOT: &str = "root";
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns once authentication is on. Call it after the member has caught up.
pub async fn turn_on(node: &Node, views: &Views) {
    // A state that cannot be read is being repaired, and is read again.
    let is_on = || instar_apply::auth_state::is_enabled(&views.latest()).unwrap_or(false);
    while !is_on() {
        let mut errors = Vec::new();
        for step in steps() {
            match node.own_handle().propose(kv_requests::etcd(step)).await {
                Ok(outcome) => errors.extend(outcome.response.err().map(|it| it.message)),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if is_on() {
            return tracing::info!("turned authentication on, because of --require-auth");
        }
        tracing::warn!(errors = errors.join("; "), "cannot turn authentication on yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn steps() -> [InternalRaftRequest; 4] {
    let options = Some(UserAddOptions { no_password: true });
    let role = pb::AuthRoleAddRequest { name: ROOT.into() };
    let user = pb::AuthUserAddRequest { name: ROOT.into(), options, ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    [
        InternalRaftRequest { auth_role_add: Some(role), ..Default::default() },
        InternalRaftRequest { auth_user_add: Some(user), ..Default::default() },
        InternalRaftRequest { auth_user_grant_role: Some(grant), ..Default::default() },
        InternalRaftRequest { auth_enable: Some(pb::AuthEnableRequest {}), ..Default::default() },
    ]
}
