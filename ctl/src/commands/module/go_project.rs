//! `module new`, `build` and `test` for modules written in Go.
//!
//! The stock toolchain builds a core module that the server accepts as it is. A new project has a
//! copy of the SDK in `sdk/`, to which its `go.mod` refers with a `replace` directive.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use crate::commands::support::project::output_of_tests;
use crate::failure::Failure;
use crate::output::Format;

const MANIFEST_FILE: &str = "go.mod";
const MANIFEST: &str = "\
module example.com/{name}

go 1.27.0

require instar v0.0.0

replace instar => ./sdk
";
const GITIGNORE: &str = "*.wasm\n";
/// The minor version of the oldest Go release that builds a new project.
const OLDEST_GO: u32 = 27;

/// Embeds the files of a directory of the repository with their paths in it.
macro_rules! embed {
    ($directory:literal: $($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../", $directory, "/", $path)))),*]
    };
}

type Files = &'static [(&'static str, &'static str)];

const TEMPLATES: [(&str, Files); 3] = [
    ("call", embed!("ctl/templates/go/call": "main.go", "main_test.go")),
    ("admit", embed!("ctl/templates/go/admit": "main.go", "main_test.go")),
    ("react", embed!("ctl/templates/go/react": "main.go", "main_test.go")),
];

const SDK: Files = embed!("sdk/go":
    "context.go",
    "errors.go",
    "expiry.go",
    "exports_wasip1.go",
    "go.mod",
    "host.go",
    "imports_wasip1.go",
    "instartest/call.go",
    "instartest/host.go",
    "instartest/pages.go",
    "instartest/state.go",
    "json.go",
    "kv.go",
    "memory_wasip1.go",
    "module.go",
    "reserved.go",
    "store.go",
    "wait.go",
);

/// The same sources give the same bytes, and so the same digest, in any directory or checkout.
/// Panics still name their place without the symbols that the linker flags remove.
const BUILD_FLAGS: [&str; 4] =
    ["-buildmode=c-shared", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid="];

/// Whether the current directory is a Go project.
pub(super) fn is_project() -> bool {
    Path::new(MANIFEST_FILE).is_file()
}

/// Returns the path and text of each file of a new project, or `None` for an unknown template.
pub(super) fn files(name: &str, template: &str) -> Option<Vec<(String, String)>> {
    let (_, sources) = TEMPLATES.iter().find(|(known, _)| *known == template)?;
    let own = [(MANIFEST_FILE, MANIFEST), (".gitignore", GITIGNORE)];
    let own = own.iter().chain(*sources);
    let own = own.map(|(path, text)| ((*path).to_owned(), text.replace("{name}", name)));
    let sdk = SDK.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned()));
    Some(own.chain(sdk).collect())
}

/// Returns the name of the project in the current directory.
pub(super) fn name() -> Result<String, Failure> {
    let manifest = fs::read_to_string(MANIFEST_FILE)
        .map_err(|error| Failure::error(format!("cannot read {MANIFEST_FILE}: {error}")))?;
    let name = name_in(&manifest).map(str::to_owned);
    name.ok_or_else(|| Failure::error(format!("{MANIFEST_FILE} has no `module` line")))
}

/// The last element of the module path that is not a major version, as `go build` names a program.
fn name_in(manifest: &str) -> Option<&str> {
    let path = manifest.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == "module").and(words.next())
    })?;
    let path = path.trim_matches('"');
    let is_version =
        |element: &str| element.strip_prefix('v').is_some_and(|it| it.parse::<u32>().is_ok());
    let path = path.rsplit_once('/').filter(|(_, last)| is_version(last)).map_or(path, |it| it.0);
    path.rsplit('/').next().filter(|name| !name.is_empty())
}

/// Builds the module in the current directory into `file`.
pub(super) fn build(file: &Path) -> Result<(), Failure> {
    check_toolchain()?;
    let mut go = Command::new("go");
    go.arg("build").args(BUILD_FLAGS).arg("-o").arg(file).arg(".");
    run(go.env("GOOS", "wasip1").env("GOARCH", "wasm"), "go build")
}

/// Runs the project's tests natively.
pub(super) fn test(format: Format) -> Result<(), Failure> {
    check_toolchain()?;
    let mut go = Command::new("go");
    go.args(["test", "./..."]).env_remove("GOOS").env_remove("GOARCH");
    run(go.stdout(output_of_tests(format)), "go test")
}

/// Asks in the project's directory, where `go` may switch to the release that `go.mod` requires.
fn check_toolchain() -> Result<(), Failure> {
    let output = Command::new("go").arg("version").stderr(Stdio::inherit()).output();
    let problem = match output {
        Err(error) if error.kind() == io::ErrorKind::NotFound => "go is not installed".to_owned(),
        Err(error) => format!("cannot run go ({error})"),
        Ok(output) if !output.status.success() => "`go version` failed".to_owned(),
        Ok(output) => match minor_version(&String::from_utf8_lossy(&output.stdout)) {
            Some(minor) if minor < OLDEST_GO => format!("Go 1.{minor} is too old"),
            // If the version has an unknown form, `go` itself compares it with `go.mod`.
            _ => return Ok(()),
        },
    };
    let advice = format!("install Go 1.{OLDEST_GO} or later from https://go.dev/dl/");
    Err(Failure::error(format!("{problem}: {advice}")))
}

/// Reads the output of `go version`, such as `go version go1.26.1 linux/amd64`.
fn minor_version(output: &str) -> Option<u32> {
    let (_, rest) = output.split_once(" go1.")?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

fn run(command: &mut Command, what: &str) -> Result<(), Failure> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error(format!("{what} failed; see above"))),
        Err(error) => Err(Failure::error(format!("cannot run go: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_project_has_every_source_file_of_the_sdk() {
        let sdk = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk/go");
        let project = files("limiter", "call").expect("a known template");
        for directory in ["", "instartest/"] {
            for entry in fs::read_dir(sdk.join(directory)).expect("the SDK") {
                let name = entry.expect("an entry").file_name().to_string_lossy().into_owned();
                let path = format!("sdk/{directory}{name}");
                let is_needed = name.ends_with(".go") && !name.ends_with("_test.go");
                assert!(!is_needed || project.iter().any(|(it, _)| *it == path), "{path}");
            }
        }
        assert_eq!(files("limiter", "other"), None);
    }

    #[test]
    fn new_project_requires_the_oldest_supported_release() {
        assert!(MANIFEST.contains(&format!("\ngo 1.{OLDEST_GO}.0\n")));
    }

    #[test]
    fn name_is_the_end_of_the_module_path() {
        for (manifest, name) in [
            ("module example.com/limiter\n\ngo 1.26\n", Some("limiter")),
            ("// A module.\nmodule\t\"example.com/a/queue/v2\" // old\n", Some("queue")),
            ("module v2\n", Some("v2")),
            ("go 1.26\n", None),
        ] {
            assert_eq!(name_in(manifest), name, "{manifest}");
        }
    }

    #[test]
    fn go_version_is_read() {
        for (output, minor) in [
            ("go version go1.26.8 linux/amd64\n", Some(26)),
            ("go version go1.9 linux/amd64\n", Some(9)),
            ("go version go1.27rc1 darwin/arm64\n", Some(27)),
            ("go version devel go1.28-1a2b3c linux/amd64\n", Some(28)),
            ("go version unknown\n", None),
        ] {
            assert_eq!(minor_version(output), minor, "{output}");
        }
    }
}
