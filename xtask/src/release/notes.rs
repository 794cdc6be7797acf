//! Makes the release notes from `docs/upgrading.md`.
//!
//! Invariant: they have no relative link, which would lead nowhere on a release's page.

use std::fs;

use crate::dist::{self, VERSION};
use crate::setup::{self, at};

pub const FILE: &str = "RELEASE-NOTES.md";

pub fn write() -> Result<(), String> {
    let read = |name: &str| {
        let path = setup::workspace().join(name);
        fs::read_to_string(&path).map_err(at(&path))
    };
    let releases = read("tests/releases/list.txt")?;
    let previous = previous(&releases, VERSION).ok_or("list.txt has no earlier release")?;
    dist::write(&dist::directory().join(FILE), &notes(&read("docs/upgrading.md")?, previous)?)
}

fn previous<'l>(list: &'l str, version: &str) -> Option<&'l str> {
    let releases = list.lines().filter(|line| !line.starts_with('#'));
    releases.filter_map(|line| line.split([' ', ',']).nth(2)).rfind(|it| *it != version)
}

fn notes(page: &str, previous: &str) -> Result<String, String> {
    let changes = section(page, &format!("### From {previous} or earlier"))?;
    let steps = section(page, "## Upgrading the binary")?;
    Ok(without_relative_links(&format!(
        "# Instar {VERSION}\n\n\
         These notes are from `docs/upgrading.md` in the archive. That page links to the details,\n\
         and has further notes for releases before {previous}.\n\n\
         ## Changes since {previous}\n\n{changes}\n\n## Upgrading the binary\n\n{steps}\n"
    )))
}

/// The text up to the next heading of level 2 or 3.
fn section(page: &str, heading: &str) -> Result<String, String> {
    let lines = page.lines().skip_while(|line| *line != heading).skip(1);
    let lines = lines.take_while(|line| !line.starts_with("## ") && !line.starts_with("### "));
    match Vec::from_iter(lines).join("\n").trim() {
        "" => Err(format!("docs/upgrading.md needs a section {heading:?}")),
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
        let page = "## Upgrading the binary\nStop [a\nmember](#a).\n## Releases\n\
            ### From 2 or earlier\n[::1] [is](b) [new](https://c).\n### From 1 or earlier\nOld.";
        let text = notes(page, "2").unwrap();
        assert!(text.contains("[::1] is [new](https://c).") && !text.contains("Old"), "{text}");
        assert!(text.ends_with("Stop a\nmember.\n"), "{text}");
        assert!(notes(page, "3").unwrap_err().contains("From 3 or earlier"));
    }

    #[test]
    fn recorded_release_is_not_its_own_predecessor() {
        let list = "# a b c\na e 0.2.0, which\nb e 0.3.0\n";
        assert_eq!(previous(list, "0.4.0"), Some("0.3.0"));
        assert_eq!(previous(list, "0.3.0"), Some("0.2.0"));
    }
}
