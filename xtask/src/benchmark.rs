//! `cargo xtask bench`: builds the benchmark and the servers that it measures, and runs it.

use std::process::Command;

use crate::{dist, notes, released, setup};

/// `--pgo` and `--previous` choose the servers. The other options are the benchmark's own.
pub fn run(options: &[String]) -> Result<(), String> {
    let has = |name: &str| options.iter().any(|option| option.split('=').next() == Some(name));
    if has("--pgo") && has("--instar") {
        return Err("--pgo builds the server to measure; it cannot be used with --instar".into());
    }
    if has("--pgo") && has("--previous") {
        return Err("--previous compares two builds without profiles; leave out --pgo".into());
    }
    let mut bench = Command::new(setup::build_bench()?);
    let measures = !has("--help") && !has("--list");
    if measures && has("--pgo") {
        let directory = dist::build()?.directory;
        bench.arg("--instar").arg(directory.join("instar"));
        bench.arg("--instarctl").arg(directory.join("instarctl"));
    } else if measures {
        // It installs the standard modules.
        setup::build_release(&["instarctl"])?;
        if !has("--instar") {
            bench.arg("--instar").arg(setup::build_server()?);
        }
    }
    if measures && has("--previous") {
        let changes = setup::target_directory().join("changes.md");
        std::fs::write(&changes, notes::changes()?).map_err(setup::at(&changes))?;
        bench.arg("--against").arg(released::optimised_server()?);
        bench.arg("--accepted-losses").arg(changes);
    }
    let own = ["--pgo", "--previous"];
    setup::run(bench.args(options.iter().filter(|option| !own.contains(&option.as_str()))))
}
