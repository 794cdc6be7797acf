//! Tables without borders, for Instar's own commands.

use comfy_table::{CellAlignment, Table};
use instar_config::logging::one_line;

/// The columns whose headers are in `text` are aligned to the left. The others hold numbers.
pub fn text_table(
    header: &[&str],
    text: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING).set_header(header);
    table.add_rows(rows.into_iter().map(|row| Vec::from_iter(row.iter().map(|it| one_line(it)))));
    for (column, name) in table.column_iter_mut().zip(header) {
        column.set_padding((0, 2));
        if !text.contains(name) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}
