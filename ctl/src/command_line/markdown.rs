//! Generates the Markdown reference of a program: an index, the global flags, and each command.

use super::help::kind;
use super::{Command, Flag};

/// A command that has this many flags of an earlier one refers to it for their descriptions.
const MIN_COMMON_FLAGS: usize = 3;

/// The commands so far, each with the list items of the flags that it describes.
type Described = Vec<(String, Vec<String>)>;

/// Renders everything below the page's introduction.
pub fn reference(root: &'static Command) -> String {
    let groups = groups(root);
    let mut page = examples(root) + "## Commands\n\n| Group | Commands |\n|---|---|\n";
    for (title, commands) in &groups {
        let link = |command: &&Command| format!("[`{0}`](#{0})", command.name);
        let links: Vec<String> = commands.iter().map(link).collect();
        page += &format!("| {title} | {} |\n", links.join(", "));
    }
    page += "\n## Global flags\n\n";
    let mut described = Described::new();
    page += &flag_list("Global flags", root.shared.iter().collect(), &mut described);
    for (title, commands) in groups {
        page += &format!("## {title}\n\n");
        for command in commands {
            page += &section(root, &[command], &mut described);
        }
    }
    page.trim_end().to_owned() + "\n"
}

/// The top-level commands under the headings of `--help`, each group sorted by name.
fn groups(root: &'static Command) -> Vec<(&'static str, Vec<&'static Command>)> {
    let mut groups: Vec<(&str, Vec<&Command>)> = Vec::new();
    for command in root.children {
        match groups.iter_mut().find(|(title, _)| *title == command.group) {
            Some((_, commands)) => commands.push(command),
            None => groups.push((command.group, vec![command])),
        }
    }
    for (_, commands) in &mut groups {
        commands.sort_by_key(|command| command.name);
    }
    groups
}

/// Renders the last command of `path`, which omits the program, followed by its subcommands.
fn section(root: &Command, path: &[&'static Command], described: &mut Described) -> String {
    let Some(command) = path.last() else { return String::new() };
    let name = path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let level = "#".repeat(path.len() + 2);
    let mut text = format!("{level} {name}\n\n{}.\n\n", escape(command.about));
    if command.run.is_some() {
        // Without arguments, the heading is the whole usage.
        let arguments = command.arguments.replace("[options]", "");
        if !arguments.trim().is_empty() {
            text += &format!("`{} {name} {}`\n\n", root.name, arguments.trim());
        }
        let inherited = path.iter().flat_map(|command| command.shared);
        text += &flag_list(&name, command.flags.iter().chain(inherited).collect(), described);
        text += &examples(command);
    }
    for child in command.children {
        text += &section(root, &[path, &[child]].concat(), described);
    }
    text
}

fn examples(command: &Command) -> String {
    let Some(width) = command.examples.iter().map(|(line, _)| line.len()).max() else {
        return String::new();
    };
    let lines = command.examples.iter().map(|(line, about)| format!("{line:width$}  # {about}\n"));
    format!("Examples:\n\n```text\n{}```\n\n", lines.collect::<String>())
}

fn flag_list(heading: &str, mut flags: Vec<&Flag>, described: &mut Described) -> String {
    if flags.is_empty() {
        return String::new();
    }
    flags.sort_by_key(|flag| flag.name);
    let common = |items: &[String]| -> Vec<String> {
        let same = flags.iter().filter(|flag| items.contains(&flag_item(flag)));
        same.map(|flag| format!("`--{}`", flag.name)).collect()
    };
    let mut last_item = String::new();
    // Of equally close commands, this selects the first.
    let closest = described.iter().rev().max_by_key(|(_, items)| common(items).len());
    if let Some((other, items)) = closest
        && common(items).len() >= MIN_COMMON_FLAGS
    {
        let (names, anchor) = (common(items).join(", "), other.replace(' ', "-"));
        last_item = format!("- {names}: as for [`{other}`](#{anchor})\n");
        flags.retain(|flag| !items.contains(&flag_item(flag)));
    }
    let items: Vec<String> = flags.into_iter().map(flag_item).collect();
    let list = items.concat() + &last_item + "\n";
    described.push((heading.to_owned(), items));
    list
}

fn flag_item(flag: &Flag) -> String {
    let short = flag.short.map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let default = match flag.default {
        "" | "false" | "0" | "0s" => String::new(),
        default => format!(" (default `{default}`)"),
    };
    format!("- {short}`--{}{}`: {}{default}\n", flag.name, kind(flag.kind), escape(flag.about))
}

/// Escapes the characters that Markdown would read as HTML.
fn escape(text: &str) -> String {
    text.replace('<', "\\<")
}
