//! Makes the release notes: this version's section of `CHANGELOG.md`, and the upgrade steps from
//! `docs/upgrading.md`.
//!
//! Invariant: the notes have no relative link, which would lead nowhere on a release's page.

use std::fs;

use crate::dist::{self, VERSION};
use crate::setup::{self, at};

pub const FILE: &str = "RELEASE-NOTES.md";
const CHANGELOG: &str = "CHANGELOG.md";
const UPGRADING: &str = "docs/upgrading.md";

pub fn write() -> Result<(), String> {
    let read = |name: &str| {
        let path = setup::workspace().join(name);
        fs::read_to_string(&path).map_err(at(&path))
    };
    let releases = read("tests/releases/list.txt")?;
    let previous = previous(&releases, VERSION).ok_or("list.txt has no earlier release")?;
    let notes = notes(&read(CHANGELOG)?, &read(UPGRADING)?, previous)?;
    dist::write(&dist::directory().join(FILE), &notes)
}

/// This version's section of the changelog.
pub fn changes() -> Result<String, String> {
    let path = setup::workspace().join(CHANGELOG);
    section(CHANGELOG, &fs::read_to_string(&path).map_err(at(&path))?, &format!("## {VERSION}"))
}

fn previous<'l>(list: &'l str, version: &str) -> Option<&'l str> {
    let releases = list.lines().filter(|line| !line.starts_with('#'));
    releases.filter_map(|line| line.split([' ', ',']).nth(2)).rfind(|it| *it != version)
}

fn notes(changelog: &str, upgrading: &str, previous: &str) -> Result<String, String> {
    let changes = section(CHANGELOG, changelog, &format!("## {VERSION}"))?;
    let steps = section(UPGRADING, upgrading, "## Steps")?;
    Ok(without_relative_links(&format!(
        "# Instar {VERSION}\n\n\
         These notes are from `{CHANGELOG}` and `{UPGRADING}` in the archive. Those pages link\n\
         to the details, and also cover upgrades from releases before {previous}.\n\n\
         ## Changes since {previous}\n\n{changes}\n\n\
         ## How to upgrade\n\n{steps}\n"
    )))
}

/// The text under a heading, with its subsections. The heading may end with a remark in
/// parentheses, as in `## 0.7.0 (in development)`.
fn section(file: &str, page: &str, heading: &str) -> Result<String, String> {
    let is_start = |line: &str| line.split(" (").next() == Some(heading);
    let is_end =
        |line: &str| line.starts_with("## ") || line.split(' ').next() == heading.split(' ').next();
    let lines = page.lines().skip_while(|line| !is_start(line)).skip(1);
    match Vec::from_iter(lines.take_while(|line| !is_end(line))).join("\n").trim() {
        "" => Err(format!("{file} needs a section {heading:?}")),
        text => Ok(text.to_owned()),
    }
}

fn without_relative_links(mut rest: &str) -> String {
    let mut text = String::new();
    while let Some((start, end)) = rest.split_once("](")
        && let Some((before, label)) = start.rsplit_once('[')
        && let Some((target, after)) = end.split_once(')')
    {
        if target.contains("://") {
            text += &format!("{before}[{label}]({target})");
        } else {
            text += &format!("{before}{label}");
        }
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_have_the_newest_changes_and_the_steps() {
        let changelog = format!(
            "## {VERSION} (in development)\n[::1] [is](b) [new](https://c).\nA fault.\n## 2\nOld."
        );
        let upgrading = "## Steps\nStop [a\nmember](#a).\n## Rolling back\nOld.";
        let text = notes(&changelog, upgrading, "2").unwrap();
        assert!(text.contains("[::1] is [new](https://c).\nA fault."), "{text}");
        assert!(!text.contains("Old"), "{text}");
        assert!(text.ends_with("Stop a\nmember.\n"), "{text}");
        assert!(notes(&changelog, "## Other\nText.", "2").unwrap_err().contains("## Steps"));
        assert!(notes("## 2\nOld.", upgrading, "2").unwrap_err().contains(CHANGELOG));
    }

    #[test]
    fn recorded_release_is_not_its_own_predecessor() {
        let list = "# a b c\na e 0.2.0, which\nb e 0.3.0\n";
        assert_eq!(previous(list, "0.4.0"), Some("0.3.0"));
        assert_eq!(previous(list, "0.3.0"), Some("0.2.0"));
    }
}
