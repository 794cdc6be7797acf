//! Checks that `cargo test -p CRATE` uses the dependencies that the whole workspace has compiled.

use std::collections::BTreeSet;

use super::{expect_none, root};
use crate::cargo::cargo;

/// The packages that `cargo tree` shows, each with its features.
fn tree(arguments: &[&str]) -> BTreeSet<String> {
    let mut tree = cargo();
    tree.current_dir(root()).args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
    // Without a target, it merges the dependencies of build scripts with the others.
    tree.arg("--target=host-tuple");
    let output = tree.args(arguments).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout).replace(" (*)", "");
    text.lines().map(str::to_owned).collect()
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

#[test]
fn each_crate_has_the_features_of_the_whole_workspace() {
    let users = tree(&["--workspace", "--invert=test-support", "--depth=1"]);
    assert!(users.iter().any(|line| name(line) == "instar-api"), "{users:?}");
    let mut wanted = BTreeSet::new();
    // Among all edges, the copy of a crate for build scripts can hide that the other copy lacks a feature.
    for edges in ["--edges=normal,dev,build", "--edges=normal,dev,no-proc-macro"] {
        let whole = tree(&["--workspace", edges]);
        for user in users.iter().map(|line| name(line)) {
            let own = tree(&["--package", user, edges]);
            for different in own.difference(&whole).filter(|line| name(line) != user) {
                wanted.extend(whole.iter().filter(|line| name(line) == name(different)).cloned());
            }
        }
    }
    expect_none("ask for these features in tests/support/Cargo.toml", &Vec::from_iter(wanted));
}
