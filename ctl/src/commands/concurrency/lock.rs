//! `lock`.
//!
//! A lost lock is always reported on stderr. Only `--stop-on-loss` lets it change anything else.

use std::io;
use std::process::{ExitStatus, Stdio};

use tokio::process::{Child, Command};

use super::session::{Loss, QueueEntry, Session, warn};
use crate::command_line::Invocation;
use crate::commands::connect_without_deadline;
use crate::commands::support::child_process;
use crate::commands::support::process_tree::ProcessTree;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Output, Reply};

/// A lock that has been acquired.
struct Lock<'a> {
    name: &'a str,
    session: Session,
    entry: QueueEntry,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let args = invocation.arguments.clone();
    let [name, command @ ..] = args.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::arguments(message));
    };
    let ttl = invocation.integer("ttl");
    let stops_on_loss = invocation.flag("stop-on-loss");
    let tree = if stops_on_loss && !command.is_empty() { Some(process_tree()?) } else { None };
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let session = Session::new(client, ttl).await?;
    let mut entry = session.enqueue(name, "").await?;
    session.acquire(name, &mut entry, expired()).await?;
    let lock = Lock { name, session, entry };
    if command.is_empty() {
        return lock.hold(&output, stops_on_loss).await;
    }
    let child = lock.spawn(command).await?;
    match tree {
        Some(tree) => lock.run_until_lost(child, tree).await,
        None => lock.run_to_end(child).await,
    }
}

fn expired() -> Failure {
    Failure::error("session expired")
}

fn process_tree() -> Result<ProcessTree, Failure> {
    ProcessTree::new().map_err(|error| {
        Failure::error(format!("--stop-on-loss cannot track processes: {}", go::io_error(&error)))
            .with_hint("it needs /proc to be mounted")
    })
}

impl Lock<'_> {
    fn warn(&self, loss: &Loss, consequence: &str) {
        warn(&format!("lost the lock {}: {loss}. {consequence}", go::quote(self.name.as_bytes())));
    }

    /// Prints the lock's key and holds the lock until interrupted.
    async fn hold(&self, output: &Output, stops_on_loss: bool) -> Result<(), Failure> {
        let response = self.session.get(self.entry.key.clone()).await?;
        if response.kvs.is_empty() {
            return Err(Failure::error("lock lost on init"));
        }
        output.print(&Reply::Get(response))?;
        let on_loss = |loss: &Loss| {
            self.warn(loss, "Another client may hold it now.");
            if stops_on_loss { Err(Failure::silent(failure::LOCK_LOST)) } else { Ok(()) }
        };
        self.session.hold(&self.entry, expired(), on_loss).await
    }

    /// Releases the lock if the command does not start.
    async fn spawn(&self, command: &[String]) -> Result<Child, Failure> {
        let mut process = Command::new(&command[0]);
        process.args(&command[1..]).stdin(Stdio::null());
        process.env("ETCD_LOCK_KEY", String::from_utf8_lossy(&self.entry.key).into_owned());
        process.env("ETCD_LOCK_REV", self.entry.confirmed_at.to_string());
        match process.spawn() {
            Ok(child) => Ok(child),
            Err(error) => {
                // If this fails too, the lease releases the lock.
                drop(self.session.leave(&self.entry).await);
                Err(Failure::error(child_process::spawn_error(&command[0], &error)))
            }
        }
    }

    /// As with etcdctl, the command keeps running if the lock is lost, and is not notified.
    async fn run_to_end(&self, mut child: Child) -> Result<(), Failure> {
        let loss = tokio::select! {
            // A process that was frozen finds both at once.
            biased;
            loss = self.session.lost(&self.entry) => loss,
            status = child.wait() => {
                let released = self.session.leave(&self.entry).await;
                if let Ok(Some(loss)) = &released {
                    self.warn(loss, "The command has already ended.");
                }
                return exit(status, released);
            }
        };
        self.warn(
            &loss,
            "The command keeps running without the lock; --stop-on-loss would stop the command.",
        );
        // The command may have attached keys of its own to the lease.
        let status = tokio::select! {
            status = child.wait() => status,
            _ = self.session.keep_alive() => child.wait().await,
        };
        exit(status, self.session.leave(&self.entry).await)
    }

    async fn run_until_lost(&self, mut child: Child, mut tree: ProcessTree) -> Result<(), Failure> {
        let id = child.id();
        let loss = tokio::select! {
            biased;
            loss = self.session.lost(&self.entry) => loss,
            status = child.wait() => match self.session.leave(&self.entry).await {
                Ok(Some(loss)) => loss,
                released => return exit(status, released),
            },
            never = tree.reap(id) => match never {},
        };
        self.warn(&loss, "Stopping the command.");
        // Nothing is left to release: the key is gone, or expires with its lease.
        let message = match tree.stop().await {
            Ok(left) if left.is_empty() => "the lock was lost".to_owned(),
            Ok(left) => {
                let ids = Vec::from_iter(left.iter().map(|id| id.as_raw_nonzero().to_string()));
                format!("the lock was lost, and these processes did not stop: {}", ids.join(", "))
            }
            Err(error) => format!(
                "the lock was lost, and the command may still run: {}",
                go::path_error("read", "/proc", &error)
            ),
        };
        Err(Failure::new(failure::LOCK_LOST, message))
    }
}

/// Exits with the command's status. A failed release counts only if the command has succeeded.
fn exit<T>(status: io::Result<ExitStatus>, released: Result<T, Failure>) -> Result<(), Failure> {
    let status = status?;
    if status.success() {
        return released.map(drop);
    }
    Err(Failure::new(status.code().unwrap_or(-1), child_process::exit_text(status)))
}
