//! Builds the modules the same way as the server's built-in state machine.

use instar_build::component;

/// Each package and its directory.
const MODULES: [(&str, &str); 10] = [
    ("fenced-queue", "tests/modules/fenced-queue"),
    ("prefix-quota", "examples/prefix-quota"),
    ("rate-limit", "tests/modules/rate-limit"),
    ("secondary-index", "tests/modules/secondary-index"),
    ("shards", "examples/shards"),
    ("directory-module", "tests/modules/directory"),
    ("empty-admit", "tests/modules/empty-admit"),
    ("empty-react", "tests/modules/empty-react"),
    ("hostile-module", "tests/modules/hostile"),
    ("probe-module", "tests/modules/probe"),
];

fn main() {
    // The hostile module depends on it.
    println!("cargo::rerun-if-changed=hostile/tricks");
    for (package, directory) in MODULES {
        // Do not watch the whole directory: following a README creates build output in it.
        let [source, manifest] = ["src", "Cargo.toml"].map(|it| format!("{directory}/{it}"));
        component::build_into(package, &[&source, &manifest, "sdk/src", "sdk/Cargo.toml"], package);
    }
}
