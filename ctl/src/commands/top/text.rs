//! The tables and numbers of `top`.

use instar_config::logging::printable;

use crate::commands::support::text_table::text_table;

/// Columns with these headers hold text. The others hold numbers.
const TEXT: [&str; 9] =
    ["CLIENT", "USER AGENT", "PREFIX", "METHOD", "KEY", "LEASE", "ONE OF THEM", "MODULE", "CALLS"];

pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    text_table(header, &TEXT, rows)
}

/// A key or a prefix.
pub fn key(key: &[u8]) -> String {
    if key.is_empty() { "(no prefix)".to_owned() } else { printable(key) }
}

/// Marks the name of a row whose numbers are estimates.
pub fn marked(name: String, is_estimate: bool) -> String {
    if is_estimate { name + " ~" } else { name }
}

pub const ESTIMATES: &str = "~ An estimate: there were too many names to count each one.";

pub fn rate(per_second: f64) -> String {
    let digits = usize::from(per_second > 0.0 && per_second < 10.0);
    format!("{per_second:.digits$}")
}

pub fn time(seconds: f64) -> String {
    match seconds * 1e3 {
        0.0 => "0".to_owned(),
        ms @ ..10.0 => format!("{ms:.2} ms"),
        ms @ ..1e3 => format!("{ms:.0} ms"),
        _ => format!("{seconds:.1} s"),
    }
}
