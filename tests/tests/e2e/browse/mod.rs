//! Tests of the Browse service and of `instar.v1.Cluster`.

mod members;
mod model;
mod scans;

use anyhow::{Result, bail, ensure};
use proto::etcdserverpb as pb;
use proto::instar::v1::browse_client::BrowseClient;
use tests::case::{Case, TestContext, Verdict};
use tests::client::{Client, Service, Token};
use tests::cluster::{ClusterSpec, Member};
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Response, Status, Streaming};

use self::members::any_member_reports_status_and_transfers_leadership;
use self::model::results_match_a_model;
use self::scans::scans_wait_for_the_client_and_end_with_it;
use crate::browse;

pub use members::browsing_works_in_a_mixed_cluster;

pub const CASES: &[Case] = &tests::cases![
    browse::results_match_a_model,
    browse::scans_wait_for_the_client_and_end_with_it,
    browse::any_member_reports_status_and_transfers_leadership,
];

fn only_instar() -> Result<Verdict> {
    Ok(Verdict::Skipped("etcd has no such service".to_owned()))
}

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(ctx.subject, members, &ctx.directory).flag("bcrypt-cost", 4)
}

/// A new connection to a member.
fn connect(member: &Member, token: Option<&str>) -> Service {
    let channel = member.target().endpoint.connect_lazy();
    InterceptedService::new(channel, token.map(Token::new).unwrap_or_default())
}

fn browser(member: &Member, token: Option<&str>) -> BrowseClient<Service> {
    BrowseClient::new(connect(member, token))
}

/// Reads a stream to its end.
async fn collect<T>(opened: Result<Response<Streaming<T>>, Status>) -> Result<Vec<T>, Status> {
    let (mut stream, mut messages) = (opened?.into_inner(), Vec::new());
    while let Some(message) = stream.message().await? {
        messages.push(message);
    }
    Ok(messages)
}

fn must_fail<T>(result: Result<T, Status>, code: Code, part: &str) -> Result<()> {
    let Err(status) = result else { bail!("a call succeeded instead of failing with {part:?}") };
    ensure!(status.code() == code && status.message().contains(part), "no {part:?} in {status}");
    Ok(())
}

/// Adds a user whose password, and whose only role, are its name.
async fn add_user(client: &Client, name: &str) -> Result<()> {
    let (mut auth, name) = (client.auth.clone(), || name.to_owned());
    auth.role_add(pb::AuthRoleAddRequest { name: name() }).await?;
    let user = pb::AuthUserAddRequest { name: name(), password: name(), ..Default::default() };
    auth.user_add(user).await?;
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name(), role: name() }).await?;
    Ok(())
}

/// Returns the token of root.
async fn enable_auth(client: &Client) -> Result<String> {
    add_user(client, "root").await?;
    client.auth.clone().auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(client.authenticate("root", "root").await?)
}
