//! `module logs` and `module top`: the logs and resource usage of modules on one member.

use std::io::IsTerminal as _;
use std::time::Duration;

use comfy_table::{CellAlignment, Table};
use instar_config::logging::one_line;
use proto::instar::v1 as pb;

use super::name;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::support::interrupts::interrupted;
use crate::commands::{connect_without_deadline, no_arguments, rpc};
use crate::failure::Failure;
use crate::output::{Format, Object, array, line, redraw};

pub async fn logs(mut invocation: Invocation) -> Result<(), Failure> {
    let request = pb::ModuleLogsRequest {
        name: name(&invocation)?,
        follow: invocation.flag("follow"),
        tail: u32::try_from(invocation.integer("tail"))
            .map_err(|_| Failure::arguments("--tail must be a number of lines"))?,
    };
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    tokio::select! {
        result = print_logs(&client, output.format, request) => result,
        result = interrupted() => result,
    }
}

/// Prints a module's log lines until the server ends the stream.
pub(super) async fn print_logs(
    client: &Client,
    format: Format,
    request: pb::ModuleLogsRequest,
) -> Result<(), Failure> {
    let mut pages = rpc!(client, Read, module.logs(request))?;
    loop {
        let Some(page) = pages.message().await? else { return Ok(()) };
        if page.dropped > 0 {
            err_line!(
                "{} lines were dropped because they were logged faster than they were read",
                page.dropped
            );
        }
        for logged in &page.lines {
            let pb::ModuleLogLine { level, text, index } = logged;
            match format {
                Format::Json => {
                    let logged = Object::new().quoted("level", level).quoted("text", text);
                    line(logged.raw("index", index).end())?;
                }
                _ => line(format!("{:5} {}", level.to_uppercase(), one_line(text)))?,
            }
        }
    }
}

pub async fn top(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let interval = invocation.duration("interval").max(Duration::from_millis(100));
    let rounds = invocation.integer("count");
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    tokio::select! {
        result = print_rates(&client, output.format, interval, rounds) => result,
        result = interrupted() => result,
    }
}

async fn print_rates(
    client: &Client,
    format: Format,
    interval: Duration,
    mut rounds: i64,
) -> Result<(), Failure> {
    let mut before = statistics(client).await?;
    let clears = format != Format::Json && std::io::stdout().is_terminal();
    loop {
        tokio::time::sleep(interval).await;
        let after = statistics(client).await?;
        let rates = rates(&before, &after, interval);
        match format {
            Format::Json => line(json(&rates))?,
            _ if clears => redraw(&text(&rates))?,
            _ => line(text(&rates))?,
        }
        before = after;
        rounds -= 1;
        if rounds == 0 {
            return Ok(());
        }
    }
}

pub(crate) async fn statistics(client: &Client) -> Result<Vec<pb::ModuleWork>, Failure> {
    Ok(rpc!(client, Read, module.statistics(pb::ModuleStatisticsRequest {}))?.works)
}

/// The usage of one module export during an interval.
#[derive(Debug, PartialEq)]
pub(crate) struct Rate {
    name: String,
    export: String,
    pub(crate) runs: u64,
    failures: u64,
    runs_per_s: f64,
    /// The share of the apply thread's time.
    busy_percent: f64,
    us_per_run: f64,
    fuel_per_run: f64,
}

pub(crate) fn rates(
    before: &[pb::ModuleWork],
    after: &[pb::ModuleWork],
    took: Duration,
) -> Vec<Rate> {
    let seconds = took.as_secs_f64().max(1e-3);
    let rate = |now: &pb::ModuleWork| {
        let is_same = |it: &&pb::ModuleWork| it.name == now.name && it.export == now.export;
        let then = before.iter().find(is_same).cloned().unwrap_or_default();
        // The counters reset when the member restarts.
        let since = |now: u64, then: u64| now.checked_sub(then).unwrap_or(now);
        let runs = since(now.runs, then.runs);
        let time_us = since(now.time_us, then.time_us) as f64;
        let per_run = |sum: f64| if runs == 0 { 0.0 } else { sum / runs as f64 };
        Rate {
            name: now.name.clone(),
            export: now.export.clone(),
            runs,
            failures: since(now.failures, then.failures),
            runs_per_s: runs as f64 / seconds,
            busy_percent: time_us / 1e4 / seconds,
            us_per_run: per_run(time_us),
            fuel_per_run: per_run(since(now.fuel, then.fuel) as f64),
        }
    };
    after.iter().map(rate).collect()
}

pub(crate) fn text(rates: &[Rate]) -> String {
    if rates.is_empty() {
        return "no module has run on this member since it started".to_owned();
    }
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header([
        "MODULE", "EXPORT", "RUNS/S", "BUSY %", "US/RUN", "FUEL/RUN", "RUNS", "FAILURES",
    ]);
    for rate in rates {
        table.add_row([
            rate.name.clone(),
            rate.export.clone(),
            format!("{:.1}", rate.runs_per_s),
            format!("{:.1}", rate.busy_percent),
            format!("{:.0}", rate.us_per_run),
            format!("{:.0}", rate.fuel_per_run),
            rate.runs.to_string(),
            rate.failures.to_string(),
        ]);
    }
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// Compares the fuel of an average run of each export with the limit for one request.
pub(crate) fn fuel_shares(rates: &[Rate], limit: u64) -> String {
    let share = |Rate { export, fuel_per_run, .. }: &Rate| {
        format!("{export} {:.2} %", 100.0 * fuel_per_run / limit as f64)
    };
    let shares = Vec::from_iter(rates.iter().map(share)).join(", ");
    format!("Fuel per run, of the {limit} that --fuel allows for a request: {shares}")
}

pub(crate) fn json(rates: &[Rate]) -> String {
    let rate = |rate: &Rate| {
        Object::new()
            .quoted("name", &rate.name)
            .quoted("export", &rate.export)
            .raw("runs", rate.runs)
            .raw("failures", rate.failures)
            .raw("runs_per_s", format_args!("{:.3}", rate.runs_per_s))
            .raw("busy_percent", format_args!("{:.3}", rate.busy_percent))
            .raw("us_per_run", format_args!("{:.3}", rate.us_per_run))
            .raw("fuel_per_run", format_args!("{:.1}", rate.fuel_per_run))
            .end()
    };
    array(rates.iter().map(rate).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(runs: u64, fuel: u64, time_us: u64) -> pb::ModuleWork {
        let (name, export) = ("m".to_owned(), "call".to_owned());
        pb::ModuleWork { name, export, runs, failures: 1, fuel, time_us }
    }

    #[test]
    fn rates_cover_the_interval_between_samples() {
        let two = Duration::from_secs(2);
        let found = rates(&[work(10, 100, 1_000)], &[work(30, 500, 21_000)], two);
        let [rate] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!((rate.runs, rate.failures, rate.runs_per_s), (20, 0, 10.0));
        assert_eq!((rate.us_per_run, rate.fuel_per_run, rate.busy_percent), (1000.0, 20.0, 1.0));
        // The member restarted, which reset its counters.
        assert_eq!(rates(&[work(10, 100, 1_000)], &[work(4, 8, 40)], two)[0].runs, 4);
        assert!(
            fuel_shares(&found, 80)
                .ends_with("of the 80 that --fuel allows for a request: call 25.00 %")
        );
        assert!(text(&found).contains("1000"), "{}", text(&found));
    }
}
