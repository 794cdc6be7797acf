//! The causes that `doctor` names.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::{eventually, until};

use super::support::{PASSWORD, enable_auth, named, watch_of};
use crate::raw;

pub async fn doctor_names_the_client_and_the_prefix(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory);
    let spec = spec.flag("quota-backend-bytes", 24 << 20).flag("client-limits", "user:app:rate=1");
    let cluster = spec.start().await?;
    let member = &cluster.members[0];
    let client = named(member, "my-app")?;
    enable_auth(&client).await?;
    let token = client.authenticate("root", PASSWORD).await?;
    let (root, app) = (client.with_token(&token), client.as_user("app", PASSWORD).await?);
    let ctl = Ctl::instarctl()?.of(member).with_long_timeouts().as_user("root", PASSWORD);
    ctl.doctor_says("ok    the cluster is not overloaded").await?;

    // A watcher that reads nothing, and writes until the quota is reached.
    let mut request = raw::grpc_request(&member.address, "/etcdserverpb.Watch/Watch")?;
    request.headers_mut().insert("token", token.parse()?);
    request.headers_mut().insert("user-agent", "stuck".parse()?);
    let mut connection = raw::h2_connect(&member.address).await?.ready().await?;
    let (response, mut stream) = connection.send_request(request, false)?;
    let request_union = Some(RequestUnion::CreateRequest(watch_of("/jobs/")));
    stream.send_data(raw::framed(&pb::WatchRequest { request_union }.encode_to_vec()), false)?;
    let _unread = response.await?;
    let value = "v".repeat(1 << 20);
    for _ in 0..16 {
        root.put("/jobs/state", &value).await?;
    }
    root.put_concurrently("/jobs/", 50, 30).await?;
    until("the quota is reached", async || Ok(root.put("/jobs/state", &value).await.is_err()))
        .await?;
    for expected in [
        "revisions; the slowest belong to root (stuck) on /jobs/",
        "100 % of the data is in /jobs/: 51 keys with 1.0 MB, and ",
        "most of the data is history: run `compaction`",
    ] {
        ctl.doctor_says(expected).await?;
    }

    eventually("doctor finds the overload", async || {
        let gets = (0..200).map(|_| within(Duration::from_millis(200), app.get("/app/flag")));
        ensure!(join_all(gets).await.iter().any(Result::is_err));
        ctl.doctor_says("of the load is from app (my-app").await?;
        ctl.doctor_says(") on /app/\n      see `top`").await
    })
    .await?;
    Ok(Verdict::Passed)
}
