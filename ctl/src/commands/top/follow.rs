//! `top --follow`: prints the requests that members serve, as they end.

use std::time::Duration;

use futures_util::future::join_all;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;
use serde_json::Value;
use tonic::Streaming;

use super::advice::explain;
use super::text::time;
use crate::command_line::Invocation;
use crate::commands::cluster::endpoint;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::go::size;
use crate::output::{Format, line};
use crate::settings::Settings;

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if no endpoint can be followed. One that is lost later is followed again once it is back.
pub async fn run(
    invocation: &Invocation,
    settings: &Settings,
    request: pb::FollowRequest,
) -> Result<(), Failure> {
    // `explain` must not take an unimplemented member list for a missing load service.
    let endpoints = endpoint::endpoints(invocation, settings).await;
    let endpoints = endpoints.map_err(|failure| Failure { grpc_code: None, ..failure })?;
    if let Err(failure) = endpoints.require_all() {
        err_line!("Not following all members: {failure}");
    }
    let endpoints = endpoints.urls;
    let open = async |address: &String| {
        let client = endpoint::connect(invocation, settings, address).await?;
        let mut responses = rpc!(client, Read, load.follow(request.clone()))?;
        responses.message().await?;
        err_line!("Following the requests that {address} serves");
        Ok::<_, Failure>(responses)
    };
    let follow = async |address| {
        let opened = open(address).await;
        if let Err(failure) = &opened
            && endpoints.len() > 1
        {
            err_line!("Not following {address}: {}", explain(failure.clone()));
        }
        let mut responses = opened?;
        loop {
            let why = print_all(&mut responses, address, settings.output.format).await?;
            err_line!("Reconnecting to {address}, whose requests are missed meanwhile: {why}");
            responses = loop {
                tokio::time::sleep(RECONNECT_INTERVAL).await;
                if let Ok(responses) = open(address).await {
                    break responses;
                }
            };
        }
    };
    join_all(endpoints.iter().map(follow)).await.into_iter().collect()
}

/// Returns why the stream has ended. Fails only if the output does.
async fn print_all(
    responses: &mut Streaming<pb::FollowResponse>,
    address: &str,
    format: Format,
) -> Result<String, Failure> {
    loop {
        let pb::FollowResponse { lines, dropped } = match responses.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return Ok("the member is stopping".to_owned()),
            Err(status) => return Ok(Failure::from(status).message),
        };
        if dropped > 0 {
            err_line!("{address} dropped {dropped} lines: they came faster than they were read");
        }
        let show = if format == Format::Json { one_line } else { summary };
        line(Vec::from_iter(lines.iter().map(|it| show(it))).join("\n"))?;
    }
}

/// The main fields of a line of the request log.
fn summary(json: &str) -> String {
    let fields: Value = serde_json::from_str(json).unwrap_or_default();
    let text = |name: &str| fields[name].as_str().unwrap_or_default();
    let number = |name: &str| fields[name].as_u64().unwrap_or_default();
    let dots = if text("range_end").is_empty() { "" } else { " .. " };
    let unchanged = if fields["changed"] == false { " (changed nothing)" } else { "" };
    let summary = format!(
        "{}  {:15}  {:20}  {:2}  {:>8}  {:>6} in  {:>6} out  {}{dots}{}{unchanged}",
        text("time").get(11..23).unwrap_or_default(),
        text("client"),
        text("method"),
        text("result"),
        time(number("duration_us") as f64 / 1e6),
        size(number("request_bytes")),
        size(number("response_bytes")),
        text("key"),
        text("range_end"),
    );
    one_line(summary.trim_end())
}
