//! Renders terminal sessions from docs/tutorial.md as the SVG image in README.md. The image needs
//! no external fonts.

use std::fmt::Write as _;

/// Prefixes of the tutorial commands to show, in tutorial order.
const SHOWN: [&str; 6] = [
    "docker exec etcd1 etcdctl endpoint health",
    "docker stop etcd2",
    "docker exec etcd1 etcdctl put \"/test/leader-election\"",
    "docker exec etcd1 etcdctl get \"/test/leader-election\"",
    "docker stop etcd2 etcd3",
    "docker exec etcd1 etcdctl put \"/test/split-brain\"",
];
/// The size of a character cell, the margin and the font size, in pixels.
const CELL: (usize, usize) = (8, 19);
const MARGIN: usize = 16;
const FONT: usize = 13;
/// Colours for the light and dark themes.
const STYLE: &str = "\
  text { font: 13px ui-monospace, SFMono-Regular, Menlo, Consolas, 'DejaVu Sans Mono', monospace; fill: #24292f }
  rect { fill: #f6f8fa; stroke: #d0d7de }
  .command { font-weight: bold; fill: #0550ae }
  .error { fill: #cf222e }
  @media (prefers-color-scheme: dark) {
    text { fill: #c9d1d9 }
    rect { fill: #0d1117; stroke: #30363d }
    .command { fill: #79c0ff }
    .error { fill: #ff7b72 }
  }
";

/// The tutorial lines to show, each with its CSS class.
fn lines(page: &str) -> Vec<(&'static str, &str)> {
    let mut lines = Vec::new();
    let mut next = SHOWN.iter().peekable();
    let mut is_shown = false;
    for line in page.lines() {
        if let Some(command) = line.strip_prefix("$ ") {
            is_shown = next.next_if(|shown| command.starts_with(**shown)).is_some();
            if is_shown {
                lines.push(("command", line));
            }
        } else if line.starts_with("```") {
            is_shown = false;
        } else if let Some(error) = line.strip_prefix("! ").filter(|_| is_shown) {
            lines.push(("error", error));
        } else if is_shown {
            lines.push(("output", line));
        }
    }
    assert!(next.next().is_none(), "a command in SHOWN is missing from the tutorial");
    lines
}

/// Renders the SVG. Every line has an explicit `textLength`, so that tables stay aligned in any
/// font.
pub fn drawn(page: &str) -> String {
    let lines = lines(page);
    let columns = lines.iter().map(|(_, line)| line.chars().count()).max().unwrap_or_default();
    let (width, height) = (columns * CELL.0 + 2 * MARGIN, lines.len() * CELL.1 + 2 * MARGIN);
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" width=\"{width}\">\n\
         <title>Three members, of which one and then two are stopped</title>\n\
         <style>\n{STYLE}</style>\n\
         <rect x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"6\"/>\n",
        width - 1,
        height - 1
    );
    for (at, (class, line)) in lines.iter().enumerate().filter(|(_, (_, line))| !line.is_empty()) {
        let text = line.replace('&', "&amp;").replace('<', "&lt;");
        let (y, length) = (MARGIN + at * CELL.1 + FONT, line.chars().count() * CELL.0);
        _ = writeln!(
            svg,
            "<text class=\"{class}\" x=\"{MARGIN}\" y=\"{y}\" textLength=\"{length}\" \
             xml:space=\"preserve\">{text}</text>"
        );
    }
    svg + "</svg>\n"
}
