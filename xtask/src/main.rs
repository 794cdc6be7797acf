//! The project's commands. `cargo xtask` lists them.
//!
//! Everything that a fresh machine with Rust lacks is set up here; nothing else has to be installed by hand.

mod cluster;
mod compat;
mod container;
mod dist;
mod fuzz;
mod kubernetes;
mod manifests;
mod released;
mod setup;
mod shipped;
mod test;

use std::process::{Command, ExitCode};

const USAGE: &str = "\
usage: cargo xtask COMMAND [ARGUMENTS]

  serve [FLAGS]     build what is missing and serve 127.0.0.1:2379 (FLAGS are those of `instar --help`)
  cluster           run three members on 127.0.0.1: 2379, 22379, 32379
  test              everything that CI checks: format, lints, unit tests, end-to-end tests, `compat --short`
  compat [WORDS]    this tree against the released commit, which is built from git history: data, upgrade, rollback, backups;
                    with --short as in CI, with --build only builds; WORDS select cases
  bench [OPTIONS]   Instar beside etcd, a table of ratios (OPTIONS: `cargo xtask bench --help`)
  machines          the KV machines of this tree, as files in target/machines: to put, and to upgrade to
  container         make the image, start compose/compose.yaml with it, and play the tutorial there (docker or podman);
                    with --quick of what the tests have built, not of static programs
  kubernetes        run Kubernetes' API server, controllers and scheduler on three members (1.34, which is installed if need be)
  fuzz [SECONDS]    look for a file that the reader of etcd's database files trips over (60 seconds)
  manifests         whether Kubernetes, Compose and systemd would take the files in compose/
  dist              an archive of the programs, with completions, man pages, manifests and a checksum
";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next();
    let rest: Vec<String> = arguments.filter(|argument| argument != "--").collect();
    let result = match command.as_deref() {
        Some("serve") => serve(&rest),
        Some("cluster") => setup::build_server().and_then(|server| cluster::run(&server)),
        Some("test") => test::run(),
        Some("compat") => compat::run(&rest),
        Some("bench") => bench(&rest),
        Some("machines") => machines(),
        Some("container") => container::run(&rest),
        Some("kubernetes") => kubernetes::run(&rest),
        Some("fuzz") => fuzz::run(&rest),
        Some("manifests") => manifests::run(),
        Some("dist") => dist::run(),
        Some("help" | "--help" | "-h") => {
            print!("{USAGE}");
            Ok(())
        }
        Some(other) => Err(format!("there is no command {other:?}\n\n{USAGE}")),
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

fn serve(flags: &[String]) -> Result<(), String> {
    let server = setup::build_server()?;
    setup::run(Command::new(server).args(flags))
}

/// The built-in machine and the one that comes after it, to `target/machines`.
fn machines() -> Result<(), String> {
    setup::wasm_target()?;
    let mut write = setup::cargo();
    write.args(["run", "--release", "--package", "tests", "--example", "machines", "--"]);
    setup::run(write.arg(setup::target_directory().join("machines")))
}

fn bench(options: &[String]) -> Result<(), String> {
    let has = |name: &str| options.iter().any(|option| option.split('=').next() == Some(name));
    let mut bench = Command::new(setup::build_bench()?);
    if !["--instar", "--help", "--list"].into_iter().any(has) {
        let target = setup::host_target()?;
        bench.arg("--instar").arg(shipped::server(&target)?);
        if has("--tools") {
            shipped::client(&target)?;
        }
    }
    setup::run(bench.args(options))
}
