//! Generates a man page for a program and all its commands.

use roff::{Roff, bold, italic, roman};

use super::help::{described, kind};
use super::{Command, Flag};

/// Renders the man page. Global flags are listed once, at the end.
pub fn man_page(root: &Command, version: &str) -> String {
    let mut page = Roff::new();
    // The date field is required, so leave it empty.
    page.control("TH", [root.name.to_uppercase().as_str(), "1", "\"\"", version]);
    page.control("SH", ["NAME"]);
    page.text([roman(format!("{} - {}", root.name, root.about.trim_end_matches('.')))]);
    page.control("SH", ["SYNOPSIS"]);
    page.text([bold(root.name), roman(" "), italic("command"), roman(" [flags] [arguments]")]);
    if !root.examples.is_empty() {
        page.control("SH", ["EXAMPLES"]);
    }
    for (line, about) in root.examples {
        page.control("TP", []).text([bold(*line)]).text([roman(*about)]);
    }
    page.control("SH", ["COMMANDS"]);
    commands(&mut page, root, "");
    page.control("SH", ["OPTIONS"]);
    flags(&mut page, root.shared);
    page.render()
}

/// Adds a section for each runnable command, titled with its path.
fn commands(page: &mut Roff, parent: &Command, path: &str) {
    let mut children: Vec<&Command> = parent.children.iter().collect();
    children.sort_by_key(|child| child.name);
    for child in children {
        let path = format!("{path}{}", child.name);
        if child.run.is_some() {
            page.control("SS", [path.as_str()]);
            page.text([bold(&path), roman(" "), roman(child.arguments)]);
            page.control("PP", []).text([roman(format!("{}.", child.about))]);
        }
        flags(page, child.flags);
        flags(page, child.shared);
        commands(page, child, &format!("{path} "));
    }
}

fn flags(page: &mut Roff, flags: &[Flag]) {
    for flag in flags {
        let short = flag.short.map(|short| format!("-{short}, ")).unwrap_or_default();
        let name = bold(format!("{short}--{}", flag.name));
        page.control("TP", []).text([name, italic(kind(flag.kind))]);
        page.text([roman(described(flag))]);
    }
}
