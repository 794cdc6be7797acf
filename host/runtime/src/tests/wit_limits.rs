//! The phrases in which the WIT files must state their limits, built from the host's constants.

use std::fmt::Display;

use crate::limits::{
    self, COMPONENT_BYTES, COMPONENT_FUNCTIONS, CONTINUATION_BYTES, ENTRY_EVENTS,
    ENTRY_WRITE_BYTES, ENTRY_WRITES, HOST_TABLES_FROM, LOG_LINES_PER_CALL, MACHINE_LOG_LINE_BYTES,
    MACHINE_NAME_BYTES, MODULE_EVENTS, MODULE_RESULT_BYTES, QUERY_RESPONSE_BYTES,
    REJECTION_MESSAGE_BYTES, RESPONSE_BYTES, ROW_KEY_BYTES, ROW_VALUE_BYTES,
};
use crate::{Budget, Budgets};

/// The author of a guest in another language has only the WIT files.
#[test]
fn wit_files_state_the_limits() {
    for (wit, mut phrases) in [
        (include_str!("../../../../wit/3/machine.wit"), of_machines()),
        (include_str!("../../../../wit/module/2/module.wit"), of_modules()),
    ] {
        let preface = preface(wit);
        phrases.retain(|phrase| !preface.contains(phrase.as_str()));
        assert!(phrases.is_empty(), "{phrases:?} are missing in: {preface}");
    }
}

/// The doc comment at the top of a WIT file, joined into one line.
fn preface(wit: &str) -> String {
    let lines = wit.lines().map_while(|line| line.strip_prefix("///"));
    lines.map(str::trim).collect::<Vec<_>>().join(" ")
}

/// The phrases that `wit/3/machine.wit` must contain.
fn of_machines() -> Vec<String> {
    let Budgets { alone, probation, query, brief, .. } = Budgets::PINNED;
    let factor = Budgets::PROBATION_FACTOR;
    vec![
        component(),
        format!("have 1 to {MACHINE_NAME_BYTES} printable ASCII characters"),
        format!("Table numbers from {HOST_TABLES_FROM:#x} up"),
        format!("{} per entry or `rebuild` step", fuel_and_memory(alone)),
        format!("{} per query or `check` step", fuel_and_memory(query)),
        format!("{} for `describe`, `admit` and `next-task`", fuel_and_memory(brief)),
        format!("{} units per entry, or {factor} times the fuel", count(probation.fuel)),
        format!(
            "a key of at most {} and a value of at most {}",
            size(ROW_KEY_BYTES),
            size(ROW_VALUE_BYTES)
        ),
        format!("removes at most {} rows", count(ENTRY_WRITES)),
        format!("and writes at most {}.", size(ENTRY_WRITE_BYTES as usize)),
        format!("has at most {} events", count(ENTRY_EVENTS)),
        format!("{} for an entry's response", size(RESPONSE_BYTES)),
        format!("{} for a rejection message", size(REJECTION_MESSAGE_BYTES)),
        format!("{} for a query's response", size(QUERY_RESPONSE_BYTES)),
        format!("{} for a cursor", size(CONTINUATION_BYTES)),
    ]
}

/// The phrases that `wit/module/2/module.wit` must contain.
fn of_modules() -> Vec<String> {
    let (writes, events) = (count(limits::MODULE_V2_WRITES), count(MODULE_EVENTS));
    vec![
        component().replace("component", "module"),
        format!("functions, of at most {} each", size(limits::MODULE_FUNCTION_BYTES)),
        format!("per log entry (by default {} units)", count(limits::MODULE_DEFAULT_FUEL)),
        format!("page of a query ({})", count(limits::MODULE_DEFAULT_QUERY_FUEL)),
        format!("its memory ({})", size(limits::MODULE_DEFAULT_MEMORY_BYTES)),
        format!("Initialisation has {} units", count(limits::MODULE_INIT_FUEL)),
        format!("returns more than {}", size(MODULE_RESULT_BYTES)),
        format!("at most {writes} keys and {writes} rows"),
        format!("of {} in total", size(limits::MODULE_V2_WRITE_BYTES)),
        format!("at most {} leases", limits::MODULE_LEASES),
        format!("at most {events} operations, and `react` at most {events} keys"),
        format!("at most {LOG_LINES_PER_CALL} lines of {}", size(MACHINE_LOG_LINE_BYTES)),
    ]
}

fn component() -> String {
    let functions = count(COMPONENT_FUNCTIONS);
    format!("A component has at most {} and {functions} functions", size(COMPONENT_BYTES))
}

fn fuel_and_memory(budget: Budget) -> String {
    format!("{} units and {}", count(budget.fuel), size(budget.memory_bytes))
}

/// Formats a number for prose: `1,000`, `40 million`, `2 billion`.
fn count(number: impl Display) -> String {
    let digits = number.to_string();
    if let Some(billions) = digits.strip_suffix("000000000") {
        return format!("{} billion", count(billions));
    }
    if let Some(millions) = digits.strip_suffix("000000") {
        return format!("{} million", count(millions));
    }
    match digits.len() {
        0..4 => digits,
        length => format!("{},{}", &digits[..length - 3], &digits[length - 3..]),
    }
}

fn size(bytes: usize) -> String {
    if bytes.is_multiple_of(1 << 20) {
        format!("{} MiB", bytes >> 20)
    } else {
        format!("{} KiB", bytes >> 10)
    }
}
