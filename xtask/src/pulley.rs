//! Shows that results do not depend on the engine: a build that runs guests in wasmtime's
//! interpreter, Pulley, must give the digests that native code gives.

use std::path::Path;
use std::process::Command;

use crate::dist::{copy, create_dir};
use crate::{e2e, lints, setup};

const SEEDS: std::ops::RangeInclusive<u64> = 1..=12;
/// The test build does not optimise the interpreter, because nothing else runs it.
const OPTIONS: [&str; 4] =
    ["--features", "sim/pulley", "--config", "profile.dev.package.pulley-interpreter.opt-level=2"];

pub fn test() -> Result<(), String> {
    let (native, interpreted) = (setup::test_directory(), setup::target_directory().join("pulley"));
    setup::build_for_tests(&[&["--bin", "instar", "--bin", "sim"], &OPTIONS[..]].concat())?;
    create_dir(&interpreted)?;
    for program in ["instar", "sim"] {
        copy(&native.join(program), &interpreted.join(program))?;
    }
    // This puts the native binaries back.
    let mut releases = e2e::on_test_build()?;
    copy(&native.join("instarctl"), &interpreted.join("instarctl"))?;

    releases.args(["releases::", "services::replica_mounts", "probation::probation", "tenancy::"]);
    setup::run(releases.env("INSTAR_BINARY", interpreted.join("instar")))?;
    for seed in SEEDS {
        let (expected, found) = (simulate(&native, seed)?, simulate(&interpreted, seed)?);
        if found != expected {
            return Err(format!(
                "seed {seed} differs under Pulley; compare the output of `sim --seed {seed}` in {} \
                 and in {}",
                native.display(),
                interpreted.display()
            ));
        }
        println!("seed {seed} has the same trace under Pulley");
    }
    // `sim` is selected only for its feature.
    let corpus = ["test", "--package=sim", "--package=instar-apply", "--lib", "fuel_corpus"];
    setup::run(lints::cargo_for_tests().args(corpus).args(OPTIONS))
}

/// The timeline of a seed. It ends with the digest of all that the members wrote and sent.
fn simulate(directory: &Path, seed: u64) -> Result<String, String> {
    let mut sim = Command::new(directory.join("sim"));
    sim.arg("--cache").arg(directory.join("sim-cache"));
    setup::output(sim.args(["--seed", &seed.to_string()]))
}
