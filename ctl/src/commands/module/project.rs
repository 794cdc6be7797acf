//! `module new`, `build` and `test`. A directory with a `Cargo.toml` is a Rust project; any other
//! is built by [`c_project`].

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use super::bench::server_program;
use super::c_project;
use crate::command_line::Invocation;
use crate::commands::no_arguments;
use crate::failure::Failure;
use crate::output::{Format, Object, line};

const MANIFEST: &str = include_str!("../../../templates/manifest.toml");
const TEMPLATES: [(&str, &str); 3] = [
    ("call", include_str!("../../../templates/call.rs")),
    ("admit", include_str!("../../../templates/admit.rs")),
    ("react", include_str!("../../../templates/react.rs")),
];

/// Embeds files with their paths under `sdk/`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../sdk/", $path)))),*]
    };
}

/// The SDK sources. A new project gets a copy, so that it builds without Instar's repository.
const SDK: &[(&str, &str)] = sdk![
    "Cargo.toml",
    "src/component.rs",
    "src/component/bindings.rs",
    "src/error.rs",
    "src/kv.rs",
    "src/lib.rs",
    "src/log.rs",
    "src/module.rs",
    "src/store.rs",
    "src/testing.rs",
    "src/testing/engine.rs",
];

/// The `instar` flag that runs a module for its tests.
const TEST_FLAG: &str = "--test-module";
const MANIFEST_FILE: &str = "Cargo.toml";
/// Rust keywords cannot be crate names. `cargo new` rejects them too.
const KEYWORDS: &str = "as async await become box break const continue crate do dyn else enum extern false final fn for gen if \
    impl in let loop macro match mod move mut override priv pub ref return self static struct super trait true try type typeof \
    unsafe unsized use virtual where while yield";
/// The build directory.
pub(crate) const BUILD: &str = "target/module";
const GITIGNORE: &str = "target\n*.wasm\n";
const TARGET: &str = "wasm32-unknown-unknown";
/// The module's stack size, in bytes. The linker's default would add 1 MiB to every instance.
const STACK: &str = "-Clink-arg=-zstack-size=131072";

pub fn new(invocation: &Invocation) -> Result<(), Failure> {
    let [name] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("module new command needs 1 argument, the module's name"));
    };
    if let Some(reason) = name_error(name) {
        let message = format!("invalid module name {name:?}: {reason}");
        return Err(Failure::arguments(message));
    }
    let requested = invocation.text("template");
    let template = TEMPLATES.iter().find(|(known, _)| *known == requested);
    let (_, source) = template
        .ok_or_else(|| Failure::arguments("unknown template: expected call, admit or react"))?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let (sdk, copied) = match invocation.text("sdk") {
        none if none.is_empty() => ("sdk".to_owned(), SDK),
        given => (sdk_at(&given)?, &[][..]),
    };
    if Path::new(name).exists() {
        return Err(Failure::error(format!("{name} already exists")));
    }
    // Rust's `Debug` quoting of the path is valid TOML.
    let manifest = MANIFEST.replace("{name}", name).replace("{sdk}", &format!("{sdk:?}"));
    let source = source.replace("{name}", name);
    let own = [(MANIFEST_FILE, &*manifest), ("src/lib.rs", &*source), (".gitignore", GITIGNORE)];
    let copied = copied.iter().map(|(path, text)| (format!("sdk/{path}"), *text));
    let files = own.map(|(path, text)| (path.to_owned(), text)).into_iter().chain(copied);
    write(Path::new(name), files)
        .map_err(|error| Failure::error(format!("cannot write {name}: {error}")))?;
    let next = format!("cd {name} && instarctl module test && instarctl module build");
    print_result(format, "directory", name, &next)
}

/// Returns why `name` cannot be a package name, if there is a reason.
fn name_error(name: &str) -> Option<&'static str> {
    let is_letter = |c: char| c.is_ascii_lowercase();
    let is_part = |c: char| is_letter(c) || c.is_ascii_digit() || c == '-';
    if !name.starts_with(is_letter) || !name.chars().all(is_part) {
        return Some("use lowercase letters, digits and hyphens, and start with a letter");
    }
    if name == "test" || KEYWORDS.split_ascii_whitespace().any(|it| it == name) {
        return Some("it is reserved in Rust");
    }
    let (_, dependencies) = MANIFEST.split_once("[dependencies]\n")?;
    let mut dependencies = dependencies.lines().take_while(|line| !line.is_empty());
    let is_taken =
        |line: &str| line.split_once(" = ").is_some_and(|(it, _)| it.replace('_', "-") == name);
    dependencies.any(is_taken).then_some("a dependency has the same name")
}

/// Validates `--sdk` and returns it as an absolute path.
fn sdk_at(given: &str) -> Result<String, Failure> {
    let sdk = std::path::absolute(given).ok().filter(|sdk| sdk.join(MANIFEST_FILE).is_file());
    sdk.map(|sdk| sdk.to_string_lossy().into_owned()).ok_or_else(|| {
        Failure::arguments(format!("{given:?} is not an Instar SDK directory"))
            .with_hint("omit --sdk to copy the SDK into the project")
    })
}

fn write<'a>(directory: &Path, files: impl Iterator<Item = (String, &'a str)>) -> io::Result<()> {
    for (path, text) in files {
        let path = directory.join(path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, text)?;
    }
    Ok(())
}

/// Prints what was created (JSON), or the next command (other formats).
fn print_result(format: Format, kind: &str, created: &str, next: &str) -> Result<(), Failure> {
    match format {
        Format::Json => line(Object::new().quoted(kind, created).end()),
        _ => line(format!("Next: {next}")),
    }
}

/// Runs the tests in the current directory. With `-w json`, prints whether they passed.
pub fn test(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let tested = run_tests(format, &invocation.text("server"));
    if format == Format::Json {
        line(Object::new().raw("passed", tested.is_ok()).end())?;
    }
    tested
}

/// Sends test output to stderr if stdout is reserved for JSON.
pub(crate) fn output_of_tests(format: Format) -> Stdio {
    if format == Format::Json { io::stderr().into() } else { Stdio::inherit() }
}

/// Rust tests also run the component on the real engine. The SDK's `testing::Host` finds both
/// through environment variables.
fn run_tests(format: Format, server: &str) -> Result<(), Failure> {
    if !Path::new(MANIFEST_FILE).is_file() {
        return c_project::test(&c_project::Sources::in_current_dir()?, format);
    }
    let mut tests = Command::new("cargo");
    tests.arg("test").stdout(output_of_tests(format));
    if let Some(server) = engine(server)? {
        let name = package_name()?;
        let component = Path::new(BUILD).join(format!("{name}.wasm"));
        make_component(&build_rust(&name)?, &component)?;
        tests.env("INSTAR_SERVER", server).env("INSTAR_MODULE", std::path::absolute(component)?);
    }
    // Ignore errors: cargo reports problems with the sources better.
    drop(warn_about_statics(Path::new("src")));
    cargo(&mut tests)
}

/// Returns the `instar` binary if it supports module tests, which earlier releases do not. An
/// unusable binary is an error if it was given explicitly, and otherwise a warning.
fn engine(requested: &str) -> Result<Option<PathBuf>, Failure> {
    let program = server_program(requested)?;
    let reason = match Command::new(&program).arg("--help").output() {
        Ok(help) if String::from_utf8_lossy(&help.stdout).contains(TEST_FLAG) => {
            return Ok(Some(program));
        }
        Ok(_) => format!("it has no flag {TEST_FLAG}"),
        Err(error) => error.to_string(),
    };
    let reason = format!("{} cannot run module tests: {reason}", program.display());
    if !requested.is_empty() {
        return Err(Failure::error(format!("invalid --server: {reason}")));
    }
    eprintln!("warning: running the tests without the engine, because {reason}; see --server");
    Ok(None)
}

/// Warns about mutable statics. On a cluster each call gets a fresh instance, but tests without the
/// engine share one process and would pass. So would tests with a copy of an older SDK, which does
/// not use the engine.
fn warn_about_statics(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            warn_about_statics(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path)?;
            let found = (1..).zip(text.lines()).filter(|(_, line)| is_mutable_static(line));
            for (number, _) in found {
                let place = path.display();
                eprintln!(
                    "warning: {place}:{number}: statics are reset for every call; keep state in \
                     `store`"
                );
            }
        }
    }
    Ok(())
}

/// Whether a line declares a mutable static or a thread-local.
fn is_mutable_static(line: &str) -> bool {
    let changes = ["mut ", "Atomic", "Cell", "Lock", "Mutex"];
    let line = line.trim_start();
    let is_static = line.split_once("static ").is_some_and(|(before, declared)| {
        // Exclude the `'static` lifetime.
        let is_item = before.is_empty() || (before.starts_with("pub") && before.ends_with(' '));
        is_item && changes.iter().any(|it| declared.contains(it))
    });
    is_static || line.starts_with("thread_local!")
}

/// Builds the module in the current directory into `<name>.wasm`.
pub fn build(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let (name, format) = (package_name()?, Format::parse(&invocation.text("write-out"))?);
    let built = match Path::new(MANIFEST_FILE).is_file() {
        true => build_rust(&name)?,
        false => c_project::build(&c_project::Sources::in_current_dir()?)?,
    };
    let file = format!("{name}.wasm");
    make_component(&built, Path::new(&file))?;
    let next = format!("instarctl module bench, or instarctl module put {file}");
    print_result(format, "file", &file, &next)
}

/// Encodes a core module as a component and writes it to `file`.
fn make_component(built: &str, file: &Path) -> Result<(), Failure> {
    let failed =
        |error: String| Failure::error(format!("cannot convert {built} to a component: {error}"));
    let core = fs::read(built).map_err(|error| failed(error.to_string()))?;
    let component = wit_component::ComponentEncoder::default()
        .validate(true)
        .module(&core)
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| failed(format!("{error:#}")))?;
    fs::write(file, component).map_err(|error| failed(error.to_string()))
}

/// Builds the core module and returns its path.
fn build_rust(name: &str) -> Result<String, Failure> {
    let arguments = ["build", "--release", "--lib", "--target", TARGET, "--target-dir", BUILD];
    cargo(Command::new("cargo").args(arguments).env("RUSTFLAGS", STACK))?;
    Ok(format!("{BUILD}/{TARGET}/release/{}.wasm", name.replace('-', "_")))
}

/// Returns the package name in the current directory or, for a C project, the directory's name.
pub(crate) fn package_name() -> Result<String, Failure> {
    if !Path::new(MANIFEST_FILE).is_file() {
        let directory = std::env::current_dir()?;
        let name = directory.file_name().map(|name| name.to_string_lossy().into_owned());
        return name.ok_or_else(|| Failure::error("this directory has no name"));
    }
    let manifest = fs::read_to_string(MANIFEST_FILE)
        .map_err(|error| Failure::error(format!("cannot read Cargo.toml: {error}")))?;
    manifest
        .lines()
        .find_map(|line| Some(line.strip_prefix("name = \"")?.strip_suffix('"')?.to_owned()))
        .ok_or_else(|| Failure::error("Cargo.toml has no package name"))
}

fn cargo(command: &mut Command) -> Result<(), Failure> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error("cargo failed; see above")),
        Err(error) => Err(Failure::error(format!("cannot run cargo: {error}")).with_hint(
            "Rust modules need a Rust toolchain with the wasm32-unknown-unknown target",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The SDK is copied out of the workspace, so it must not refer to it.
    #[test]
    fn sdk_manifest_is_standalone() {
        let (_, manifest) = SDK[0];
        for bound in [".workspace", "workspace = ", "path = "] {
            assert!(!manifest.contains(bound), "{manifest}");
        }
        assert!(manifest.contains(concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"")));
    }

    /// Cargo rejects a package that has the name of one of its dependencies.
    #[test]
    fn reserved_and_invalid_names_are_rejected() {
        for name in
            ["instar-sdk", "serde", "serde-json", "test", "struct", "Counter", "1st", "a_b", ""]
        {
            assert!(name_error(name).is_some(), "{name}");
        }
        for name in ["counter", "rate-limit", "tests", "panic", "version"] {
            assert_eq!(name_error(name), None, "{name}");
        }
    }

    /// An example must compile when it is copied into a new project.
    #[test]
    fn template_has_the_dependencies_of_all_examples() {
        for example in [
            include_str!("../../../../examples/fenced-queue/Cargo.toml"),
            include_str!("../../../../examples/prefix-quota/Cargo.toml"),
            include_str!("../../../../examples/rate-limit/Cargo.toml"),
            include_str!("../../../../examples/secondary-index/Cargo.toml"),
        ] {
            let (_, rest) = example.split_once("[dependencies]\n").expect("a dependencies section");
            for line in rest.lines().take_while(|line| !line.is_empty()) {
                let (name, _) = line.split_once(" = ").expect("a dependency line");
                assert!(MANIFEST.contains(&format!("\n{name} = ")), "{name}");
            }
        }
    }

    /// With an `instar` binary from an earlier release, every test would fail.
    #[test]
    fn server_without_module_tests_is_rejected() {
        let error = engine("cargo").expect_err("cargo is not instar").to_string();
        assert!(
            error.contains("cargo cannot run module tests: it has no flag --test-module"),
            "{error}"
        );
    }

    #[test]
    fn mutable_statics_are_detected() {
        for line in [
            "static CALLS: AtomicU64 = AtomicU64::new(0);",
            "    pub(crate) static mut LAST: u64 = 0;",
            "thread_local! {",
        ] {
            assert!(is_mutable_static(line), "{line}");
        }
        for line in [
            "static NAMES: [&str; 2] = [\"a\", \"b\"];",
            "const NAME: &'static str = \"Cell\";",
            "pub fn of(it: &'static Mutex<u64>) {}",
            "// A static Mutex is as new for every call.",
        ] {
            assert!(!is_mutable_static(line), "{line}");
        }
    }
}
