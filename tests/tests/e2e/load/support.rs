//! Clients that `top` can tell apart, and its views.

use anyhow::Result;
use proto::{etcdserverpb as pb, prefix_end};
use serde_json::Value;
use tests::client::{Client, Target};
use tests::cluster::Member;
use tests::ctl::Ctl;

pub const PASSWORD: &str = "a secret password";

/// A client whose user agent starts with `name`.
pub fn named(member: &Member, name: &str) -> Result<Client> {
    let Target { endpoint, token } = member.target();
    Ok(Target { endpoint: endpoint.user_agent(name)?, token }.connect())
}

/// The output of `top` with these space-separated flags.
pub async fn top(ctl: &Ctl, flags: &str) -> Result<Value> {
    ctl.json(&format!("top --once -w json {flags}")).await
}

pub fn watch_of(prefix: &str) -> pb::WatchCreateRequest {
    let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix.as_bytes()));
    pb::WatchCreateRequest { key, range_end, ..Default::default() }
}

/// Enables authentication with the users `root`, and `app`, who may use the keys under `/app/`.
pub async fn enable_auth(client: &Client) -> Result<()> {
    client.add_user("root", PASSWORD).await?;
    client.add_user("app", PASSWORD).await?;
    let perm = Some(proto::authpb::Permission {
        perm_type: proto::authpb::permission::Type::Readwrite.into(),
        key: "/app/".into(),
        range_end: "/app0".into(),
    });
    let mut auth = client.auth.clone();
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm })
        .await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}
