//! `top --by client`, `tenant`, `prefix`, `method` and `key`: the requests of the last seconds.

use std::io::IsTerminal as _;
use std::time::Duration;

use instar_config::logging::{one_line, printable};
use instar_doctor::member_name;
use proto::instar::v1 as pb;
use proto::instar::v1::top_request;
use unicode_width::UnicodeWidthStr as _;

use super::advice::explain;
use super::source::Source;
use super::terminal::{Size, shorten};
use super::text::{self, ESTIMATES, marked, rate, time};
use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::go;
use crate::output::{Format, Object, array, line, redraw};
use crate::settings::Settings;

const COLUMNS: [&str; 10] =
    ["LOAD", "REQ/S", "IN/S", "OUT/S", "TIME", "QUEUE", "REFUSED/S", "WATCHERS", "LAG", "LEASES"];
/// The columns from this one on are left out of a narrow terminal while they have only zeros.
const FIRST_OPTIONAL_COLUMN: usize = 6;
const SHORTEST_INTERVAL: Duration = Duration::from_millis(100);

/// What a row is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Client,
    Tenant,
    Prefix,
    Method,
    Key,
}

pub async fn run(
    invocation: &Invocation,
    settings: &Settings,
    request: pb::TopRequest,
) -> Result<(), Failure> {
    let once = invocation.flag("once");
    let is_json = settings.output.format == Format::Json;
    let is_screen = !once && !is_json && std::io::stdout().is_terminal();
    let mut source = Source::connect(settings, invocation.duration("command-timeout")).await?;
    let by = match request.by() {
        top_request::By::Client if invocation.text("by") == "tenant" => By::Tenant,
        top_request::By::Client => By::Client,
        top_request::By::Prefix => By::Prefix,
        top_request::By::Method => By::Method,
        top_request::By::Key => By::Key,
    };
    let ask = async |source: &mut Source<'_>| match by {
        By::Tenant => source.top_of_tenants(&request).await,
        _ => source.top(&request).await,
    };
    let mut response = Ok(ask(&mut source).await?);
    if !once && let Err(failure) = source.learn_members().await {
        err_line!("Only --endpoints will be used, because the members are unknown: {failure}");
    }
    loop {
        let size = if is_screen { Size::of_terminal() } else { Size::UNLIMITED };
        match response {
            Ok(top) if is_json => line(json(by, &top))?,
            Ok(top) if is_screen => redraw(&size.fit(&screen(by, &top, size.columns)))?,
            Ok(top) => line(screen(by, &top, size.columns))?,
            Err(failure) if is_screen => redraw(&reconnecting(failure))?,
            Err(failure) => err_line!("{}", reconnecting(failure)),
        }
        if once {
            return Ok(());
        }
        tokio::time::sleep(invocation.duration("interval").max(SHORTEST_INTERVAL)).await;
        response = ask(&mut source).await;
    }
}

fn reconnecting(failure: Failure) -> String {
    let Failure { message, hint, .. } = explain(failure);
    format!("Reconnecting: {message}\n{hint}").trim_end().to_owned()
}

/// `width` is that of the terminal.
fn screen(by: By, top: &pb::TopResponse, width: usize) -> String {
    let total = top.total.unwrap_or_default();
    let (counted, missing): (Vec<_>, _) = top.members.iter().partition(|it| it.error.is_empty());
    let mut lines = vec![format!(
        "{} of {} members: {} requests/s, {}/s in, {}/s out, {} watchers",
        counted.len(),
        top.members.len(),
        rate(total.requests),
        go::size(total.bytes_in as u64),
        go::size(total.bytes_out as u64),
        total.watchers,
    )];
    for member in missing {
        lines.push(one_line(&format!("{} is not included: {}", member_name(member), member.error)));
    }
    let (first, last): (_, &[_]) = match by {
        By::Client => ("CLIENT", &["USER AGENT"]),
        By::Tenant => ("TENANT", &[]),
        By::Prefix => ("PREFIX", &[]),
        By::Method => ("METHOD", &[]),
        By::Key => ("KEY", &[]),
    };
    let rows = top.rows.iter().map(|row| cells(by, row, &total, width / 2)).collect();
    lines.extend([String::new(), table([&[first], &COLUMNS[..], last].concat(), rows, width)]);
    if top.rows.iter().any(|row| row.is_estimate) {
        lines.extend([String::new(), ESTIMATES.to_owned()]);
    }
    lines.join("\n")
}

fn table(mut header: Vec<&str>, mut rows: Vec<Vec<String>>, width: usize) -> String {
    loop {
        let table = text::table(&header, rows.clone());
        let is_zero = |column: &usize| rows.iter().all(|row| row[*column] == "0");
        let is_too_wide = table.lines().any(|line| line.width() > width);
        match (FIRST_OPTIONAL_COLUMN..header.len()).rev().find(is_zero) {
            Some(column) if is_too_wide => {
                header.remove(column);
                rows.iter_mut().for_each(|row| drop(row.remove(column)));
            }
            _ => return table,
        }
    }
}

fn cells(by: By, row: &pb::TopRow, total: &pb::Usage, name_width: usize) -> Vec<String> {
    let usage = row.usage.unwrap_or_default();
    let name = match by {
        By::Client | By::Tenant if !row.client.is_empty() => row.client.clone(),
        By::Method if !row.method.is_empty() => row.method.clone(),
        By::Client | By::Tenant | By::Method => "(others)".to_owned(),
        By::Prefix | By::Key => text::key(&row.key),
    };
    let share = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
    let mut cells = vec![
        marked(shorten(&name, name_width), row.is_estimate),
        format!("{:.0} %", 100.0 * share(usage.work, total.work)),
        rate(usage.requests),
        go::size(usage.bytes_in as u64),
        go::size(usage.bytes_out as u64),
        time(share(usage.server_time, usage.requests)),
        time(share(usage.queue_time, usage.requests)),
        rate(usage.refused),
        usage.watchers.to_string(),
        usage.lag.to_string(),
        usage.leases.to_string(),
    ];
    if by == By::Client {
        cells.push(row.user_agent.clone());
    }
    cells
}

fn json(by: By, top: &pb::TopResponse) -> String {
    let row = |row: &pb::TopRow| {
        let named = match by {
            By::Client => {
                Object::new().quoted("client", &row.client).quoted("user_agent", &row.user_agent)
            }
            By::Tenant => Object::new().quoted("tenant", &row.client),
            By::Prefix => Object::new().quoted("prefix", &printable(&row.key)),
            By::Method => Object::new().quoted("method", &row.method),
            By::Key => Object::new().quoted("key", &printable(&row.key)),
        };
        with_usage(named, row.usage).raw("is_estimate", row.is_estimate).end()
    };
    let member = |member: &pb::LoadMember| {
        let named = Object::new().raw("id", member.id).quoted("name", &member.name);
        named.quoted("error", &member.error).end()
    };
    Object::new()
        .raw("rows", array(top.rows.iter().map(row).collect()))
        .raw("total", with_usage(Object::new(), top.total).end())
        .raw("members", array(top.members.iter().map(member).collect()))
        .end()
}

fn with_usage(object: Object, usage: Option<pb::Usage>) -> Object {
    let usage = usage.unwrap_or_default();
    object
        .raw("requests", format_args!("{:.2}", usage.requests))
        .raw("bytes_in", format_args!("{:.0}", usage.bytes_in))
        .raw("bytes_out", format_args!("{:.0}", usage.bytes_out))
        .raw("refused", format_args!("{:.2}", usage.refused))
        .raw("work", format_args!("{:.6}", usage.work))
        .raw("server_time", format_args!("{:.6}", usage.server_time))
        .raw("queue_time", format_args!("{:.6}", usage.queue_time))
        .raw("watchers", usage.watchers)
        .raw("lag", usage.lag)
        .raw("leases", usage.leases)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn screen_escapes_keys_and_says_what_is_missing_or_estimated() {
        let usage = pb::Usage { requests: 20.0, work: 0.5, server_time: 0.1, ..Default::default() };
        let (key, usage) = ("/a\x1b[2J/".into(), Some(usage));
        let member = |name: &str, error: &str| pb::LoadMember {
            id: 1,
            name: name.to_owned(),
            error: error.to_owned(),
        };
        let top = pb::TopResponse {
            header: None,
            rows: vec![pb::TopRow { key, usage, is_estimate: true, ..Default::default() }],
            total: usage,
            members: vec![member("m1", ""), member("m2", "it does not respond")],
        };
        let expected = r"1 of 2 members: 20 requests/s, 0 B/s in, 0 B/s out, 0 watchers
m2 is not included: it does not respond

PREFIX         LOAD  REQ/S  IN/S  OUT/S     TIME  QUEUE  REFUSED/S  WATCHERS  LAG  LEASES
/a\x1b[2J/ ~  100 %     20   0 B    0 B  5.00 ms      0          0         0    0       0

";
        assert_eq!(screen(By::Prefix, &top, usize::MAX), expected.to_owned() + ESTIMATES);
        let narrow = Size { columns: 60, rows: 6 }.fit(&screen(By::Prefix, &top, 60));
        let last = r"/a\x1b[2J/ ~  100 %     20   0 B    0 B  5.00 ms      0";
        assert_eq!((narrow.lines().count(), narrow.lines().last()), (5, Some(last)));
    }
}
