//! Builds the modules the same way as the server's built-in state machine.

use instar_build::component;

/// Each package and its directory.
const MODULES: [(&str, &str); 11] = [
    ("fenced-queue", "examples/fenced-queue"),
    ("prefix-quota", "examples/prefix-quota"),
    ("rate-limit", "examples/rate-limit"),
    ("secondary-index", "examples/secondary-index"),
    ("shards", "examples/shards"),
    ("directory-module", "tests/modules/directory"),
    ("empty-admit", "tests/modules/empty-admit"),
    ("empty-react", "tests/modules/empty-react"),
    ("hostile-module", "tests/modules/hostile"),
    ("hostile-module-v1", "tests/modules/hostile/v1"),
    ("probe-module", "tests/modules/probe"),
];

fn main() {
    // Both hostile modules depend on it.
    println!("cargo::rerun-if-changed=hostile/tricks");
    // The one for version 1 generates its bindings.
    println!("cargo::rerun-if-changed=../../wit/module/module.wit");
    for (package, directory) in MODULES {
        // Do not watch the whole directory: following a README creates build output in it.
        let [source, manifest] = ["src", "Cargo.toml"].map(|it| format!("{directory}/{it}"));
        component::build_into(package, &[&source, &manifest, "sdk/src", "sdk/Cargo.toml"], package);
    }
}
