//! Says which files a build or a check depends on, and hashes them into the key of its result.
//!
//! Invariant: a file is an input unless a rule here excludes it. So a new kind of file can cost a
//! run, but cannot keep a stale result.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::process::Command;

use crate::setup;

/// The files of xtask that decide how the distributed binaries are compiled.
const RECIPE: [&str; 3] = ["xtask/src/aarch64.rs", "xtask/src/setup.rs", "xtask/src/shipped.rs"];
/// `instarctl init` embeds it.
const UNIT_FILE: &str = "compose/systemd/instar.service";
/// These only record and present results.
const REPORTING: [&str; 4] = [
    "xtask/src/archive.md",
    "xtask/src/notes.rs",
    "xtask/src/release/journal.rs",
    "xtask/src/release/table.rs",
];
/// The binaries contain only compiled code from these directories. Others have sources that
/// `instarctl` embeds as text, inline tests included.
const COMPILED: [&str; 4] = ["bolt/", "console/src/", "ctl/src/", "host/"];
const INLINE_TESTS: &str = "\n#[cfg(test)]\nmod tests {\n";
/// Prefixes of the variables that change what the compilers produce.
const BUILD_VARIABLES: [&str; 5] =
    ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_PROFILE_", "CFLAGS", "INSTAR_GIT_SHA"];

/// A set of files. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Inputs {
    /// What `instar` and `instarctl` are compiled from. `shipped` checks this against Cargo's list.
    Binaries,
    /// Everything but the end-to-end cases and the pages.
    Code,
    /// Also the end-to-end cases.
    Cases,
    /// Also the pages from which long cases take their settings.
    Reference,
    All,
}

impl Inputs {
    /// The smallest set that has a file.
    pub fn of(path: &str) -> Self {
        let is_below = |prefixes: &[&str]| prefixes.iter().any(|it| path.starts_with(it));
        let is_top_page = path.ends_with(".md") && !path.contains('/');
        let is_test = path.contains("/tests/") || path.ends_with("/tests.rs");
        if is_below(&["docs/library/", "docs/differences.md", "docs/instarctl.md"]) {
            Self::Reference
        } else if is_below(&["docs/", ".ci/"]) || is_top_page || REPORTING.contains(&path) {
            Self::All
        } else if is_below(&["tests/tests/"]) {
            Self::Cases
        } else if RECIPE.contains(&path) || path == UNIT_FILE {
            Self::Binaries
        } else if is_test
            || path.ends_with("/README.md")
            || is_below(&["tests/", "xtask/", "compose/", "deny.toml", "Dockerfile"])
        {
            Self::Code
        } else {
            Self::Binaries
        }
    }
}

/// The files of `HEAD`, and the compiler with its settings.
pub struct Tree {
    /// Each path, with its mode and a hash of its content. The inline tests of `a.rs` are listed
    /// apart from its other code, as `a.rs/tests.rs`.
    files: BTreeMap<String, String>,
    settings: Vec<String>,
}

impl Tree {
    pub fn of_head() -> Result<Self, String> {
        let mut rustc = Command::new("rustc");
        let mut settings = vec![setup::output(rustc.arg("-vV").current_dir(setup::workspace()))?];
        for (name, value) in std::env::vars_os() {
            if BUILD_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start)) {
                settings.push(format!("{name:?}={value:?}"));
            }
        }
        settings.sort();
        let listing = git(&["ls-tree", "-r", "-z", "HEAD"])?;
        let entries = listing.split('\0').filter_map(|entry| entry.split_once('\t'));
        let files = entries.map(|(content, path)| (path.to_owned(), content.to_owned())).collect();
        let mut tree = Self { files, settings };
        for (path, source) in compiled_sources()? {
            tree.add_source(&path, &source);
        }
        Ok(tree)
    }

    /// Inline tests count as a file of their own only if they end the source. No other code then
    /// moves to another line when they change.
    fn add_source(&mut self, path: &str, source: &str) {
        let ends_source = |tests: &str| tests.split_once("\n}\n").is_some_and(|it| it.1.is_empty());
        let mut code = source;
        if let Some((before, tests)) = source.split_once(INLINE_TESTS)
            && ends_source(tests)
        {
            self.files.insert(format!("{path}/tests.rs"), hash(tests));
            code = before;
        }
        self.files.insert(path.to_owned(), hash(code));
    }

    /// Leaves out the test files in the directories `unread`. `further` describes the inputs that
    /// are not in git. The hash function changes only with the compiler, which is an input anyway.
    pub fn key(&self, inputs: Inputs, unread: &[&str], further: &str) -> String {
        let is_unread = |path: &str| {
            Inputs::of(path) != Inputs::Binaries && unread.iter().any(|it| path.starts_with(it))
        };
        let is_input = |path: &str| Inputs::of(path) <= inputs && !is_unread(path);
        let files = Vec::from_iter(self.files.iter().filter(|(path, _)| is_input(path)));
        hash((&self.settings, further, files))
    }
}

fn hash(value: impl Hash) -> String {
    format!("{:016x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(value))
}

/// The path and the text of each Rust file in `COMPILED`, as `HEAD` has it.
fn compiled_sources() -> Result<BTreeMap<String, String>, String> {
    let patterns = COMPILED.map(|directory| format!("{directory}*.rs"));
    let mut every_line = vec!["grep", "--null", "--no-line-number", "--no-color", "", "HEAD", "--"];
    every_line.extend(patterns.iter().map(String::as_str));
    let mut sources = BTreeMap::<String, String>::new();
    for line in git(&every_line)?.split('\n') {
        let parts = line.strip_prefix("HEAD:").and_then(|rest| rest.split_once('\0'));
        let (path, text) = parts.ok_or_else(|| format!("git grep printed {line:?}"))?;
        sources.entry(path.to_owned()).or_default().extend([text, "\n"]);
    }
    Ok(sources)
}

/// The files among `inputs` that differ from `HEAD`, new ones included.
pub fn uncommitted(inputs: Inputs) -> Result<Vec<String>, String> {
    let changed = git(&["diff", "--name-only", "--no-renames", "HEAD"])?;
    let new = git(&["ls-files", "--others", "--exclude-standard"])?;
    let paths = changed.lines().chain(new.lines());
    Ok(paths.filter(|path| Inputs::of(path) <= inputs).map(str::to_owned).collect())
}

/// The commit, as the binaries abbreviate it.
pub fn head() -> Result<String, String> {
    Ok(git(&["rev-parse", "HEAD"])?.chars().take(8).collect())
}

fn git(arguments: &[&str]) -> Result<String, String> {
    setup::output(Command::new("git").current_dir(setup::workspace()).args(arguments))
}

#[cfg(test)]
mod tests {
    use super::Inputs::{All, Binaries, Cases, Code, Reference};
    use super::*;

    fn tree(path: &str, hash: &str) -> Tree {
        Tree { files: [(path.to_owned(), hash.to_owned())].into(), settings: Vec::new() }
    }

    #[test]
    fn change_to_inline_tests_keeps_the_binaries() {
        let keys = |code: &str, tests: &str, rest: &str| {
            let mut tree = tree("Cargo.lock", "a");
            tree.add_source("host/a.rs", &format!("{code}\n{INLINE_TESTS}    {tests}\n}}\n{rest}"));
            [Binaries, Code].map(|inputs| tree.key(inputs, &[], ""))
        };
        let [binaries, code] = keys("a", "b", "");
        let [same_binaries, other_code] = keys("a", "changed", "");
        assert!(same_binaries == binaries && other_code != code);
        assert_ne!(keys("changed", "b", "")[0], binaries);
        assert_ne!(keys("a", "b", "fn c() {\n}\n")[0], keys("a", "b", "fn d() {\n}\n")[0]);
    }

    #[test]
    fn change_voids_exactly_the_sets_that_have_the_file() {
        for (path, smallest) in [
            ("Cargo.lock", Binaries),
            ("unknown/page.md", Binaries),
            ("sdk/src/testing.rs", Binaries),
            ("xtask/src/shipped.rs", Binaries),
            ("compose/systemd/instar.service", Binaries),
            ("host/api/src/tests/grpc.rs", Code),
            ("tests/bench/src/main.rs", Code),
            ("xtask/src/release/steps.rs", Code),
            ("tests/tests/e2e/main.rs", Cases),
            ("docs/library/ttl.md", Reference),
            ("docs/undo.md", All),
            ("README.md", All),
        ] {
            for inputs in [Binaries, Code, Cases, Reference, All] {
                let is_void =
                    tree(path, "a").key(inputs, &[], "") != tree(path, "b").key(inputs, &[], "");
                assert_eq!(is_void, inputs >= smallest, "{path} in {inputs:?}");
            }
        }
    }

    #[test]
    fn name_settings_and_further_inputs_change_the_key() {
        let key = tree("a.rs", "a").key(Code, &[], "");
        assert_ne!(key, tree("b.rs", "a").key(Code, &[], ""));
        assert_ne!(key, tree("a.rs", "a").key(Code, &[], "another binary"));
        assert_ne!(
            key,
            Tree { settings: vec!["flag".into()], ..tree("a.rs", "a") }.key(Code, &[], "")
        );
    }

    #[test]
    fn only_test_files_of_an_unread_directory_are_left_out() {
        for (path, is_input) in
            [("host/src/tests.rs", false), ("host/src/main.rs", true), ("ctl/src/tests.rs", true)]
        {
            let key = |hash| tree(path, hash).key(Code, &["host/"], "");
            assert_eq!(key("a") != key("b"), is_input, "{path}");
        }
    }
}
