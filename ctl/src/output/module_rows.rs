//! Text and JSON output for a page of a module's private rows and timers.

use std::time::Duration;

use instar_config::logging::printable;
use proto::instar::v1::ModuleRows;
use proto::instar::v1::module_rows::{Row, Timer};

use super::json_object::{Object, array, base64};
use crate::go::{duration, size};

/// The bytes of a value that the text shows. JSON has all.
const SHOWN_BYTES: usize = 100;

fn shown(value: &[u8]) -> String {
    match value.get(..SHOWN_BYTES) {
        Some(start) if value.len() > SHOWN_BYTES => format!("{}…", printable(start)),
        _ => printable(value).to_string(),
    }
}

/// One line for each row and timer.
pub fn text(page: &ModuleRows) -> Vec<String> {
    let time = |ms| duration(Duration::from_millis(ms));
    let entry = |kind, key: &[u8], value: &[u8]| {
        format!("{kind:<5}  {:>8}  {}", size((key.len() + value.len()) as u64), printable(key))
    };
    let row = |Row { key, value }: &Row| format!("{}  {}", entry("row", key, value), shown(value));
    let timer = |Timer { name, payload, due_in_ms, every_ms }: &Timer| {
        let repeats =
            if *every_ms == 0 { String::new() } else { format!(", every {}", time(*every_ms)) };
        let due = time(*due_in_ms);
        format!("{}  (due in {due}{repeats})  {}", entry("timer", name, payload), shown(payload))
    };
    page.rows.iter().map(row).chain(page.timers.iter().map(timer)).collect()
}

/// Keys and values are in base64, as in the output of `get`. `next_page` is empty after the last page.
pub fn json(page: &ModuleRows, next_page: &str) -> String {
    let row = |Row { key, value }: &Row| {
        let object = Object::new().raw("key", base64(key)).raw("value", base64(value));
        object.raw("bytes", key.len() + value.len()).end()
    };
    let timer = |Timer { name, payload, due_in_ms, every_ms }: &Timer| {
        Object::new()
            .raw("name", base64(name))
            .raw("payload", base64(payload))
            .raw("bytes", name.len() + payload.len())
            .raw("due_in_ms", due_in_ms)
            .raw("every_ms", every_ms)
            .end()
    };
    Object::new()
        .raw("rows", array(page.rows.iter().map(row).collect()))
        .raw("timers", array(page.timers.iter().map(timer).collect()))
        .quoted("next_page", next_page)
        .end()
}
