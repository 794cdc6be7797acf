//! `top --by client`, `prefix`, `method` and `key`: the requests of the last seconds.

use std::io::IsTerminal as _;
use std::time::Duration;

use instar_config::logging::{one_line, printable};
use instar_doctor::member_name;
use proto::instar::v1 as pb;
use proto::instar::v1::top_request::By;

use super::text::{self, ESTIMATES, marked, rate, time};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::failure::Failure;
use crate::go;
use crate::output::{CLEAR_SCREEN, Format, Object, array, line};
use crate::settings::Settings;

const COLUMNS: [&str; 10] =
    ["LOAD", "REQ/S", "IN/S", "OUT/S", "TIME", "QUEUE", "REFUSED/S", "WATCHERS", "LAG", "LEASES"];
const SHORTEST_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(
    invocation: &Invocation,
    settings: &Settings,
    request: pb::TopRequest,
) -> Result<(), Failure> {
    let timeout = invocation.duration("command-timeout");
    let once = invocation.flag("once");
    let clear = if !once && std::io::stdout().is_terminal() { CLEAR_SCREEN } else { "" };
    let mut client = Client::connect(settings, Some(timeout)).await?;
    loop {
        let top = rpc!(client, Read, load.top(request.clone()))?;
        match settings.output.format {
            Format::Json => line(json(request.by(), &top))?,
            _ => line(format!("{clear}{}", screen(request.by(), &top)))?,
        }
        if once {
            return Ok(());
        }
        tokio::time::sleep(invocation.duration("interval").max(SHORTEST_INTERVAL)).await;
        client = client.with_timeout(timeout);
    }
}

fn screen(by: By, top: &pb::TopResponse) -> String {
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
        By::Prefix => ("PREFIX", &[]),
        By::Method => ("METHOD", &[]),
        By::Key => ("KEY", &[]),
    };
    let rows = top.rows.iter().map(|row| cells(by, row, &total));
    lines.extend([String::new(), text::table(&[&[first], &COLUMNS[..], last].concat(), rows)]);
    if top.rows.iter().any(|row| row.is_estimate) {
        lines.extend([String::new(), ESTIMATES.to_owned()]);
    }
    lines.join("\n")
}

fn cells(by: By, row: &pb::TopRow, total: &pb::Usage) -> Vec<String> {
    let usage = row.usage.unwrap_or_default();
    let name = match by {
        By::Client if !row.client.is_empty() => row.client.clone(),
        By::Method if !row.method.is_empty() => row.method.clone(),
        By::Client | By::Method => "(others)".to_owned(),
        By::Prefix | By::Key => text::key(&row.key),
    };
    let share = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
    let mut cells = vec![
        marked(name, row.is_estimate),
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
            members: vec![member("m1", ""), member("m2", "it runs an older release")],
        };
        let expected = r"1 of 2 members: 20 requests/s, 0 B/s in, 0 B/s out, 0 watchers
m2 is not included: it runs an older release

PREFIX         LOAD  REQ/S  IN/S  OUT/S     TIME  QUEUE  REFUSED/S  WATCHERS  LAG  LEASES
/a\x1b[2J/ ~  100 %     20   0 B    0 B  5.00 ms      0          0         0    0       0

";
        assert_eq!(screen(By::Prefix, &top), expected.to_owned() + ESTIMATES);
    }
}
