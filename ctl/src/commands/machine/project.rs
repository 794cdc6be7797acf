//! `machine new`, `update`, `build` and `test`: a crate that uses the built-in state machine as a library.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use instar_config::PRODUCT_VERSION;
use instar_config::logging::shell_word;
use instar_config::machine_library::NEWEST;

use super::component::{only_file, read_component};
use super::library_copy::LIBRARY;
use super::{archived, conformance, library_copy};
use crate::command_line::Invocation;
use crate::commands::no_arguments;
use crate::commands::support::project::{
    cannot_write, create, output_of_tests, print_result, to_component,
};
use crate::failure::Failure;
use crate::output::{Format, line, shadow};

const MANIFEST_FILE: &str = "Cargo.toml";
const TEMPLATES: [(&str, &str); 3] = [
    (MANIFEST_FILE, include_str!("../../../templates/machine/manifest.toml")),
    ("src/lib.rs", include_str!("../../../templates/machine/lib.rs")),
    (".gitignore", "target\n*.wasm\n"),
];
/// The name is part of the state machine's version, which has at most 64 characters.
const NAME_BYTES: usize = 48;
/// The build directory.
const BUILD: &str = "target/machine";
const TARGET: &str = "wasm32-unknown-unknown";
/// The stack size of the built-in state machine. The linker's default would add 1 MiB to every
/// instance.
const STACK: &str = "-Clink-arg=-zstack-size=131072";

pub fn new(invocation: &Invocation) -> Result<(), Failure> {
    let [name] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("machine new command needs 1 argument, the project's name"));
    };
    if let Some(reason) = name_error(name) {
        return Err(Failure::arguments(format!("invalid name {name:?}: {reason}")));
    }
    let format = Format::parse(&invocation.text("write-out"))?;
    let own = TEMPLATES.map(|(path, text)| (path.to_owned(), text.replace("{name}", name)));
    let library =
        library_copy::files().into_iter().map(|(path, text)| (format!("{LIBRARY}/{path}"), text));
    create(name, own.into_iter().chain(library))?;
    let next = format!("cd {name} && instarctl machine test && instarctl machine build");
    print_result(format, "directory", name, &next)
}

fn name_error(name: &str) -> Option<String> {
    let is_letter = |c: char| c.is_ascii_lowercase();
    let is_part = |c: char| is_letter(c) || c.is_ascii_digit() || c == '-';
    if !name.starts_with(is_letter) || !name.chars().all(is_part) || name.len() > NAME_BYTES {
        let rule = "lowercase letters, digits and hyphens, and start with a letter";
        return Some(format!("use at most {NAME_BYTES} {rule}"));
    }
    (name == LIBRARY).then(|| "a dependency has the same name".to_owned())
}

/// Brings the project in the current directory to this release's library.
pub fn update(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    package_name()?;
    let manifest = fs::read_to_string(MANIFEST_FILE)?
        .replace(' ', "")
        .replace("\"./", "\"")
        .replace("/\"", "\"");
    if !manifest.contains(&format!("path=\"{LIBRARY}\"")) {
        let hint =
            format!("point its dependency on {LIBRARY} at the sources of Instar {PRODUCT_VERSION}");
        return Err(Failure::error("this project has no copy of the library").with_hint(hint));
    }
    let outdated = library_copy::outdated(Path::new(LIBRARY))?;
    let has_changed = library_copy::update(Path::new(LIBRARY))?;
    if format != Format::Json {
        if let Some(outdated) = outdated {
            line(format!("This project was {outdated}."))?;
        }
        line(format!(
            "It {} has the library {NEWEST}.",
            if has_changed { "now" } else { "already" }
        ))?;
    }
    print_result(format, "library", NEWEST, "instarctl machine deploy")
}

/// Builds the state machine in the current directory into `<name>.wasm`.
pub fn build(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let file = format!("{}.wasm", package_name()?);
    build_component(Path::new(&file))?;
    print_result(format, "file", &file, &format!("instarctl machine deploy {}", shell_word(&file)))
}

/// Checks a file, or the project in the current directory after its own tests. `server` is the
/// `instar` binary.
pub async fn test(invocation: &Invocation, server: &Path) -> Result<(), Failure> {
    let format = Format::parse(&invocation.text("write-out"))?;
    let (mut checks, mut report) = (Vec::new(), None);
    let tested = async {
        archived::check_flags(invocation)?;
        let file = file_to_test(invocation, format, true)?;
        conformance::run(server, &file, invocation, format, &mut checks).await?;
        if let Some(compared) = archived::compare(invocation, &file).await? {
            for check in [compared.check()].into_iter().chain(compared.migration) {
                if format != Format::Json {
                    line(check.text())?;
                }
                checks.push(check);
            }
            report = Some(compared.report);
        }
        conformance::verdict(&checks)
    };
    let tested = tested.await;
    if format == Format::Json {
        let result = conformance::json(tested.is_ok(), &checks);
        let archive =
            report.iter().fold(result, |result, it| result.raw("archive", shadow::json(it)));
        line(archive.end())?;
    } else if tested.is_ok() {
        line(format!("All {} checks passed.", checks.len()))?;
    }
    tested
}

/// The command's argument, or else the component of the project in the current directory. That path
/// is not the one of `build`: a file that is ready to be uploaded must not be replaced by one that
/// fails its tests.
pub(super) fn file_to_test(
    invocation: &Invocation,
    format: Format,
    runs_unit_tests: bool,
) -> Result<String, Failure> {
    if !invocation.arguments.is_empty() {
        return Ok(read_component(invocation).and(only_file(invocation))?.to_owned());
    }
    let file = format!("{BUILD}/{}.wasm", package_name()?);
    if runs_unit_tests {
        cargo(Command::new("cargo").arg("test").stdout(output_of_tests(format)))?;
    }
    build_component(Path::new(&file))?;
    Ok(file)
}

fn build_component(file: &Path) -> Result<(), Failure> {
    check_target()?;
    let mut build = Command::new("cargo");
    build.args(["build", "--release", "--lib", "--target", TARGET, "--target-dir", BUILD]);
    // Cargo would prefer the second variable.
    cargo(build.env("RUSTFLAGS", STACK).env_remove("CARGO_ENCODED_RUSTFLAGS"))?;
    if let Some(outdated) = library_copy::outdated(Path::new(LIBRARY))? {
        err_line!(
            "Warning: this state machine is {outdated}. Run `instarctl machine update` once the \
             cluster's upgrade is finalised."
        );
    }
    let built = format!("{BUILD}/{TARGET}/release/machine.wasm");
    let core = fs::read(&built).map_err(|error| {
        Failure::error(format!("cannot read {built}: {error}"))
            .with_hint(r#"[lib] in Cargo.toml needs name = "machine" and crate-type = ["cdylib"]"#)
    })?;
    fs::write(file, to_component(&built, &core)?).map_err(cannot_write(file))
}

/// Fails with one line, where the compiler would fail for every dependency. If `rustc` cannot be
/// asked, cargo reports the reason.
fn check_target() -> Result<(), Failure> {
    let mut rustc = Command::new("rustc");
    match rustc.args(["--print", "target-libdir", "--target", TARGET]).output() {
        Ok(output)
            if output.status.success()
                && !Path::new(String::from_utf8_lossy(&output.stdout).trim()).is_dir() =>
        {
            Err(Failure::error(format!("Rust lacks a target: run `rustup target add {TARGET}`")))
        }
        _ => Ok(()),
    }
}

/// The name of the package in the current directory, if it is a state machine.
fn package_name() -> Result<String, Failure> {
    let no_project = || {
        Failure::error("this directory has no state machine project")
            .with_hint("create one with `instarctl machine new NAME`, and change to its directory")
    };
    let manifest = match fs::read_to_string(MANIFEST_FILE) {
        Ok(manifest) if manifest.contains(LIBRARY) => manifest,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Failure::error(format!("cannot read {MANIFEST_FILE}: {error}")));
        }
        _ => return Err(no_project()),
    };
    let mut lines = manifest.lines();
    let name = lines.find_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    name.map(str::to_owned).ok_or_else(no_project)
}

fn cargo(command: &mut Command) -> Result<(), Failure> {
    Err(Failure::error(match command.status() {
        Ok(status) if status.success() => return Ok(()),
        Ok(_) => "cargo failed; see above".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            "cargo is not installed: install Rust from https://rustup.rs".to_owned()
        }
        Err(error) => format!("cannot run cargo: {error}"),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for name in ["Mine", "1st", "a_b", "", "../a", LIBRARY, &"a".repeat(NAME_BYTES + 1)] {
            assert!(name_error(name).is_some(), "{name}");
        }
        assert_eq!(name_error("write-once-2"), None);
    }
}
