//! What the contracts say of limits, in their words, with the numbers that the host has.

use std::fmt::Display;

use host::runtime::{Budget, Budgets};
use instar_config::limits::{
    ANSWER_BYTES, COMPONENT_BYTES, COMPONENT_FUNCTIONS, CONTINUATION_BYTES, ENTRY_EVENTS,
    ENTRY_WRITE_BYTES, ENTRY_WRITES, HOST_TABLES_FROM, LOG_LINES_PER_CALL, MACHINE_LOG_LINE_BYTES,
    MACHINE_NAME_BYTES, MODULE_EVENT_BYTES, MODULE_EVENTS, MODULE_FUEL, MODULE_MEMORY_BYTES,
    MODULE_RESULT_BYTES, MODULE_WRITE_BYTES, MODULE_WRITES, REJECTION_MESSAGE_BYTES,
    RESPONSE_BYTES, ROW_KEY_BYTES, ROW_VALUE_BYTES,
};

/// What a contract says before its first item, in one line.
pub fn preface(contract: &str) -> String {
    let lines = contract.lines().map_while(|line| line.strip_prefix("///"));
    lines.map(str::trim).collect::<Vec<_>>().join(" ")
}

/// What `wit/machine.wit` has to say.
pub fn of_machines() -> Vec<String> {
    let Budgets { alone, probation, query, brief, .. } = Budgets::PINNED;
    let factor = Budgets::PROBATION_FACTOR;
    vec![
        component(),
        format!("have 1 to {MACHINE_NAME_BYTES} printable ASCII characters"),
        format!("Numbers of tables from {HOST_TABLES_FROM:#x} on"),
        format!("{} for an entry, and for a step of `rebuild`", means(alone)),
        format!("{} for a query, and for a step of `check`", means(query)),
        format!("{} for `describe`, `admit` and `next-task`", means(brief)),
        format!("{} units for an entry, or {factor} times what", count(probation.fuel)),
        format!("a key of {} and a value of {}", size(ROW_KEY_BYTES), size(ROW_VALUE_BYTES)),
        format!("removes {} rows at most", count(ENTRY_WRITES)),
        format!("and writes {}.", size(ENTRY_WRITE_BYTES as usize)),
        format!("has {} events", count(ENTRY_EVENTS)),
        format!("A response has {} at most", size(RESPONSE_BYTES)),
        format!("the message of a rejection {}", size(REJECTION_MESSAGE_BYTES)),
        format!("a query's answer {}", size(ANSWER_BYTES)),
        format!("what a query goes on with have {}", size(CONTINUATION_BYTES)),
    ]
}

/// What `wit/module/module.wit` has to say.
pub fn of_modules() -> Vec<String> {
    let (writes, events) = (count(MODULE_WRITES), count(MODULE_EVENTS));
    vec![
        component(),
        format!("1 to {MACHINE_NAME_BYTES} printable ASCII characters"),
        format!("more than {} units of fuel", count(MODULE_FUEL)),
        format!("more than {} of memory", size(MODULE_MEMORY_BYTES)),
        format!("to answer with more than {}", size(MODULE_RESULT_BYTES)),
        format!("a message of more than {}", size(REJECTION_MESSAGE_BYTES)),
        format!("{writes} keys and {writes} rows at most, of {}", size(MODULE_WRITE_BYTES)),
        format!("{events} operations at most, and `react` {events} keys"),
        format!("of {} with their values", size(MODULE_EVENT_BYTES)),
        format!("{LOG_LINES_PER_CALL} lines of {} at most", size(MACHINE_LOG_LINE_BYTES)),
    ]
}

fn component() -> String {
    let functions = count(COMPONENT_FUNCTIONS);
    format!("A component has {} and {functions} functions at most", size(COMPONENT_BYTES))
}

fn means(budget: Budget) -> String {
    format!("{} units and {}", count(budget.fuel), size(budget.memory_bytes))
}

/// A number as one says it: `1,000`, `40 million`.
fn count(number: impl Display) -> String {
    let digits = number.to_string();
    if let Some(millions) = digits.strip_suffix("000000") {
        return format!("{} million", count(millions));
    }
    match digits.len() {
        0..4 => digits,
        length => format!("{},{}", &digits[..length - 3], &digits[length - 3..]),
    }
}

fn size(bytes: usize) -> String {
    match bytes.is_multiple_of(1 << 20) {
        true => format!("{} MiB", bytes >> 20),
        false => format!("{} KiB", bytes >> 10),
    }
}
