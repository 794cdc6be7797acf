//! The tables and numbers of `top`.

use comfy_table::{CellAlignment, Table};
use instar_config::logging::{one_line, printable};

/// Columns with these headers hold text. The others hold numbers.
const TEXT: [&str; 7] = ["CLIENT", "USER AGENT", "PREFIX", "METHOD", "KEY", "LEASE", "ONE OF THEM"];

pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_preset(comfy_table::presets::NOTHING).set_header(header);
    table.add_rows(rows.into_iter().map(|row| Vec::from_iter(row.iter().map(|it| one_line(it)))));
    for (column, name) in table.column_iter_mut().zip(header) {
        column.set_padding((0, 2));
        if !TEXT.contains(name) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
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
