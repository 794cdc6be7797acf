//! Generates the help and the version text from the flag table.

use std::fmt::Write;

use super::flags::{self, Flag, Section};
use super::value::Kind;
use super::{ETCD_VERSION, PRODUCT_VERSION};

const USAGE: &str = "Usage:

  instar [flags]
    Start a server.

  instar --version
    Show the version.

  instar -h | --help
    Show this help.

  instar --config-file
    Path to a configuration file. Beside it, only Instar's own flags and variables apply.

Getting started:

  instar --data-dir=instar.data
    Serve 127.0.0.1:2379, with the data in that directory.

  instarctl put greeting hello
    Write a first key, in another terminal.

Every flag but --test-module, --test-machine, --rehearse, --replay-archive, --precompile,
--check-host, --version and --help can also be set by an environment variable: ETCD_, and the flag's
name in capitals with underscores for dashes. Setting both the flag and its variable is an error.
";

/// The output of `--help`.
pub(super) fn help() -> String {
    let mut text = USAGE.to_owned();
    for section in Section::ALL {
        // Writing to a String cannot fail.
        let _ = write!(text, "\n{}:\n", section.title());
        for flag in flags_of(section) {
            let _ = match flag.kind {
                Kind::Boolean => writeln!(text, "  --{}", flag.name),
                _ => writeln!(text, "  --{} '{}'", flag.name, flag.documented_default()),
            };
            let _ = writeln!(text, "    {}", flag.documentation());
        }
    }
    text
}

pub(super) fn flags_of(section: Section) -> impl Iterator<Item = &'static Flag> {
    flags::all().filter(move |flag| flag.section == section)
}

/// The output of `--version`: etcd's four lines, then Instar's version. Tools parse the first line.
pub fn version_text(commit: &str) -> String {
    let system = match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    };
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\n\
         Git SHA: {commit}\n\
         Go Version: none, this is Rust\n\
         Go OS/Arch: {system}/{architecture}\n\
         Instar Version: {PRODUCT_VERSION}\n"
    )
}
