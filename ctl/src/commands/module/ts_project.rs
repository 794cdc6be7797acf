//! `module new`, `build` and `test` for modules written in TypeScript.
//!
//! A project is an npm package that depends on the SDK (`sdk/ts`). The SDK's own tool checks the
//! types, builds and runs the tests, so `npm run build` and `npm test` give the same results.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::commands::support::project::output_of_tests;
use crate::failure::Failure;
use crate::output::Format;

/// Embeds a file of `ctl/templates/ts`.
macro_rules! template {
    ($path:literal) => {
        include_str!(concat!("../../../templates/ts/", $path))
    };
}

/// Embeds files with their paths under `sdk/ts`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../sdk/ts/", $path)))),*]
    };
}

/// The name, source and test of each template.
const TEMPLATES: [(&str, &str, &str); 3] = [
    ("call", template!("call.ts"), template!("call.test.ts")),
    ("admit", template!("admit.ts"), template!("admit.test.ts")),
    ("react", template!("react.ts"), template!("react.test.ts")),
];

/// The SDK sources. A new project gets a copy, so that it builds without Instar's repository.
const SDK: &[(&str, &str)] = sdk![
    "package.json",
    "tsconfig.base.json",
    "src/context.ts",
    "src/data.ts",
    "src/errors.ts",
    "src/hooks.ts",
    "src/host.ts",
    "src/index.ts",
    "src/kv.ts",
    "src/lease.ts",
    "src/log.ts",
    "src/module.ts",
    "src/runtime/engine.ts",
    "src/runtime/exports.ts",
    "src/runtime/globals.d.ts",
    "src/runtime/globals.ts",
    "src/runtime/glue.wat",
    "src/runtime/imports.ts",
    "src/store.ts",
    "src/testing/call.ts",
    "src/testing/globals.ts",
    "src/testing/index.ts",
    "src/testing/pages.ts",
    "src/testing/state.ts",
    "src/testing/table.ts",
    "src/timer.ts",
    "src/wait.ts",
    "tools/build.js",
    "tools/check.js",
    "tools/link.js",
    "tools/main.js",
    "tools/run.js",
    "tools/test.js",
];

const MANIFEST_FILE: &str = "package.json";
const GITIGNORE: &str = "node_modules\ntarget\n*.wasm\n";
const TOOL: &str = "node_modules/instar-sdk/tools/main.js";
/// npm writes this file last, so an interrupted installation lacks it.
const INSTALLED: &str = "node_modules/.package-lock.json";

/// Whether the current directory holds a TypeScript project.
pub(super) fn is_project() -> bool {
    Path::new(MANIFEST_FILE).is_file()
}

/// Returns the path and text of each file of a new project, or `None` for an unknown template.
pub(super) fn files(name: &str, template: &str) -> Option<Vec<(String, String)>> {
    let (_, source, test) = TEMPLATES.iter().find(|(known, ..)| *known == template)?;
    let test = test.replace(&format!("\"./{template}.ts\""), "\"./index.ts\"");
    let own = [
        (MANIFEST_FILE, template!("package.json")),
        ("tsconfig.json", template!("tsconfig.project.json")),
        ("src/index.ts", source),
        ("src/index.test.ts", &test),
        (".gitignore", GITIGNORE),
    ];
    let own = own.map(|(path, text)| (path.to_owned(), text.replace("{name}", name)));
    let copied = SDK.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned()));
    Some(own.into_iter().chain(copied).collect())
}

/// Returns the name of the package in the current directory.
pub(super) fn name() -> Result<String, Failure> {
    let manifest = fs::read(MANIFEST_FILE)
        .map_err(|error| Failure::error(format!("cannot read {MANIFEST_FILE}: {error}")))?;
    name_in(&manifest)
}

/// A scope such as `@team/` is dropped, because the name is used for a file.
fn name_in(manifest: &[u8]) -> Result<String, Failure> {
    let manifest: serde_json::Value = serde_json::from_slice(manifest)
        .map_err(|error| Failure::error(format!("{MANIFEST_FILE} is not valid JSON: {error}")))?;
    let name = manifest["name"].as_str().and_then(|name| name.rsplit('/').next());
    let name = name.filter(|name| !name.is_empty()).map(str::to_owned);
    name.ok_or_else(|| Failure::error(format!("{MANIFEST_FILE} has no \"name\"")))
}

/// Builds the module in the current directory into `file`.
pub(super) fn build(file: &Path) -> Result<(), Failure> {
    run(tool()?.arg("build").arg(file).stdout(io::stderr()), "the build")
}

/// Checks the types, and runs the tests in the current directory.
pub(super) fn test(format: Format) -> Result<(), Failure> {
    run(tool()?.arg("test").stdout(output_of_tests(format)), "the tests")
}

/// Returns a command for the SDK's tool, after installing the project's dependencies if needed.
fn tool() -> Result<Command, Failure> {
    if !Path::new(INSTALLED).is_file() {
        let mut install = Command::new("npm");
        // No package of the SDK needs its installation script.
        install.args(["install", "--ignore-scripts", "--no-audit", "--no-fund"]);
        run(install.stdout(io::stderr()), "npm install")?;
    }
    if !Path::new(TOOL).is_file() {
        return Err(Failure::error("this package does not depend on instar-sdk")
            .with_hint("create a project with `instarctl module new NAME --lang ts`"));
    }
    let mut node = Command::new("node");
    node.arg(TOOL);
    Ok(node)
}

fn run(command: &mut Command, what: &str) -> Result<(), Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error(format!("{what} failed; see above"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Failure::error(format!(
            "{program} is not installed: install Node.js 26 or later, with npm, from \
             https://nodejs.org"
        ))),
        Err(error) => Err(Failure::error(format!("cannot run {program}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_project_has_every_file_of_the_sdk() {
        let sdk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk/ts");
        let mut open = vec![sdk.join("src"), sdk.join("tools")];
        while let Some(path) = open.pop() {
            if path.is_dir() {
                open.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else {
                assert!(SDK.iter().any(|(copied, _)| sdk.join(copied) == path), "{path:?}");
            }
        }
    }

    #[test]
    fn templates_are_filled_in() {
        for (template, ..) in TEMPLATES {
            let files = files("mine", template).unwrap();
            let text = |path: &str| &files.iter().find(|(it, _)| it == path).unwrap().1;
            assert_eq!(name_in(text(MANIFEST_FILE).as_bytes()).unwrap(), "mine");
            assert!(text("src/index.ts").contains("name: \"mine\""));
            assert!(text("src/index.test.ts").contains("\"./index.ts\""));
        }
        assert!(files("mine", "other").is_none());
    }

    #[test]
    fn name_comes_from_the_manifest() {
        assert_eq!(name_in(br#"{"name": "@team/limiter"}"#).unwrap(), "limiter");
        for invalid in ["", "[]", "{}", r#"{"name": 1}"#, r#"{"name": "@team/"}"#] {
            assert!(name_in(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
