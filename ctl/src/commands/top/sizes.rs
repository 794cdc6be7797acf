//! `top --by size`: shows what uses the database's space. It reads all data, so it runs once and does not refresh.

use std::cmp::Reverse;
use std::time::Duration;

use indicatif::ProgressBar;
use instar_config::logging::printable;
use proto::instar::v1 as pb;

use super::text::{self, ESTIMATES, marked, rate, table};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::go::size;
use crate::output::{Format, Object, array, line, module_usage};
use crate::settings::Settings;

/// The rows of the lists after the first, unless `--limit` is given. All four then fit a screen.
const SHORT_LIST: usize = 5;
const MODULES_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn run(
    invocation: &Invocation,
    settings: &Settings,
    request: pb::SizesRequest,
) -> Result<(), Failure> {
    let client = Client::connect(settings, Some(invocation.duration("command-timeout"))).await?;
    let bar = ProgressBar::new(100);
    let sizes = measure(&client, request, |progress| bar.set_position((progress * 100.0) as u64));
    let sizes = sizes.await;
    bar.finish_and_clear();
    let rows = if invocation.is_given("limit") { usize::MAX } else { SHORT_LIST };
    let (sizes, modules) = sizes?;
    line(if settings.output.format == Format::Json {
        json(&sizes, &modules)
    } else {
        screen(&sizes, &modules, rows)
    })
}

/// Reports progress. Returns the sizes of the keys, and unless a prefix is given the modules, with
/// the largest first.
pub async fn measure(
    client: &Client,
    request: pb::SizesRequest,
    report: impl Fn(f64),
) -> Result<(pb::SizesResponse, Vec<pb::ModuleStatus>), Failure> {
    let has_prefix = !request.prefix.is_empty();
    let sizes = measure_keys(client, request, report).await?;
    if has_prefix {
        return Ok((sizes, Vec::new()));
    }
    client.restart_timeout(MODULES_TIMEOUT);
    let mut modules = match rpc!(client, Read, module.list(pb::ListModulesRequest {})) {
        Ok(listed) => listed.modules,
        // Unlike the keys, they need a leader and a voter.
        Err(why) => {
            err_line!("Warning: the modules are not counted: {why}");
            Vec::new()
        }
    };
    modules.sort_by_key(|module| Reverse(instar_doctor::module_bytes(module)));
    Ok((sizes, modules))
}

async fn measure_keys(
    client: &Client,
    request: pb::SizesRequest,
    report: impl Fn(f64),
) -> Result<pb::SizesResponse, Failure> {
    let mut responses = rpc!(client, Read, load.sizes(request))?;
    while let Some(response) = responses.message().await? {
        if response.total.is_some() {
            return Ok(response);
        }
        report(response.progress);
    }
    Err(Failure::error("the server ended the scan without a result"))
}

fn modules_table(modules: &[pb::ModuleStatus]) -> String {
    let row = |module: &pb::ModuleStatus| {
        let usage = module.usage.clone().unwrap_or_default();
        let measured = match &usage.contents {
            Some(it) => [
                it.private_rows.to_string(),
                size(it.private_bytes),
                format!("{} ({})", it.request_ids, size(it.request_id_bytes)),
            ],
            None => ["?"; 3].map(str::to_owned),
        };
        let activity = [usage.waiting_calls.to_string(), module_usage::calls(&usage)];
        [&[module.name.clone()][..], &measured, &activity].concat()
    };
    let header = ["MODULE", "ROWS", "PRIVATE", "REQUEST IDS", "WAITING", "CALLS"];
    table(&header, modules.iter().map(row))
}

fn screen(sizes: &pb::SizesResponse, modules: &[pb::ModuleStatus], rows: usize) -> String {
    let total = sizes.total.clone().unwrap_or_default();
    let summary = format!(
        "revision {}: {} {} with {}, and {} of history",
        sizes.revision,
        total.keys,
        if total.keys == 1 { "key" } else { "keys" },
        size(total.live_bytes),
        size(total.history_bytes)
    );
    let prefix = |it: &pb::PrefixSize| {
        let name = marked(text::key(&it.prefix), it.is_estimate);
        let live = size(it.live_bytes);
        let history = size(it.history_bytes);
        vec![name, it.keys.to_string(), live, history, rate(it.revisions_per_second)]
    };
    let key = |it: &pb::KeySize| vec![printable(&it.key), size(it.bytes), it.version.to_string()];
    let lease = |it: &pb::LeaseSize| {
        let name = marked(format!("{:016x}", it.id), it.is_estimate);
        vec![name, it.keys.to_string(), printable(&it.key)]
    };
    let header = ["PREFIX", "KEYS", "LIVE", "HISTORY", "REVISIONS/S"];
    let mut parts = vec![summary, table(&header, sizes.prefixes.iter().map(prefix))];
    if !modules.is_empty() {
        parts.push(modules_table(modules));
    }
    let mut add = |title: &str, header: [&str; 3], all: Vec<Vec<String>>| {
        if !all.is_empty() {
            parts.push(format!("{title}\n{}", table(&header, all.into_iter().take(rows))));
        }
    };
    let header = ["KEY", "SIZE", "VERSION"];
    add("Largest keys", header, sizes.largest_keys.iter().map(key).collect());
    add("Most rewritten keys", header, sizes.most_rewritten_keys.iter().map(key).collect());
    let header = ["LEASE", "KEYS", "ONE OF THEM"];
    add("Leases with the most keys", header, sizes.leases.iter().map(lease).collect());
    let has_estimate = sizes.prefixes.iter().any(|prefix| prefix.is_estimate);
    if has_estimate || sizes.leases.iter().any(|lease| lease.is_estimate) {
        parts.push(ESTIMATES.to_owned());
    }
    parts.join("\n\n")
}

fn json(sizes: &pb::SizesResponse, modules: &[pb::ModuleStatus]) -> String {
    let module = |it: &pb::ModuleStatus| {
        Object::new()
            .quoted("name", &it.name)
            .raw("usage", module_usage::json(it.usage.as_ref()))
            .end()
    };
    let prefix = |it: &pb::PrefixSize| {
        Object::new()
            .quoted("prefix", &printable(&it.prefix))
            .raw("keys", it.keys)
            .raw("live_bytes", it.live_bytes)
            .raw("history_bytes", it.history_bytes)
            .raw("revisions_per_second", format_args!("{:.2}", it.revisions_per_second))
            .raw("is_estimate", it.is_estimate)
            .end()
    };
    let key = |it: &pb::KeySize| {
        let named = Object::new().quoted("key", &printable(&it.key));
        named.raw("bytes", it.bytes).raw("version", it.version).end()
    };
    let lease = |it: &pb::LeaseSize| {
        let counted = Object::new().raw("id", it.id).raw("keys", it.keys);
        counted.quoted("key", &printable(&it.key)).raw("is_estimate", it.is_estimate).end()
    };
    Object::new()
        .raw("revision", sizes.revision)
        .raw("total", prefix(&sizes.total.clone().unwrap_or_default()))
        .raw("prefixes", array(sizes.prefixes.iter().map(prefix).collect()))
        .raw("largest_keys", array(sizes.largest_keys.iter().map(key).collect()))
        .raw("most_rewritten_keys", array(sizes.most_rewritten_keys.iter().map(key).collect()))
        .raw("leases", array(sizes.leases.iter().map(lease).collect()))
        .raw("modules", array(modules.iter().map(module).collect()))
        .end()
}
