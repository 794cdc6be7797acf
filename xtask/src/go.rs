//! Checks the Go code: formatting, `go vet` natively and for WebAssembly, and tests.

use std::path::Path;
use std::process::Command;

use crate::setup;
use crate::skip::skip;

/// The directories with a `go.mod` whose code is compiled to WebAssembly.
const MODULES: [&str; 4] =
    ["sdk/go", "ctl/templates/go", "examples/limiter-go", "tests/modules/probe-go"];
/// Native code, which other tests run.
const NATIVE: [&str; 4] =
    ["examples/workers", "tests/etcd/exchanges", "tests/kubernetes-suites/server", ROBUSTNESS];
pub const ROBUSTNESS: &str = "tests/robustness";
pub const KUBERNETES_SUITES: &str = "tests/kubernetes-suites";

/// Whether a Go is installed that accepts this project's modules. If not, reports a skip.
pub fn is_installed() -> Result<bool, String> {
    let mut go = Command::new("go");
    match setup::output(go.args(["list", "-m"]).current_dir(setup::workspace().join(MODULES[0]))) {
        Ok(_) => Ok(true),
        Err(error) => {
            skip(&format!("install Go 1.27 or later: {error}"))?;
            Ok(false)
        }
    }
}

pub fn run() -> Result<(), String> {
    if !is_installed()? {
        return Ok(());
    }
    check_format()?;
    for module in MODULES {
        let go = |arguments: &[&str]| {
            let mut go = Command::new("go");
            go.args(arguments).arg("./...").current_dir(setup::workspace().join(module));
            go
        };
        setup::run(&mut go(&["vet"]))?;
        // With `-trimpath`, as in `module build`, the standard library is compiled only once.
        setup::run(go(&["vet", "-trimpath"]).env("GOOS", "wasip1").env("GOARCH", "wasm"))?;
        setup::run(&mut go(&["test"]))?;
    }
    NATIVE.into_iter().try_for_each(|module| {
        let directory = setup::workspace().join(module);
        setup::run(Command::new("go").args(["vet", "./..."]).current_dir(directory))
    })
}

fn check_format() -> Result<(), String> {
    // `gofmt` need not be on the path, but it is part of every toolchain.
    let root = setup::output(Command::new("go").args(["env", "GOROOT"]))?;
    let mut gofmt = Command::new(Path::new(&root).join("bin/gofmt"));
    gofmt.arg("-l").args(MODULES).args(NATIVE).current_dir(setup::workspace());
    let unformatted = setup::output(&mut gofmt)?;
    if unformatted.is_empty() {
        Ok(())
    } else {
        Err(format!("run `gofmt -w` on these files:\n{unformatted}"))
    }
}
