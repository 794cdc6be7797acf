//! `module new`, `build` and `test` for modules written in Rust.

use std::io::{BufRead as _, BufReader, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use super::build_output::{BUILD, write_module};
use super::sdk_files::SDK;
use crate::commands::support::child_process::server_program;
use crate::commands::support::project::output_of_tests;
use crate::failure::Failure;
use crate::output::Format;

const MANIFEST: &str = include_str!("../../../templates/manifest.toml");
const TEMPLATES: [(&str, &str); 3] = [
    ("call", include_str!("../../../templates/call.rs")),
    ("admit", include_str!("../../../templates/admit.rs")),
    ("react", include_str!("../../../templates/react.rs")),
];

/// The `instar` flag that runs a module for its tests.
const TEST_FLAG: &str = "--test-module";
const MANIFEST_FILE: &str = "Cargo.toml";
/// Rust keywords cannot be crate names. `cargo new` rejects them too.
const KEYWORDS: &str = "as async await become box break const continue crate do dyn else enum extern false final fn for gen if \
    impl in let loop macro match mod move mut override priv pub ref return self static struct super trait true try type typeof \
    unsafe unsized use virtual where while yield";
const GITIGNORE: &str = "target\n*.wasm\n";
const TARGET: &str = "wasm32-unknown-unknown";
/// The module's stack size, in bytes. The linker's default would add 1 MiB to every instance.
const STACK: &str = "-Clink-arg=-zstack-size=131072";
/// The target has no source of randomness, so `getrandom` must use the one that the SDK defines.
const RANDOM: &str = r#"--cfg getrandom_backend="custom""#;
/// Parts of the compiler's errors that do not say what to do, each with a hint.
const HINTS: [(&str, &str); 2] = [
    ("target may not be installed", "run `rustup target add wasm32-unknown-unknown`"),
    (
        "could not compile `getrandom`",
        "modules need getrandom 0.3 or later: `cargo tree -i getrandom@0.2` shows which crate \
         needs the older version; upgrade that crate, or turn off its default features",
    ),
];
/// The types through which a static can change more than once.
const MUTABLE_TYPES: [&str; 5] = ["Cell", "RefCell", "UnsafeCell", "Mutex", "RwLock"];

pub(super) fn is_project() -> bool {
    Path::new(MANIFEST_FILE).is_file()
}

/// Returns the path and text of each file of a new project, or `None` for an unknown template.
/// Without the path of an `sdk`, the project gets a copy.
pub(super) fn files(
    name: &str,
    template: &str,
    sdk: Option<&str>,
) -> Option<Vec<(String, String)>> {
    let (_, source) = TEMPLATES.iter().find(|(known, _)| *known == template)?;
    let (sdk, copied) = sdk.map_or(("sdk", SDK), |path| (path, &[]));
    // Rust's `Debug` quoting of the path is valid TOML.
    let manifest = MANIFEST.replace("{name}", name).replace("{sdk}", &format!("{sdk:?}"));
    let source = source.replace("{name}", name);
    let own = [(MANIFEST_FILE, manifest), ("src/lib.rs", source), (".gitignore", GITIGNORE.into())];
    let copied = copied.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned()));
    Some(own.map(|(path, text)| (path.to_owned(), text)).into_iter().chain(copied).collect())
}

/// Returns why `name` cannot be a package name, if there is a reason.
pub(super) fn name_error(name: &str) -> Option<&'static str> {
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
pub(super) fn sdk_at(given: &str) -> Result<String, Failure> {
    let sdk = std::path::absolute(given).ok().filter(|sdk| sdk.join(MANIFEST_FILE).is_file());
    sdk.map(|sdk| sdk.to_string_lossy().into_owned()).ok_or_else(|| {
        Failure::arguments(format!("{given:?} is not an Instar SDK directory"))
            .with_hint("omit --sdk to copy the SDK into the project")
    })
}

/// Runs the tests, which also run the module on the real engine. The SDK's `testing::Host` finds
/// both through environment variables.
pub(super) fn test(format: Format, server: &str) -> Result<(), Failure> {
    let mut tests = Command::new("cargo");
    tests.arg("test").stdout(output_of_tests(format));
    if let Some(server) = engine(server)? {
        let module = Path::new(BUILD).join(format!("{}.wasm", name()?));
        build(&module)?;
        tests.env("INSTAR_SERVER", server).env("INSTAR_MODULE", std::path::absolute(module)?);
    }
    // Ignore errors: cargo reports problems with the sources better.
    drop(warn_about_statics(Path::new("src")));
    if tests.status().map_err(cannot_run_cargo)?.success() {
        Ok(())
    } else {
        Err(Failure::error("cargo failed; see above"))
    }
}

/// Returns the `instar` binary if it can run module tests. An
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
    err_line!("warning: running the tests without the engine, because {reason}; see --server");
    Ok(None)
}

/// Warns about mutable statics. On a cluster memory is reset after each call, but tests without
/// the engine share one process and would pass. So would tests with a copy of an older SDK, which
/// does not use the engine.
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
                err_line!(
                    "warning: {place}:{number}: statics are reset for every call; keep state in \
                     `store`"
                );
            }
        }
    }
    Ok(())
}

/// Whether a line declares a static or a thread-local that can change more than once. One that is
/// written once, such as a `OnceLock` that `init` fills, has the same value in every call.
fn is_mutable_static(line: &str) -> bool {
    let line = line.trim_start();
    let line = line.strip_prefix("thread_local!").unwrap_or(line);
    let line = line.trim_start_matches([' ', '{', '(']);
    line.split_once("static ").is_some_and(|(before, declared)| {
        // Exclude the `'static` lifetime.
        let is_item = before.is_empty() || (before.starts_with("pub") && before.ends_with(' '));
        let (declared, _) = declared.split_once('=').unwrap_or((declared, ""));
        let mut words = declared.split(|c: char| !c.is_alphanumeric() && c != '_');
        let is_mutable = |word: &str| {
            word == "mut" || word.starts_with("Atomic") || MUTABLE_TYPES.contains(&word)
        };
        is_item && words.any(is_mutable)
    })
}

/// Builds the module in the current directory into `file`.
pub(super) fn build(file: &Path) -> Result<(), Failure> {
    let built = format!("{BUILD}/{TARGET}/release/{}.wasm", name()?.replace('-', "_"));
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--release", "--lib", "--target", TARGET, "--target-dir", BUILD]);
    // Cargo would prefer the second variable.
    cargo.env("RUSTFLAGS", format!("{STACK} {RANDOM}")).env_remove("CARGO_ENCODED_RUSTFLAGS");
    if io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        cargo.arg("--color=always");
    }
    let mut cargo = cargo.stderr(Stdio::piped()).spawn().map_err(cannot_run_cargo)?;
    let mut hint = None;
    for line in cargo.stderr.take().into_iter().flat_map(|it| BufReader::new(it).split(b'\n')) {
        let line = String::from_utf8_lossy(&line?).into_owned();
        hint = hint.or_else(|| hint_for(&line));
        writeln!(io::stderr(), "{line}")?;
    }
    if !cargo.wait()?.success() {
        return Err(Failure::error("cargo failed; see above").with_hint(hint.unwrap_or_default()));
    }
    write_module(&built, file)
}

fn hint_for(error: &str) -> Option<&'static str> {
    HINTS.iter().find(|(part, _)| error.contains(part)).map(|(_, hint)| *hint)
}

/// Returns the name of the package in the current directory.
pub(super) fn name() -> Result<String, Failure> {
    let manifest = fs::read_to_string(MANIFEST_FILE)
        .map_err(|error| Failure::error(format!("cannot read Cargo.toml: {error}")))?;
    manifest
        .lines()
        .find_map(|line| Some(line.strip_prefix("name = \"")?.strip_suffix('"')?.to_owned()))
        .ok_or_else(|| Failure::error("Cargo.toml has no package name"))
}

fn cannot_run_cargo(error: io::Error) -> Failure {
    Failure::error(match error.kind() {
        io::ErrorKind::NotFound => format!(
            "cargo is not installed: install Rust from https://rustup.rs, then run `rustup target \
             add {TARGET}`"
        ),
        _ => format!("cannot run cargo: {error}"),
    })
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
        assert!(manifest.contains("\nname = \"instar-sdk\"\nversion = \""), "{manifest}");
    }

    /// Cargo rejects a package that has the name of one of its dependencies.
    #[test]
    fn reserved_names_are_rejected() {
        for name in ["instar-sdk", "serde", "serde-json", "test", "struct"] {
            assert!(name_error(name).is_some(), "{name}");
        }
        for name in ["counter", "rate-limit", "tests", "panic", "version"] {
            assert_eq!(name_error(name), None, "{name}");
        }
    }

    /// An example must compile when it is copied into a new project.
    #[test]
    fn template_has_the_dependencies_of_the_example() {
        let example = include_str!("../../../../examples/prefix-quota/Cargo.toml");
        let (_, rest) = example.split_once("[dependencies]\n").expect("a dependencies section");
        for line in rest.lines().take_while(|line| !line.is_empty()) {
            let (name, _) = line.split_once(" = ").expect("a dependency line");
            assert!(MANIFEST.contains(&format!("\n{name} = ")), "{name}");
        }
    }

    /// With another program, every test would fail.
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
            "thread_local! { static SEEN: RefCell<u64> = RefCell::new(0); }",
            "static CACHE: LazyLock<Mutex<Vec<u8>>> = LazyLock::new(Mutex::default);",
        ] {
            assert!(is_mutable_static(line), "{line}");
        }
        for line in [
            "static NAMES: [&str; 2] = [\"a\", \"b\"];",
            "static RULES: Config<LockRules> = Config::new();",
            "static SCHEMA: OnceLock<Schema> = OnceLock::new();",
            "static PATTERN: LazyLock<Regex> = LazyLock::new(|| pattern(\"Mutex\"));",
            "const NAME: &'static str = \"Cell\";",
            "pub fn of(it: &'static Mutex<u64>) {}",
            "// A static Mutex is as new for every call.",
        ] {
            assert!(!is_mutable_static(line), "{line}");
        }
    }
}
