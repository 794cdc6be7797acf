//! Cross-checks each test call against the real engine, which runs in a child process. Given the
//! same state, both must produce the same result.
//!
//! `instarctl module test` passes the paths of the component and of the `instar` binary in
//! environment variables. The first call starts one child for all threads, which exits when this
//! process does. The protocol is one JSON message per line; the other end is
//! `host/src/server/module_test/wire.rs`. Plain `cargo test` runs without the engine.

use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::{Child, Command};
use std::sync::{Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::Changes;
use crate::error::Rejection;
use crate::kv::KeyValue;
use crate::module::{Event, Moment, Operation};

/// The environment variables with the paths of the `instar` binary and of the component.
const VARIABLES: [&str; 2] = ["INSTAR_SERVER", "INSTAR_MODULE"];

/// A module export and its arguments.
#[derive(Clone, Copy, Serialize)]
pub enum Export<'a> {
    Call(&'a str, &'a [u8]),
    Admit(&'a [Operation]),
    React(&'a [Event]),
}

/// A call, with all the state that it can see.
#[derive(Serialize)]
pub struct Request<'a> {
    pub export: Export<'a>,
    pub moment: Moment,
    pub grants: &'a [Vec<u8>],
    pub keys: Vec<&'a KeyValue>,
    pub rows: Vec<(&'a Vec<u8>, &'a Vec<u8>)>,
}

/// Written keys or rows, in key order. A deletion has no value.
type Written<V> = Vec<(Vec<u8>, Option<V>)>;

/// The result and the writes of a call.
#[derive(PartialEq, Eq, Deserialize)]
pub struct CallResult {
    /// The error is a rejection's code and message.
    answer: Result<Vec<u8>, (u32, String)>,
    /// Each value comes with its lease ID.
    keys: Written<(Vec<u8>, i64)>,
    rows: Written<Vec<u8>>,
}

impl CallResult {
    pub fn new(
        answer: &Result<Vec<u8>, Rejection>,
        keys: &Changes<(Vec<u8>, i64)>,
        rows: &Changes<Vec<u8>>,
    ) -> Self {
        let answer = answer.clone().map_err(|refusal| (refusal.code as u32, refusal.message));
        CallResult { answer, keys: written(keys), rows: written(rows) }
    }

    /// Describes how the engine's result differs from this one.
    fn difference(&self, remote: &CallResult) -> String {
        if self.answer != remote.answer {
            let [local, remote] = [self, remote].map(|done| match &done.answer {
                Ok(answer) => format!("{:?}", String::from_utf8_lossy(answer)),
                Err((_, message)) => format!("the rejection {message:?}"),
            });
            return format!("it returned {remote} instead of {local}");
        }
        let key = first_difference(&self.keys, &remote.keys).map(|key| ("key", key));
        let row = || first_difference(&self.rows, &remote.rows).map(|key| ("row", key));
        let (what, key) = key.or_else(row).unwrap_or_default();
        format!("the write to {what} {:?} differs", String::from_utf8_lossy(key))
    }
}

fn written<V: Clone>(changes: &Changes<V>) -> Written<V> {
    changes.iter().map(|(key, change)| (key.clone(), change.clone())).collect()
}

fn first_difference<'a, V: PartialEq>(
    local: &'a [(Vec<u8>, Option<V>)],
    remote: &'a [(Vec<u8>, Option<V>)],
) -> Option<&'a [u8]> {
    let mut changes = local.iter().chain(remote);
    let other = changes.find(|change| !local.contains(change) || !remote.contains(change));
    other.map(|(key, _)| key.as_slice())
}

#[derive(Deserialize)]
struct Response {
    /// The error is the fault that aborted the call.
    ended: Result<CallResult, String>,
    log: Vec<String>,
    fuel: u64,
}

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
pub fn compare(module: &str, request: &Request<'_>, local: impl FnOnce() -> CallResult) {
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
    let Response { ended, log, fuel } = match engine.send(request) {
        Ok(answer) => answer,
        Err(error) => panic!("the engine did not respond ({error}): see its error output"),
    };
    let (local, log) = (local(), log.join("\n"));
    match ended {
        Ok(remote) if remote == local => {}
        Ok(remote) => panic!(
            "the call behaves differently on a cluster: {}. A module must not keep state in \
             memory between calls: each call runs in a fresh instance, with every `static` reset",
            local.difference(&remote)
        ),
        Err(fault) => panic!(
            "the call fails on a cluster: {fault}. It used {fuel} units of fuel and logged: \
             {log:?}"
        ),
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
