//! The project's commands. `cargo xtask` lists them.
//!
//! They install what they need, so a host needs nothing but Rust.

mod aarch64;
mod alerts;
mod benchmark;
mod cluster;
mod compat;
mod console;
mod container;
mod deny;
mod dist;
mod e2e;
mod fuzz;
mod go;
mod inputs;
mod install;
mod kubeadm;
mod kubernetes;
mod library;
mod licenses;
mod lints;
mod manifests;
mod notes;
mod priority;
mod pulley;
mod python;
mod release;
mod released;
mod robustness;
mod serve;
mod setup;
mod shipped;
mod sim;
mod skip;
mod test;
mod typescript;

use std::process::{Command, ExitCode};

const USAGE: &str = "\
usage: cargo xtask COMMAND [ARGUMENTS]

  serve [FLAGS]     make a quick build, and run a member on 127.0.0.1:2379 (FLAGS: see `instar --help`)
  install           build instar and instarctl, and copy them to ~/.cargo/bin, or with
                    --root DIRECTORY to DIRECTORY/bin
  cluster           run three members on 127.0.0.1, ports 2379, 22379 and 32379
  test [STEP…]      run the unit tests, the main end-to-end cases and a few simulations; --ci runs
                    all that CI runs, --full all steps, STEP selects some, --list lists them
  sim [OPTIONS]     simulate clusters under faults, on all cores; --seed N replays one run, and
                    --release uses the faster build (OPTIONS: see `cargo xtask sim --help`)
  console [WORDS]   test the web console in Chromium; WORDS select tests, --screenshots takes
                    those of the docs instead
  compat [WORDS]    test upgrades, rollbacks and backups against the newest release; WORDS select
                    cases, --with COMMIT another release, --short less load, --build only builds
                    the release, --record writes its data to tests/releases
  bench [OPTIONS]   benchmark Instar against etcd (OPTIONS: see `cargo xtask bench --help`);
                    --all runs every workload, --pgo measures the profile-guided build
  machines          write this tree's state machines to target/machines
  container         build the image and run the tutorial on compose/compose.yaml (Docker or
                    Podman); --quick uses the release build instead of static binaries
  kubernetes        run a Kubernetes control plane on three members; builds Kubernetes if needed
  kubeadm [NAMES]   run Instar as kubeadm's etcd, and the Helm chart, on a real node in namespaces of
                    its own; needs root; NAMES select scenarios
  soak [MINUTES]    run a control plane with 200 simulated nodes on Instar, then on etcd, for 30
                    minutes each
  licenses DIRECTORY
                    write the licences of Instar and of the code that it contains
  release [--list | STEP…]
                    run everything that a release must pass, and leave the files to upload in
                    target/dist; keeps each result while the step's inputs are the same
  fuzz [SECONDS] [TARGET]
                    fuzz the parsers of untrusted bytes (default: all, for 60 seconds in total)
  manifests         validate the Helm chart and the Kubernetes, Compose and systemd files in
                    compose/
  dist              build the release archive; --aarch64 cross-compiles the one for Arm
";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next();
    let rest: Vec<String> = arguments.filter(|argument| argument != "--").collect();
    let result = match command.as_deref() {
        Some("serve") => serve::run(&rest),
        Some("install") => install::run(&rest),
        Some("cluster") => setup::build_quick_server().and_then(|server| cluster::run(&server)),
        Some("test") => test::run(&rest),
        Some("compat") => compat::run(&rest),
        Some("bench") => benchmark::run(&rest),
        Some("console") => console::run(&rest),
        Some("machines") => machines(),
        Some("container") => container::run(&rest),
        Some("kubernetes") => kubernetes::run(&rest),
        Some("kubeadm") => kubeadm::run(&rest),
        Some("fuzz") => fuzz::run(&rest),
        Some("sim") => sim::run(&rest),
        Some("licenses") => licenses::run(&rest),
        Some("release") => release::run(&rest),
        Some("soak") => kubernetes::soak(&rest),
        Some("manifests") => manifests::run(),
        Some("dist") => dist::run(&rest),
        Some("help" | "--help" | "-h") => {
            print!("{USAGE}");
            Ok(())
        }
        Some(other) => Err(format!("unknown command {other:?}\n\n{USAGE}")),
        None => Err(USAGE.to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the built-in state machine and its successor to `target/machines`.
fn machines() -> Result<(), String> {
    setup::build_for_tests(&["--bin", "machines"])?;
    let mut write = Command::new(setup::test_directory().join("machines"));
    setup::run(write.arg(setup::target_directory().join("machines")))
}
