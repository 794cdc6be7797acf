//! Cross-checks each test call against the real engine, which runs in a child process. Given the
//! same state, both must produce the same result.
//!
//! `instarctl module test` passes the paths of the component and of the `instar` binary in
//! environment variables. The first call starts one child for all threads, which exits when this
//! process does. The protocol is one JSON message per line (see `wire`). Plain `cargo test` runs
//! without the engine.

use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::{Child, Command};
use std::sync::{Mutex, OnceLock, PoisonError};

use serde::de::DeserializeOwned;

use super::Host;
use super::run::{Invocation, Ran};
use super::wire::{CallResult, Request, Response};

/// The environment variables with the paths of the `instar` binary and of the component.
const VARIABLES: [&str; 2] = ["INSTAR_SERVER", "INSTAR_MODULE"];

/// A child process that runs one module.
struct Engine {
    /// The module's name.
    name: String,
    process: Mutex<Process>,
}

struct Process {
    requests: PipeWriter,
    responses: BufReader<PipeReader>,
    _child: Child,
}

/// Repeats the call on the engine, if one is running this module, and fails the test if the results
/// differ.
pub fn compare(module: &str, host: &Host, invocation: Invocation<'_>, ran: &Ran) {
    static ENGINE: OnceLock<Option<Result<Engine, String>>> = OnceLock::new();
    let engine = match ENGINE.get_or_init(Engine::from_env) {
        None => return,
        Some(Ok(engine)) => engine,
        Some(Err(error)) => panic!("the engine cannot run the module: {error}"),
    };
    // A test may define another module, which the engine has not loaded.
    if engine.name != module {
        return;
    }
    let Response { ended, log, fuel } = match engine.send(&Request::new(host, invocation)) {
        Ok(answer) => answer,
        Err(error) => panic!("the engine did not respond ({error}): see its error output"),
    };
    let remote = ended.unwrap_or_else(|fault| {
        let log = log.join("\n");
        panic!(
            "the call fails on a cluster: {fault}. It used {fuel} units of fuel and logged: {log:?}"
        )
    });
    if !ran.is_engine_specific
        && let Some(difference) = CallResult::new(ran).difference(&remote)
    {
        panic!(
            "the call behaves differently on a cluster: {difference}. A module must not keep state \
             in memory between calls: each call starts with every `static` as `init` left it"
        );
    }
}

impl Engine {
    fn from_env() -> Option<Result<Self, String>> {
        let [server, component] = VARIABLES.map(env::var_os);
        let (server, component) = (server?, component?);
        let started = Self::start(&server, &component);
        Some(started.unwrap_or_else(|error| Err(format!("{}: {error}", server.display()))))
    }

    /// The inner error is the server's reason for rejecting the component.
    fn start(server: &OsStr, component: &OsStr) -> io::Result<Result<Self, String>> {
        let ((input, requests), (responses, output)) = (io::pipe()?, io::pipe()?);
        let mut command = Command::new(server);
        command.arg("--test-module").arg(component).stdin(input).stdout(output);
        let child = command.spawn()?;
        // `command` still holds the child's pipe ends. Close them, or a read would block forever if
        // the child exits.
        drop(command);
        let mut process = Process { requests, responses: BufReader::new(responses), _child: child };
        let name: Result<String, String> = process.read_response()?;
        Ok(name.map(|name| Engine { name, process: Mutex::new(process) }))
    }

    fn send(&self, request: &Request<'_>) -> io::Result<Response> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        process.requests.write_all(&line)?;
        process.read_response()
    }
}

impl Process {
    fn read_response<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        match self.responses.read_line(&mut line)? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the process exited")),
            _ => Ok(serde_json::from_str(&line)?),
        }
    }
}
