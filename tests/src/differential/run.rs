//! Starts two fresh servers and sends requests to both until their responses differ.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::auth::AuthCall;
use super::generator::{MAX_REQUEST_BYTES, MAX_TXN_OPS};
use super::revisions::RevisionState;
use super::{Call, Reply};
use crate::wait::Wait;
use tonic::Code;

use crate::client::Client;
use crate::cluster::{Cluster, ClusterSpec, Program};

/// How many differing lines of two responses to print.
const LINES_SHOWN: usize = 12;
/// How many lines of the subject's log to print with them.
const LOG_LINES_SHOWN: usize = 5;
/// The status codes that a client may see when the server has exited.
const DISCONNECT_CODES: [Code; 3] = [Code::Unavailable, Code::Unknown, Code::Cancelled];

/// The error message for a dropped connection.
const TRANSPORT_ERROR: &str = "transport error";
/// How long the process may still appear to run after its connection dropped.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum bcrypt cost.
const BCRYPT_COST: u32 = 4;

/// A request crashed etcd, so there is no reference response.
#[derive(Debug, thiserror::Error)]
#[error("etcd exited at request {at}: {call}")]
pub struct EtcdExited {
    at: usize,
    call: String,
}

/// A bug that is injected into the subject's responses, to check that the comparison detects it.
pub type InjectedBug = fn(&Call, &mut Reply);

/// How to start the two servers.
#[derive(Clone, Debug)]
pub struct Pair {
    pub subject: Program,
    pub directory: PathBuf,
    pub injected_bug: Option<InjectedBug>,
}

/// The first request whose responses differed.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The index of the request.
    pub at: usize,
    /// The request with absolute revisions.
    pub call: Call,
    pub etcd: Reply,
    pub subject: Reply,
}

/// A server and its users' tokens.
struct Side {
    cluster: Cluster,
    client: Client,
    /// The latest token of each user.
    tokens: BTreeMap<String, String>,
}

/// A running pair.
pub struct Running {
    etcd: Side,
    subject: Side,
    injected_bug: Option<InjectedBug>,
    revision_state: RevisionState,
    sent: usize,
    // Dropped last: the processes write to it.
    _directory: TempDir,
}

impl Pair {
    /// Starts both servers with empty data.
    pub async fn start(&self) -> Result<Running> {
        let fresh = tempfile::Builder::new().prefix("pair-").tempdir_in(&self.directory);
        let directory = fresh.context("create the pair's directory")?;
        let etcd = plan(Program::Etcd, &directory.path().join("etcd")).start();
        let subject = plan(self.subject, &directory.path().join("subject")).start();
        let (etcd, subject) = tokio::try_join!(etcd, subject)?;
        let side = |cluster: Cluster| {
            let client = cluster.client(0);
            Side { cluster, client, tokens: BTreeMap::new() }
        };
        Ok(Running {
            etcd: side(etcd),
            subject: side(subject),
            injected_bug: self.injected_bug,
            revision_state: RevisionState { latest: 1, ..Default::default() },
            sent: 0,
            _directory: directory,
        })
    }

    /// The first difference among these requests, on fresh servers.
    pub async fn first_difference(&self, calls: &[Call]) -> Result<Option<Difference>> {
        let mut running = self.start().await?;
        for call in calls {
            if let Some(difference) = running.send(call).await? {
                return Ok(Some(difference));
            }
        }
        Ok(None)
    }
}

fn plan(program: Program, directory: &Path) -> ClusterSpec {
    // A single member needs no votes, so short timeouts are safe. Shrinking starts many servers.
    let plan = ClusterSpec::new(program, 1, directory)
        .flag("heartbeat-interval", 10)
        .flag("election-timeout", 50)
        .flag("max-request-bytes", MAX_REQUEST_BYTES)
        .flag("max-txn-ops", MAX_TXN_OPS)
        // The cost of password hashing is not compared.
        .flag("bcrypt-cost", BCRYPT_COST);
    match program {
        // These tests do not check etcd's durability.
        Program::Etcd => plan.flag("unsafe-no-fsync", true),
        Program::Instar => plan,
    }
}

impl Side {
    async fn send(&mut self, call: &Call) -> Reply {
        let token = match call {
            Call::As(user, _) => self.tokens.get(*user),
            _ => None,
        };
        let client = token.map(|token| self.client.with_token(token));
        let mut reply = call.send_raw(client.as_ref().unwrap_or(&self.client)).await;
        if let (Call::Auth(AuthCall::Authenticate(request)), Some(token)) =
            (call.inner(), reply.token())
        {
            self.tokens.insert(request.name.clone(), token.to_owned());
        }
        call.normalise(&mut reply);
        reply
    }
}

impl Running {
    /// Sends a request to both servers and returns the difference, if any. Fails if etcd exits.
    pub async fn send(&mut self, call: &Call) -> Result<Option<Difference>> {
        let call = self.revision_state.resolve(call);
        let (etcd, mut subject) = tokio::join!(self.etcd.send(&call), self.subject.send(&call));
        if let Some(injected_bug) = self.injected_bug {
            injected_bug(&call, &mut subject);
        }
        if etcd.error.as_ref().is_some_and(|(code, _)| DISCONNECT_CODES.contains(code)) {
            let is_disconnected =
                etcd.error.as_ref().is_some_and(|(_, message)| message == TRANSPORT_ERROR);
            if self.etcd_has_exited(is_disconnected).await? {
                return Err(EtcdExited { at: self.sent, call: format!("{call:?}") }.into());
            }
        }
        self.revision_state.update(&call, etcd.revision());
        self.sent += 1;
        let at = self.sent - 1;
        Ok((etcd != subject).then_some(Difference { at, call, etcd, subject }))
    }

    /// Whether etcd has exited. After a dropped connection this waits, because the client notices
    /// before the exit status is available.
    async fn etcd_has_exited(&mut self, is_disconnected: bool) -> Result<bool> {
        let wait = Wait::new("etcd exits").at_most(EXIT_TIMEOUT);
        while self.etcd.cluster.members[0].ended()?.is_none() {
            if !is_disconnected || wait.pause("it is running").await.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A client of each server, etcd's first.
    pub fn clients(&self) -> [&Client; 2] {
        [&self.etcd.client, &self.subject.client]
    }

    /// The tail of the subject's log.
    pub fn subject_log_tail(&self) -> String {
        let log = self.subject.cluster.members[0].log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "request {} got different responses: {:?}", self.at, self.call)?;
        let (etcd, subject) = (format!("{:#?}", self.etcd), format!("{:#?}", self.subject));
        let (etcd, subject): (Vec<&str>, Vec<&str>) =
            (etcd.lines().collect(), subject.lines().collect());
        let empty = "(nothing)";
        let rows = etcd.len().max(subject.len());
        let pairs =
            (0..rows).map(|at| (etcd.get(at).unwrap_or(&empty), subject.get(at).unwrap_or(&empty)));
        for (etcd, subject) in pairs.filter(|(etcd, subject)| etcd != subject).take(LINES_SHOWN) {
            writeln!(f, "  etcd: {}\n  here: {}", etcd.trim(), subject.trim())?;
        }
        Ok(())
    }
}
