//! Runs the web console's tests in Chromium, or takes its screenshots. Both are in `console/tests`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::setup;
use crate::skip::skip;
use crate::typescript::{self, CONSOLE, NO_NPM};

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
const NO_BROWSER: &str = "Chromium was not found; install it, or name it in INSTAR_CHROMIUM";

pub fn run(arguments: &[String]) -> Result<(), String> {
    let Some(browser) = browser() else { return skip(NO_BROWSER) };
    if !setup::has("npm") {
        return skip(NO_NPM);
    }
    typescript::install(CONSOLE)?;
    let files = setup::target_directory().join("console");
    let mut node = Command::new("node");
    node.current_dir(setup::workspace().join(CONSOLE));
    let programs = ["--bin=instar", "--bin=instarctl", "--bin=machines", "--example=hostile_kv"];
    setup::build_for_tests(&programs)?;
    node.env("INSTAR_SERVER", setup::test_directory().join("instar"));
    node.env("INSTAR_CHROMIUM", browser);
    write_machines(&files)?;
    node.env("INSTAR_FILES", files);
    match arguments {
        [flag] if flag == "--screenshots" => {
            node.arg("tests/screenshots.js").arg(setup::workspace().join("docs/images/console"))
        }
        words => node.args(["--test-reporter=spec", "tests/main.js"]).args(words),
    };
    setup::run(&mut node)
}

fn browser() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut candidates = env::split_paths(&path).flat_map(|it| BROWSERS.map(|name| it.join(name)));
    env::var_os("INSTAR_CHROMIUM").map(PathBuf::from).or_else(|| candidates.find(|it| it.is_file()))
}

/// Writes the state machines that the tests upload.
fn write_machines(directory: &Path) -> Result<(), String> {
    setup::run(Command::new(setup::test_directory().join("machines")).arg(directory))?;
    for (mode, file) in [
        ("answer", "kv-differing.wasm"),
        ("query", "kv-failing.wasm"),
        ("late-migrate", "kv-failing-migration.wasm"),
    ] {
        let mut write = Command::new(setup::test_directory().join("examples/hostile_kv"));
        setup::run(write.arg(mode).arg(directory.join(file)))?;
    }
    Ok(())
}
