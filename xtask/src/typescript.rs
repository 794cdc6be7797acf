//! Checks the TypeScript and JavaScript code: types, ESLint, the console's formatting, and the
//! tests of the SDK, the templates and the example.

use std::process::Command;

use crate::setup;
use crate::skip::skip;

const SDK: &str = "sdk/ts";
const LINT: &str = "sdk/ts/lint";
pub const CONSOLE: &str = "console";
pub const NO_NPM: &str = "cannot run npm; install Node.js 26 or later";

pub fn run() -> Result<(), String> {
    if !setup::has("npm") {
        return skip(NO_NPM);
    }
    for package in [SDK, LINT, CONSOLE] {
        install(package)?;
    }
    npm(SDK, &["run", "check"])?;
    npm(CONSOLE, &["run", "check"])?;
    let lint = setup::workspace().join(LINT);
    let mut eslint = Command::new(lint.join("node_modules/.bin/eslint"));
    eslint.arg("--config").arg(lint.join("eslint.config.js")).arg("--max-warnings=0");
    setup::run(eslint.current_dir(setup::workspace()))?;
    npm(SDK, &["test"])
}

pub fn install(package: &str) -> Result<(), String> {
    npm(package, &["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"])
}

fn npm(package: &str, arguments: &[&str]) -> Result<(), String> {
    setup::run(Command::new("npm").args(arguments).current_dir(setup::workspace().join(package)))
}
