//! Generates docs/flags.md from the flag table, and checks that the page matches it.

use std::path::Path;

use crate::settings::flags::{Effect, Flag, Section};
use crate::settings::help::flags_of;

const INTRODUCTION: &str = "\
# Flags

Generated from the table in `host/config/src/settings/flags.rs`; a test keeps this page up to date.

- Names, defaults and syntax match etcd: `--flag value` or `--flag=value`, with one dash or two.
  If a flag is repeated, the last value wins.
- Each flag has an environment variable, unless it runs something other than a server: `--data-dir`
  is `ETCD_DATA_DIR`. Setting both is an error. An unknown `ETCD_` variable causes a warning.
- In a `--config-file`, numbers and booleans may be quoted. An unknown key and an empty file cause
  a warning (etcd ignores them silently).
- The [flags of etcd 3.4 to 3.6](#deprecated-flags-of-etcd-34-to-36) work as flags, variables and
  keys, with a warning. If the current name is set too, it wins.
";

/// Run with `INSTAR_WRITE_DOCS=1` to regenerate the page.
#[test]
fn flags_page_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/flags.md");
    let expected = INTRODUCTION.to_owned() + &Section::ALL.map(table).concat();
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        std::fs::write(&page, &expected).expect("docs/flags.md can be written");
    }
    assert!(
        std::fs::read_to_string(&page).expect("docs/flags.md is there") == expected,
        "docs/flags.md is out of date; run INSTAR_WRITE_DOCS=1 cargo test -p instar-config \
         flags_page"
    );
}

/// Flags with the same default and meaning share a row.
fn table(section: Section) -> String {
    let mut rows: Vec<(Vec<String>, String)> = Vec::new();
    for flag in flags_of(section) {
        let (name, cells) = (format!("`--{}`", flag.name), default_and_meaning(flag));
        match rows.iter_mut().find(|(_, other)| *other == cells) {
            Some((names, _)) => names.push(name),
            None => rows.push((vec![name], cells)),
        }
    }
    let mut text =
        format!("\n## {}\n\n| Flag | Default | Meaning |\n|---|---|---|\n", section.title());
    for (names, cells) in rows {
        text += &format!("| {} | {cells} |\n", names.join(", "));
    }
    text
}

fn default_and_meaning(flag: &Flag) -> String {
    match (flag.effect, flag.documented_default()) {
        (Effect::Renamed(name), _) if flag.name.strip_prefix("experimental-") == Some(name) => {
            " | Same as the flag without `experimental-`.".to_owned()
        }
        (Effect::Gate(gate), _) => format!(" | Sets the feature gate {gate}."),
        // The default of an ignored flag does not matter.
        (Effect::None(_), _) | (_, "") => format!(" | {}", flag.documentation()),
        (_, default) => format!("`{default}` | {}", flag.documentation()),
    }
}
