//! The program `instar`: reads what the operator wants, and runs the server.

mod allocator;

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use host::{panics, server};
use instar_config::{Config, Invocation, logging};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;

fn main() -> ExitCode {
    let invocation =
        Config::from_args_and_environment(std::env::args_os().skip(1), std::env::vars_os());
    let config = match invocation {
        Ok(Invocation::Serve(config)) => config,
        Ok(Invocation::TestModule(component)) => return test_module(&component),
        Ok(Invocation::Print(text)) => return print(&text),
        Err(error) => {
            complain(&error);
            return ExitCode::from(error.exit_code());
        }
    };
    let log = match logging::set_up(&config.log) {
        Ok(log) => log,
        Err(error) => {
            complain(&error);
            return ExitCode::FAILURE;
        }
    };
    panics::end_process(log.clone());
    logging::announce(&config);
    let ended = server::run(*config);
    if let Err(error) = &ended {
        tracing::error!(error = %error, fatal = true, "the server has ended");
    }
    log.flush();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Nothing is logged: what a module logs, its tests are told.
fn test_module(component: &Path) -> ExitCode {
    match server::test_module(component, io::stdin().lock(), io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(&error);
            ExitCode::FAILURE
        }
    }
}

fn print(text: &str) -> ExitCode {
    let mut out = io::stdout();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        // Whoever closes the pipe has read enough.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}

fn complain(error: &dyn std::error::Error) {
    // Where nobody listens, the exit code still says it.
    drop(writeln!(io::stderr(), "{error}"));
}
