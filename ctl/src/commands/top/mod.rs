//! `top`: which clients and keys cause the load on the cluster, and what takes its space.

mod advice;
mod follow;
mod sizes;
mod source;
mod tenants;
mod terminal;
mod text;
mod traffic;

use proto::instar::v1 as pb;
use proto::instar::v1::top_request::{By, Sort};

pub use self::sizes::measure;
use super::no_arguments;
use super::support::interrupts::interrupted;
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::failure::Failure;
use crate::output::Format;
use crate::settings::Settings;

const VIEWS: [(&str, By); 5] = [
    ("client", By::Client),
    ("tenant", By::Client),
    ("prefix", By::Prefix),
    ("method", By::Method),
    ("key", By::Key),
];
const ORDERS: [(&str, Sort); 10] = [
    ("load", Sort::Work),
    ("requests", Sort::Requests),
    ("in", Sort::BytesIn),
    ("out", Sort::BytesOut),
    ("time", Sort::ServerTime),
    ("queue", Sort::QueueTime),
    ("refused", Sort::Refused),
    ("watchers", Sort::Watchers),
    ("lag", Sort::Lag),
    ("leases", Sort::Leases),
];

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let settings = Settings::read(&mut invocation)?;
    if let format @ (Format::Fields | Format::Protobuf) = settings.output.format {
        return Err(format.unsupported());
    }
    let keeps_running = !invocation.flag("once") && invocation.text("by") != "size";
    let result = tokio::select! {
        result = terminal::quit(), if keeps_running => result,
        result = show(&invocation, &settings) => result,
        result = interrupted() => result,
    };
    result.map_err(advice::explain)
}

async fn show(invocation: &Invocation, settings: &Settings) -> Result<(), Failure> {
    let given = |flag| invocation.is_given(flag).then(|| invocation.text(flag));
    let client = given("client");
    let user_agent = given("user-agent");
    let prefix = to_bytes(&invocation.text("prefix"));
    let limit = u32::try_from(invocation.unsigned("limit")).unwrap_or(u32::MAX);
    if invocation.flag("follow") {
        reject(invocation, &["by", "sort", "limit", "once", "interval"], "with --follow")?;
        let writes_only = invocation.flag("writes-only");
        let request = pb::FollowRequest { prefix, client, user_agent, writes_only };
        return follow::run(invocation, settings, request).await;
    }
    reject(invocation, &["writes-only", "cluster"], "without --follow")?;
    if invocation.text("by") == "size" {
        reject(invocation, &["sort", "client", "user-agent", "interval"], "with --by size")?;
        return sizes::run(invocation, settings, pb::SizesRequest { prefix, limit }).await;
    }
    let by = choice(invocation, "by", &VIEWS).map_err(|it| it.map(|text| format!("{text}, size")));
    let by = by?.into();
    let sort = choice(invocation, "sort", &ORDERS)?.into();
    let request = pb::TopRequest { by, sort, limit, prefix, client, user_agent };
    traffic::run(invocation, settings, request).await
}

fn choice<T: Copy>(invocation: &Invocation, flag: &str, all: &[(&str, T)]) -> Result<T, Failure> {
    let chosen = all.iter().find(|(name, _)| *name == invocation.text(flag));
    chosen.map(|(_, value)| *value).ok_or_else(|| {
        let names = Vec::from_iter(all.iter().map(|(name, _)| *name));
        Failure::arguments(format!("--{flag} must be one of {}", names.join(", ")))
    })
}

/// Fails if a flag is given that would have no effect.
fn reject(invocation: &Invocation, flags: &[&str], when: &str) -> Result<(), Failure> {
    match flags.iter().find(|flag| invocation.is_given(flag)) {
        Some(flag) => Err(Failure::arguments(format!("--{flag} cannot be used {when}"))),
        None => Ok(()),
    }
}
