//! `instarctl`: a drop-in replacement for etcdctl and etcdutl.
//!
//! Invoked through a link named `etcdctl` or `etcdutl`, it behaves as that program. Under its own
//! name it has the commands of both, plus Instar's.
//!
//! - `programs`: the command table of each program.
//! - `command_line`: argument parsing, help, man page and completions.
//! - `commands`: the implementation of each command.
//! - `client`, `settings`, `password`: the connection, global flags and password prompts.
//! - `http_client`, `probe`: HTTP/1 requests, and what they show about an endpoint that fails.
//! - `output`, `logging`, `failure`, `cause`: output formats, log lines, errors and exit codes.
//! - `terminal`: escapes for a terminal, and standard error.
//! - `go`: Go's formatting, for output that matches etcd's.
//! - `size`: the sizes that flags take.
//!
//! DNS discovery and TLS are shared with the server, in `instar-net`.

// Only `output::stdout` and `terminal` write text, so that none can control a terminal.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

/// Formats a line, and writes it to stderr.
macro_rules! err_line {
    ($($text:tt)*) => { $crate::terminal::write_err(&(format!($($text)*) + "\n")) };
}

mod cause;
mod client;
mod command_line;
mod commands;
mod failure;
mod go;
mod http_client;
mod logging;
mod output;
mod password;
mod probe;
mod programs;
mod settings;
mod terminal;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use command_line::{Command, Parsed};
use commands::concurrency::guard;
use failure::Failure;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let root =
        programs::named(&Path::new(&program).file_stem().unwrap_or_default().to_string_lossy());
    let result = if program == guard::NAME {
        block_on(async { Ok(guard::run(args.collect()).await?) })
    } else {
        run(root, args)
    };
    let code = match result {
        Ok(()) => 0,
        Err(failure) => {
            failure.report();
            failure.code
        }
    };
    std::process::exit(code);
}

fn block_on(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    // Do not wait for a thread that is blocked on stdin.
    runtime.shutdown_background();
    result
}

fn run(root: &'static Command, args: impl Iterator<Item = OsString>) -> Result<(), Failure> {
    let args: Vec<String> =
        args.map(|arg| command_line::bytes::from_bytes(arg.as_bytes())).collect();
    let parsed = command_line::parse(root, &args);
    let takes_bytes =
        matches!(&parsed, Ok(Parsed::Run(invocation)) if invocation.command.takes_bytes);
    if !takes_bytes && !args.iter().all(|arg| command_line::bytes::is_text(arg)) {
        return Err(Failure::arguments("a command-line argument is not valid UTF-8")
            .with_hint("only keys and values may contain arbitrary bytes"));
    }
    match parsed {
        Ok(Parsed::Help(path)) => output::write_out(commands::shell::help::text(&path).as_bytes()),
        Ok(Parsed::Run(invocation)) => {
            let Some(run) = invocation.command.run else { return Ok(()) };
            block_on(run(invocation))
        }
        Err(error) => {
            // For `diff`, the usual status would mean a difference.
            let is_diff =
                error.usage.as_ref().is_some_and(|path| path.len() == 2 && path[1].name == "diff");
            let after = match error.usage {
                Some(path) => command_line::usage(&path),
                None => format!("Run '{} --help' for usage.", root.name),
            };
            let message = failure::without_private_keys(&error.message);
            err_line!("Error: {message}\n{after}");
            Err(Failure::silent(if is_diff {
                commands::key_file::diff::TROUBLE
            } else {
                failure::ERROR
            }))
        }
    }
}
