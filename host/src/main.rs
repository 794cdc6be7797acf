//! The `instar` binary: parses the configuration and runs the server.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use host::server;
use host::startup::allocator;
use host::takeover::rehearsal;
use include_dir::{Dir, include_dir};
use instar_api::{Build, ConsoleFile};
use instar_config::{Config, Invocation, LogConfig, LogFormat, LogLevel, LogOutput, logging};
use instar_env::panics;
// Only the linker uses it.
use instar_musl as _;
use instar_offline::{machine_test, module_test, replay};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The pages of the web console. They are embedded here, so that editing one recompiles only this
/// file. Cargo notices a new file only together with an edit, such as the import that uses it.
static CONSOLE: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../console/web");

/// Not in the library, so that a new commit recompiles only this file.
const COMMIT: &str = instar_commit::commit!();

fn main() -> ExitCode {
    let invocation =
        Config::from_args_and_environment(std::env::args_os().skip(1), std::env::vars_os());
    let config = match invocation {
        Ok(Invocation::Serve(config)) => config,
        Ok(Invocation::TestModule(component)) => return test_module(&component),
        Ok(Invocation::TestMachine(component)) => return test_machine(&component),
        Ok(Invocation::ReplayArchive) => return replay_archive(),
        Ok(Invocation::Rehearse) => return rehearse(),
        Ok(Invocation::Precompile) => return precompile(),
        Ok(Invocation::CheckHost) => return check_host(),
        Ok(Invocation::Version) => return print(&instar_config::version_text(COMMIT)),
        Ok(Invocation::Print(text)) => return print(&text),
        Err(error) => {
            print_error(&error);
            return ExitCode::from(error.exit_code());
        }
    };
    let log = match logging::set_up(&config.log) {
        Ok(log) => log,
        Err(error) => {
            print_error(&error);
            return ExitCode::FAILURE;
        }
    };
    let flusher = log.clone();
    panics::install_hook(move || flusher.flush());
    logging::announce(&config);
    let build = Build { commit: COMMIT, console_files: files_in(&CONSOLE) };
    let result = allocator::follow_memory_limit(&config.caches)
        .map_err(server::ServerError::from)
        .and_then(|()| server::run(*config, build, instar_archive::open));
    if let Err(error) = &result {
        tracing::error!(error = %error, fatal = true, "server exited with an error");
    }
    log.flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn files_in(directory: &'static Dir<'static>) -> Vec<ConsoleFile> {
    let files = directory.files().filter_map(|file| {
        Some(ConsoleFile { path: file.path().to_str()?, content: file.contents() })
    });
    files.chain(directory.dirs().flat_map(files_in)).collect()
}

/// Logging is not set up in this mode: a module's log lines are returned to its tests.
fn test_module(component: &Path) -> ExitCode {
    match module_test::test_module(component, io::stdin().lock(), io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

/// A state machine's panic message reaches only the log.
fn test_machine(component: &Path) -> ExitCode {
    with_warnings(LogFormat::Console, || {
        machine_test::test_machine(component, io::stdin().lock(), io::stdout().lock())
    })
}

/// `instarctl` reports the warnings as those of a start.
fn rehearse() -> ExitCode {
    with_warnings(LogFormat::Json, || rehearsal::run(io::stdin().lock(), io::stdout().lock()))
}

/// Runs checks, and logs their warnings. The exit code reports whether they ran, not whether they passed.
fn with_warnings<E: std::error::Error>(
    format: LogFormat,
    checks: impl FnOnce() -> Result<(), E>,
) -> ExitCode {
    let outputs = vec![LogOutput::Stderr];
    let config = LogConfig { level: LogLevel::Warn, format, outputs, rotation: None };
    let Ok(log) = logging::set_up(&config).inspect_err(|error| print_error(error)) else {
        return ExitCode::FAILURE;
    };
    let checked = checks();
    log.flush();
    match checked.inspect_err(|error| print_error(error)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// The exit code reports whether the job's result was written. Logging is not set up.
fn replay_archive() -> ExitCode {
    match replay::run_archive_job(io::stdin().lock(), io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn precompile() -> ExitCode {
    match instar_node::open_state::precompile() {
        Ok(path) => print(&format!("{}\n", path.display())),
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn check_host() -> ExitCode {
    match instar_runtime::check_host() {
        Ok(()) => print("this host can run compiled code\n"),
        Err(error) => {
            print_error(&error);
            ExitCode::FAILURE
        }
    }
}

fn print(text: &str) -> ExitCode {
    let mut out = io::stdout();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        // A closed pipe is not an error: the reader has read enough.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}

fn print_error(error: &dyn std::error::Error) {
    // If stderr is closed, the exit code still reports the failure.
    drop(writeln!(io::stderr(), "{error}"));
}
