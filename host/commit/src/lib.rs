//! The git commit that a binary is built from.
//!
//! Only binaries call [`commit!`], so a new commit recompiles no library. A build script could not
//! do that: when it runs again, Cargo recompiles its whole package.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Overrides git, for builds without a repository.
const VARIABLE: &str = "INSTAR_GIT_SHA";
/// Fixed, because git's own abbreviation depends on the other objects in the repository.
const DIGITS: usize = 8;

/// Expands to a `&'static str`: the value of `INSTAR_GIT_SHA`, or else the start of the hash of
/// `HEAD`, or else `unknown`. Uncommitted changes are not reflected.
///
/// The calling package must be directly below the root of the repository.
#[proc_macro]
pub fn commit(_input: TokenStream) -> TokenStream {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let given = std::env::var(VARIABLE).unwrap_or_default();
    let Commit { name, inputs } = find(&given, package.parent().unwrap_or(&package));
    // rustc reports these uses to Cargo, which recompiles the caller when one of them changes.
    let include = |file: &PathBuf| format!("const _: &[u8] = include_bytes!({file:?});");
    let files: String = inputs.iter().map(include).collect();
    let code = format!("{{ const _: Option<&str> = option_env!({VARIABLE:?}); {files} {name:?} }}");
    code.parse().expect("the strings are escaped")
}

#[derive(Debug, PartialEq, Eq)]
struct Commit {
    name: String,
    /// Files of which at least one changes or disappears when `HEAD` becomes another commit.
    inputs: Vec<PathBuf>,
}

fn find(given: &str, root: &Path) -> Commit {
    let named = |name: &str| Commit { name: name.to_owned(), inputs: Vec::new() };
    match given.trim() {
        "" => head(root).unwrap_or_else(|| named("unknown")),
        given => named(given),
    }
}

fn head(root: &Path) -> Option<Commit> {
    let name = rev_parse(root, &["--verify", "HEAD"])?.get(..DIGITS)?.to_owned();
    let branch = rev_parse(root, &["--symbolic-full-name", "HEAD"])?;
    // In a linked worktree, `HEAD` is in the first directory and the branches are in the second.
    let own = root.join(rev_parse(root, &["--git-dir"])?);
    let common = root.join(rev_parse(root, &["--git-common-dir"])?);
    let mut inputs = vec![own.join("HEAD")];
    if branch != "HEAD" && common.join(&branch).is_file() {
        inputs.push(common.join(branch));
    } else if branch != "HEAD" {
        // The next commit creates the file of a packed branch, but a missing file cannot be
        // tracked. The commit also changes the reflog, or without one, the index.
        let log = own.join("logs/HEAD");
        inputs.push(if log.is_file() { log } else { own.join("index") });
    }
    // With the reftable format, `HEAD` is a placeholder and branches have no files.
    inputs.extend([own, common].map(|directory| directory.join("reftable/tables.list")));
    inputs.retain(|file| file.is_file());
    Some(Commit { name, inputs })
}

/// `None` if git is not installed, or `root` has no repository with a commit.
fn rev_parse(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // Without --git-dir, git would find any repository that the sources were unpacked into.
    git.current_dir(root).args(["--git-dir=.git", "rev-parse"]).args(arguments);
    let output = git.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const COMMIT: &str = "commit --allow-empty --message=change";

    fn git(directory: &Path, arguments: &str) -> String {
        let mut git = Command::new("git");
        // Without the user's configuration, and without the variables that git sets for a hook.
        git.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(directory);
        git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"]);
        let output = git.args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "git {arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn repository() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        git(directory.path(), "init");
        git(directory.path(), COMMIT);
        directory
    }

    /// Runs a git command that moves `HEAD`, and checks that Cargo would notice.
    fn assert_noticed(root: &Path, command: &str) {
        let before = find("", root);
        let contents = || before.inputs.iter().map(|file| fs::read(file).ok()).collect::<Vec<_>>();
        let old = contents();
        git(root, command);
        assert_ne!(contents(), old, "git {command}: {before:?}");
        assert_eq!(find("", root).name, git(root, "rev-parse HEAD")[..DIGITS]);
    }

    #[test]
    fn every_move_of_head_changes_an_input() {
        let directory = repository();
        git(directory.path(), "worktree add linked");
        for root in [directory.path(), &directory.path().join("linked")] {
            assert_noticed(root, COMMIT);
            git(root, "pack-refs --all");
            assert_noticed(root, COMMIT);
            assert_noticed(root, "reset --soft HEAD~");
            assert_noticed(root, "checkout --detach HEAD~");
            assert_noticed(root, COMMIT);
        }
    }

    #[test]
    fn variable_overrides_git() {
        let found = find("v1\n", repository().path());
        assert_eq!(found, Commit { name: "v1".to_owned(), inputs: Vec::new() });
    }

    #[test]
    fn enclosing_repository_is_ignored() {
        let directory = repository();
        let sources = directory.path().join("sources");
        fs::create_dir(&sources).unwrap();
        assert_eq!(find("", &sources).name, "unknown");
    }
}
