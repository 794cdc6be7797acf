//! Generates the Markdown reference of a program: an index, the global flags, and each command.

use super::help::kind;
use super::{Command, Flag};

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
    page += &flag_list(root.shared.iter().collect());
    for (title, commands) in groups {
        page += &format!("## {title}\n\n");
        for command in commands {
            page += &section(root, &[command]);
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
fn section(root: &Command, path: &[&'static Command]) -> String {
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
        text += &flag_list(command.flags.iter().chain(inherited).collect());
        text += &examples(command);
    }
    for child in command.children {
        text += &section(root, &[path, &[child]].concat());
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

fn flag_list(mut flags: Vec<&Flag>) -> String {
    if flags.is_empty() {
        return String::new();
    }
    flags.sort_by_key(|flag| flag.name);
    flags.into_iter().map(flag_item).collect::<String>() + "\n"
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
