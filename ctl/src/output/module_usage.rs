//! Text and JSON output for a module's stored data and activity on one member.

use instar_config::logging::one_line;
use proto::instar::v1::{ModuleContents, ModuleGauge, ModuleUsage, ProcedureCalls};

use super::json_object::{Object, array};
use crate::go::size;

/// The gauges in the text. JSON has all.
const SHOWN_GAUGES: usize = 10;

/// The calls by procedure, on one line.
pub fn calls(usage: &ModuleUsage) -> String {
    let one = |ProcedureCalls { procedure, calls, rejected }: &ProcedureCalls| match rejected {
        0 => format!("{} {calls}", one_line(procedure)),
        _ => format!("{} {calls} ({rejected} rejected)", one_line(procedure)),
    };
    Vec::from_iter(usage.procedures.iter().map(one)).join(", ")
}

/// The lines for `module list`. Those without content are left out.
pub(super) fn text(usage: &ModuleUsage) -> Vec<String> {
    let mut lines = Vec::new();
    let contents = usage.contents.clone().unwrap_or_default();
    let ModuleContents { private_rows, timers, request_ids, .. } = contents;
    if usage.contents.is_none() {
        lines.push("  private data: being measured".to_owned());
    } else if private_rows + timers > 0 {
        let bytes = size(contents.private_bytes);
        lines.push(format!("  private data: {bytes} in {private_rows} rows and {timers} timers"));
    }
    if request_ids > 0 {
        lines.push(format!(
            "  request IDs: {request_ids}, with {}",
            size(contents.request_id_bytes)
        ));
    }
    if usage.waiting_calls > 0 {
        lines.push(format!("  waiting calls: {}", usage.waiting_calls));
    }
    if !usage.procedures.is_empty() {
        lines.push(format!("  calls: {}", calls(usage)));
    }
    for ModuleGauge { name, item, value } in contents.gauges.iter().take(SHOWN_GAUGES) {
        let of = if item.is_empty() { String::new() } else { format!(" of {}", one_line(item)) };
        lines.push(format!("  gauge {}{of}: {value}", one_line(name)));
    }
    if let more @ 1.. = contents.gauges.len().saturating_sub(SHOWN_GAUGES) {
        lines.push(format!("  {more} more gauges: see -w json"));
    }
    if !contents.gauges_failure.is_empty() {
        lines.push(format!("  gauges are missing: {}", one_line(&contents.gauges_failure)));
    }
    lines
}

/// `null` stands for what the server has not reported.
pub fn json(usage: Option<&ModuleUsage>) -> String {
    let Some(usage) = usage else { return "null".to_owned() };
    let measured = |field: fn(&ModuleContents) -> u64| {
        usage.contents.as_ref().map_or_else(|| "null".to_owned(), |it| field(it).to_string())
    };
    let procedure = |it: &ProcedureCalls| {
        let named = Object::new().quoted("procedure", &it.procedure);
        named.raw("calls", it.calls).raw("rejected", it.rejected).end()
    };
    let gauge = |it: &ModuleGauge| {
        Object::new().quoted("name", &it.name).quoted("item", &it.item).raw("value", it.value).end()
    };
    let gauges = usage.contents.iter().flat_map(|it| &it.gauges);
    Object::new()
        .raw("private_bytes", measured(|it| it.private_bytes))
        .raw("private_rows", measured(|it| it.private_rows))
        .raw("timers", measured(|it| it.timers))
        .raw("request_ids", measured(|it| it.request_ids))
        .raw("request_id_bytes", measured(|it| it.request_id_bytes))
        .raw("waiting_calls", usage.waiting_calls)
        .raw("procedures", array(usage.procedures.iter().map(procedure).collect()))
        .raw("gauges", array(gauges.map(gauge).collect()))
        .quoted("gauges_failure", usage.contents.as_ref().map_or("", |it| &it.gauges_failure))
        .end()
}
