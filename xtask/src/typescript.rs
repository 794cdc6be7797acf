//! Checks the TypeScript and JavaScript code: types, ESLint, and the tests of the SDK, the
//! templates and the example.

use std::process::Command;

use crate::setup;

const SDK: &str = "sdk/ts";
const LINT: &str = "sdk/ts/lint";

pub fn run() -> Result<(), String> {
    if !setup::has("npm") {
        let reason = "cannot run npm; install Node.js 20 or later";
        if std::env::var_os("CI").is_some() {
            return Err(reason.to_owned());
        }
        eprintln!("skipped: {reason}");
        return Ok(());
    }
    for package in [SDK, LINT] {
        npm(package, &["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"])?;
    }
    npm(SDK, &["run", "check"])?;
    let lint = setup::workspace().join(LINT);
    let mut eslint = Command::new(lint.join("node_modules/.bin/eslint"));
    eslint.arg("--config").arg(lint.join("eslint.config.js")).arg("--max-warnings=0");
    setup::run(eslint.current_dir(setup::workspace()))?;
    npm(SDK, &["test"])
}

fn npm(package: &str, arguments: &[&str]) -> Result<(), String> {
    setup::run(Command::new("npm").args(arguments).current_dir(setup::workspace().join(package)))
}
