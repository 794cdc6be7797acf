//! `module new`, `build` and `test`: a module's way from nothing to a component, in a directory of its own. One with a
//! `Cargo.toml` is Rust's; one with files of C is built as [`module_c`] says.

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

/// Files with their paths below `sdk/`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../sdk/", $path)))),*]
    };
}

/// The SDK, which a new module gets a copy of: it is to be built wherever this program is.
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

/// By which the program `instar` runs a module for its tests.
const TEST_FLAG: &str = "--test-module";
const MANIFEST_FILE: &str = "Cargo.toml";
/// No crate can be used under such a name, and `cargo new` refuses them, too.
const KEYWORDS: &str = "as async await become box break const continue crate do dyn else enum extern false final fn for gen if \
    impl in let loop macro match mod move mut override priv pub ref return self static struct super trait true try type typeof \
    unsafe unsized use virtual where while yield";
/// Where what is built goes.
pub(crate) const BUILD: &str = "target/module";
const IGNORED: &str = "target\n*.wasm\n";
const TARGET: &str = "wasm32-unknown-unknown";
/// The stack in the module's memory, in bytes; the linker's default makes every instance a MiB larger.
const STACK: &str = "-Clink-arg=-zstack-size=131072";

pub fn new(invocation: &Invocation) -> Result<(), Failure> {
    let [name] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("module new command needs 1 argument, the module's name"));
    };
    if let Some(reason) = unfit(name) {
        let message = format!("{name:?} is no name for a new module: {reason}");
        return Err(Failure::arguments(message));
    }
    let asked = invocation.text("template");
    let template = TEMPLATES.iter().find(|(known, _)| *known == asked);
    let (_, source) =
        template.ok_or_else(|| Failure::arguments("templates are call, admit and react"))?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let (sdk, copied) = match invocation.text("sdk") {
        none if none.is_empty() => ("sdk".to_owned(), SDK),
        given => (sdk_at(&given)?, &[][..]),
    };
    if Path::new(name).exists() {
        return Err(Failure::error(format!("{name} is there already")));
    }
    // A path with quotes in it is written as TOML wants it, which is as Rust does.
    let manifest = MANIFEST.replace("{name}", name).replace("{sdk}", &format!("{sdk:?}"));
    let source = source.replace("{name}", name);
    let own = [(MANIFEST_FILE, &*manifest), ("src/lib.rs", &*source), (".gitignore", IGNORED)];
    let copied = copied.iter().map(|(path, text)| (format!("sdk/{path}"), *text));
    let files = own.map(|(path, text)| (path.to_owned(), text)).into_iter().chain(copied);
    write(Path::new(name), files)
        .map_err(|error| Failure::error(format!("cannot write {name}: {error}")))?;
    let next = format!("cd {name} && instarctl module test && instarctl module build");
    tell(format, "directory", name, &next)
}

/// Why a package cannot have a name, or should not, if there is a reason.
fn unfit(name: &str) -> Option<&'static str> {
    let is_letter = |c: char| c.is_ascii_lowercase();
    let is_part = |c: char| is_letter(c) || c.is_ascii_digit() || c == '-';
    if !name.starts_with(is_letter) || !name.chars().all(is_part) {
        return Some("lowercase letters, digits and hyphens, a letter first");
    }
    if name == "test" || KEYWORDS.split_ascii_whitespace().any(|it| it == name) {
        return Some("it has a meaning in Rust");
    }
    let (_, dependencies) = MANIFEST.split_once("[dependencies]\n")?;
    let mut dependencies = dependencies.lines().take_while(|line| !line.is_empty());
    let is_taken =
        |line: &str| line.split_once(" = ").is_some_and(|(it, _)| it.replace('_', "-") == name);
    dependencies.any(is_taken).then_some("it depends on a package that has it")
}

/// The SDK that a user has elsewhere.
fn sdk_at(given: &str) -> Result<String, Failure> {
    let sdk = std::path::absolute(given).ok().filter(|sdk| sdk.join(MANIFEST_FILE).is_file());
    sdk.map(|sdk| sdk.to_string_lossy().into_owned()).ok_or_else(|| {
        Failure::arguments(format!("{given:?} is no directory of Instar's SDK"))
            .with_hint("without --sdk, the module gets a copy of its own")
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

/// Tells programs what was made, and people what they can do with it.
fn tell(format: Format, kind: &str, made: &str, next: &str) -> Result<(), Failure> {
    match format {
        Format::Json => line(Object::new().quoted(kind, made).end()),
        _ => line(format!("Next: {next}")),
    }
}

/// Runs the tests in the directory that it is called in. Programs are told whether they passed.
pub fn test(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let format = Format::parse(&invocation.text("write-out"))?;
    let tested = run_tests(format, &invocation.text("server"));
    if format == Format::Json {
        line(Object::new().raw("passed", tested.is_ok()).end())?;
    }
    tested
}

/// Where tests write: standard output is not theirs if a program reads it.
pub(crate) fn output_of_tests(format: Format) -> Stdio {
    if format == Format::Json { io::stderr().into() } else { Stdio::inherit() }
}

/// Those in Rust have the engine run the component beside them: the SDK's `testing::Host` finds it by two variables.
fn run_tests(format: Format, server: &str) -> Result<(), Failure> {
    if !Path::new(MANIFEST_FILE).is_file() {
        return c_project::test(&c_project::Sources::here()?, format);
    }
    let mut tests = Command::new("cargo");
    tests.arg("test").stdout(output_of_tests(format));
    if let Some(server) = engine(server)? {
        let name = package_name()?;
        let component = Path::new(BUILD).join(format!("{name}.wasm"));
        make_component(&build_rust(&name)?, &component)?;
        tests.env("INSTAR_SERVER", server).env("INSTAR_MODULE", std::path::absolute(component)?);
    }
    // Whatever is wrong with the sources, cargo says better.
    drop(warn_of_memory(Path::new("src")));
    cargo(&mut tests)
}

/// The program `instar`, if there is one that runs modules for their tests: those of earlier releases do not. Whoever names
/// it wants it.
fn engine(asked: &str) -> Result<Option<PathBuf>, Failure> {
    let program = server_program(asked)?;
    let reason = match Command::new(&program).arg("--help").output() {
        Ok(help) if String::from_utf8_lossy(&help.stdout).contains(TEST_FLAG) => {
            return Ok(Some(program));
        }
        Ok(_) => format!("it has no flag {TEST_FLAG}"),
        Err(error) => error.to_string(),
    };
    let reason = format!("{} cannot run them: {reason}", program.display());
    if !asked.is_empty() {
        return Err(Failure::error(format!("the tests are to run on the engine, but {reason}")));
    }
    eprintln!("warning: the tests run without the engine, as {reason}; see --server");
    Ok(None)
}

/// Says where a call could leave something for the next one. On a cluster each has an instance of its own; without the
/// engine, tests are one process, and would pass. So they would with the SDK of an earlier release, which a module may have
/// a copy of: that does not ask the engine.
fn warn_of_memory(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            warn_of_memory(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path)?;
            let found = (1..).zip(text.lines()).filter(|(_, line)| remembers(line));
            for (number, _) in found {
                let place = path.display();
                eprintln!(
                    "warning: {place}:{number}: no call finds here what another left: see `store`"
                );
            }
        }
    }
    Ok(())
}

/// Whether a line declares what outlives a call and can change.
fn remembers(line: &str) -> bool {
    let changes = ["mut ", "Atomic", "Cell", "Lock", "Mutex"];
    let line = line.trim_start();
    let is_static = line.split_once("static ").is_some_and(|(before, declared)| {
        // And no lifetime.
        let is_item = before.is_empty() || (before.starts_with("pub") && before.ends_with(' '));
        is_item && changes.iter().any(|it| declared.contains(it))
    });
    is_static || line.starts_with("thread_local!")
}

/// Builds the module of the directory that it is called in, as `<name>.wasm`.
pub fn build(invocation: &Invocation) -> Result<(), Failure> {
    no_arguments(invocation)?;
    let (name, format) = (package_name()?, Format::parse(&invocation.text("write-out"))?);
    let built = match Path::new(MANIFEST_FILE).is_file() {
        true => build_rust(&name)?,
        false => c_project::build(&c_project::Sources::here()?)?,
    };
    let file = format!("{name}.wasm");
    make_component(&built, Path::new(&file))?;
    let next = format!("instarctl module bench, or instarctl module put {file}");
    tell(format, "file", &file, &next)
}

/// Makes a component of a core module, in a file.
fn make_component(built: &str, file: &Path) -> Result<(), Failure> {
    let failed = |error: String| Failure::error(format!("no component came of {built}: {error}"));
    let core = fs::read(built).map_err(|error| failed(error.to_string()))?;
    let component = wit_component::ComponentEncoder::default()
        .validate(true)
        .module(&core)
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| failed(format!("{error:#}")))?;
    fs::write(file, component).map_err(|error| failed(error.to_string()))
}

/// Builds the core module, and says where it is.
fn build_rust(name: &str) -> Result<String, Failure> {
    let arguments = ["build", "--release", "--lib", "--target", TARGET, "--target-dir", BUILD];
    cargo(Command::new("cargo").args(arguments).env("RUSTFLAGS", STACK))?;
    Ok(format!("{BUILD}/{TARGET}/release/{}.wasm", name.replace('-', "_")))
}

/// The name of the package of the directory that this is called in; of what is not in Rust, the directory's own.
pub(crate) fn package_name() -> Result<String, Failure> {
    if !Path::new(MANIFEST_FILE).is_file() {
        let here = std::env::current_dir()?;
        let name = here.file_name().map(|name| name.to_string_lossy().into_owned());
        return name.ok_or_else(|| Failure::error("this directory has no name"));
    }
    let manifest = fs::read_to_string(MANIFEST_FILE)
        .map_err(|error| Failure::error(format!("cannot read Cargo.toml: {error}")))?;
    manifest
        .lines()
        .find_map(|line| Some(line.strip_prefix("name = \"")?.strip_suffix('"')?.to_owned()))
        .ok_or_else(|| Failure::error("Cargo.toml names no package"))
}

fn cargo(command: &mut Command) -> Result<(), Failure> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(Failure::error("cargo failed; see above")),
        Err(error) => Err(Failure::error(format!("cannot run cargo: {error}"))
            .with_hint("modules in Rust need Rust, with the target wasm32-unknown-unknown")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is copied to where there is nothing of Instar's around it.
    #[test]
    fn the_sdk_stands_alone() {
        let (_, manifest) = SDK[0];
        for bound in [".workspace", "workspace = ", "path = "] {
            assert!(!manifest.contains(bound), "{manifest}");
        }
        assert!(manifest.contains(concat!("version = \"", env!("CARGO_PKG_VERSION"), "\"")));
    }

    /// `module new instar-sdk` made a package that cargo refused, as there were two of that name.
    #[test]
    fn names_that_others_have_are_refused() {
        for name in
            ["instar-sdk", "serde", "serde-json", "test", "struct", "Counter", "1st", "a_b", ""]
        {
            assert!(unfit(name).is_some(), "{name}");
        }
        for name in ["counter", "rate-limit", "tests", "panic", "version"] {
            assert_eq!(unfit(name), None, "{name}");
        }
    }

    /// An example that was copied into a new module did not compile, nor did a row of one's own type: serde was missing.
    #[test]
    fn a_new_module_depends_on_all_that_examples_do() {
        for example in [
            include_str!("../../../../examples/fenced-queue/Cargo.toml"),
            include_str!("../../../../examples/prefix-quota/Cargo.toml"),
            include_str!("../../../../examples/rate-limit/Cargo.toml"),
            include_str!("../../../../examples/secondary-index/Cargo.toml"),
        ] {
            let (_, rest) = example.split_once("[dependencies]\n").expect("it has some");
            for line in rest.lines().take_while(|line| !line.is_empty()) {
                let (name, _) = line.split_once(" = ").expect("a name and what it is");
                assert!(MANIFEST.contains(&format!("\n{name} = ")), "{name}");
            }
        }
    }

    /// An `instar` of an earlier release was taken for the engine, and every test failed.
    #[test]
    fn the_engine_is_a_program_that_runs_modules() {
        let refused = engine("cargo").expect_err("it is another program").to_string();
        assert!(
            refused.contains("cargo cannot run them: it has no flag --test-module"),
            "{refused}"
        );
    }

    #[test]
    fn what_a_call_could_remember_is_found() {
        for line in [
            "static CALLS: AtomicU64 = AtomicU64::new(0);",
            "    pub(crate) static mut LAST: u64 = 0;",
            "thread_local! {",
        ] {
            assert!(remembers(line), "{line}");
        }
        for line in [
            "static NAMES: [&str; 2] = [\"a\", \"b\"];",
            "const NAME: &'static str = \"Cell\";",
            "pub fn of(it: &'static Mutex<u64>) {}",
            "// A static Mutex is as new for every call.",
        ] {
            assert!(!remembers(line), "{line}");
        }
    }
}
