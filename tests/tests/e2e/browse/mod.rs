//! Tests of the Browse service and of `instar.v1.Cluster`.

mod members;
mod model;
mod scans;

use anyhow::{Result, bail, ensure};
use proto::etcdserverpb as pb;
use tests::case::{Case, TestContext};
use tests::client::Client;
use tests::cluster::{ClusterSpec, Member};
use tonic::{Code, Response, Status, Streaming};

use self::members::any_member_reports_status_and_transfers_leadership;
use self::model::results_match_a_model;
use self::scans::scans_wait_for_the_client_and_end_with_it;
use crate::browse;

pub use members::browsing_works_in_a_mixed_cluster;

pub const CASES: &[Case] = &tests::cases![
    browse::results_match_a_model: main,
    browse::scans_wait_for_the_client_and_end_with_it,
    browse::any_member_reports_status_and_transfers_leadership,
];

fn spec(ctx: &TestContext, members: usize) -> ClusterSpec {
    ClusterSpec::new(ctx.subject, members, &ctx.directory).flag("bcrypt-cost", 4)
}

/// A new connection to a member, with this token instead of the member's.
fn connect(member: &Member, token: Option<&str>) -> Client {
    let client = member.target().connect();
    token.map_or_else(|| client.clone(), |token| client.with_token(token))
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

/// Returns the token of root.
async fn enable_auth(client: &Client) -> Result<String> {
    client.add_user("root", "root").await?;
    client.auth.clone().auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(client.authenticate("root", "root").await?)
}
