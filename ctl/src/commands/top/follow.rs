//! `top --follow`: prints the requests that members serve, as they end.

use futures_util::future::join_all;
use instar_config::logging::one_line;
use proto::instar::v1 as pb;
use serde_json::Value;

use super::advice::explain;
use super::text::time;
use crate::command_line::Invocation;
use crate::commands::cluster::endpoint;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::go::size;
use crate::output::{Format, line};
use crate::settings::Settings;

/// Runs until no endpoint is left.
pub async fn run(
    invocation: &Invocation,
    settings: &Settings,
    request: pb::FollowRequest,
) -> Result<(), Failure> {
    let endpoints = endpoint::endpoints(invocation, settings).await?;
    let follow = async |address: &String| {
        let client = endpoint::connect(invocation, settings, address).await?;
        let mut responses = rpc!(client, Read, load.follow(request.clone()))?;
        responses.message().await?;
        eprintln!("Following the requests that {address} serves");
        while let Some(pb::FollowResponse { lines, dropped }) = responses.message().await? {
            if dropped > 0 {
                eprintln!(
                    "{address} dropped {dropped} lines: they came faster than they were read"
                );
            }
            let is_json = settings.output.format == Format::Json;
            let shown = lines.iter().map(|it| if is_json { one_line(it) } else { summary(it) });
            line(Vec::from_iter(shown).join("\n"))?;
        }
        Ok::<_, Failure>(())
    };
    let report = async |address| {
        let followed = follow(address).await;
        if let Err(failure) = &followed
            && endpoints.len() > 1
            && !failure.message.is_empty()
        {
            eprintln!("Not following {address}: {}", explain(failure.clone()));
        }
        followed
    };
    join_all(endpoints.iter().map(report)).await.into_iter().collect()
}

/// The main fields of a line of the request log.
fn summary(json: &str) -> String {
    let fields: Value = serde_json::from_str(json).unwrap_or_default();
    let text = |name: &str| fields[name].as_str().unwrap_or_default();
    let number = |name: &str| fields[name].as_u64().unwrap_or_default();
    let dots = if text("range_end").is_empty() { "" } else { " .. " };
    let summary = format!(
        "{}  {:15}  {:20}  {:2}  {:>8}  {:>6} in  {:>6} out  {}{dots}{}",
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
