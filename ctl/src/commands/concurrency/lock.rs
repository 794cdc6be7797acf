//! `lock`.
//!
//! Invariant: unless `--stop-on-loss=false` is given, the command has ended before another client
//! can get the lock through an expiry. A lost lock is always reported on stderr.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Instant;

use tokio::process::Command;

use super::guard::{Connection, Order, Report};
use super::process_tree::ProcessTree;
use super::session::{Candidate, Loss, Session};
use super::signals::Signals;
use crate::command_line::Invocation;
use crate::commands::connect_without_deadline;
use crate::commands::support::child_process;
use crate::commands::support::interrupts::Interrupts;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Output, Reply};

const EXPIRED: &str = "session expired";

/// A lock that has been acquired.
struct Lock<'a> {
    name: &'a str,
    session: Session<'a>,
    /// The end of `--hold-at-least`.
    held_until: Instant,
}

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let args = invocation.arguments.clone();
    let [name, command @ ..] = args.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::arguments(message));
    };
    let candidate = Candidate {
        name,
        value: "",
        ttl: invocation.integer("ttl"),
        wait: invocation.is_given("wait").then(|| invocation.duration("wait")),
        stops_on_loss: invocation.flag("stop-on-loss"),
        expired: EXPIRED,
    };
    let minimum = invocation.duration("hold-at-least");
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let lock = |session| Lock { name, session, held_until: Instant::now() + minimum };
    if candidate.stops_on_loss && !command.is_empty() {
        let tree = ProcessTree::new().map_err(cannot_track)?;
        let mut signals = Signals::install().map_err(cannot_track)?;
        let session = Session::acquire(&client, candidate, async { _ = signals.next().await });
        return lock(session.await?).run_guarded(command, &tree, signals).await;
    }
    let mut interrupts = Interrupts::install()?;
    let lock = lock(Session::acquire(&client, candidate, interrupts.next()).await?);
    if command.is_empty() {
        lock.hold(&output, candidate.stops_on_loss, interrupts).await
    } else {
        lock.run_to_end(command).await
    }
}

fn cannot_track(error: io::Error) -> Failure {
    Failure::error(format!("cannot track the command's processes: {}", go::io_error(&error)))
        .with_hint("mount /proc, or pass --stop-on-loss=false")
}

impl Lock<'_> {
    fn warn(&self, loss: &Loss, consequence: &str) {
        let name = go::quote(self.name.as_bytes());
        err_line!("Warning: lost the lock {name}: {loss}. {consequence}");
    }

    async fn release(&self) -> Result<Option<Loss>, Failure> {
        self.session.leave_at(self.held_until).await
    }

    fn variables(&self) -> [(&'static str, String); 2] {
        let entry = &self.session.entry;
        [
            ("ETCD_LOCK_KEY", String::from_utf8_lossy(&entry.key).into_owned()),
            ("ETCD_LOCK_REV", entry.confirmed_at.to_string()),
        ]
    }

    /// Releases the lock at once, so that another host can run the command.
    async fn not_started(&self, message: String) -> Result<(), Failure> {
        // If this fails too, the lease releases the lock.
        drop(self.session.leave().await);
        Err(Failure::error(message))
    }

    /// Prints the lock's key and holds the lock until interrupted.
    async fn hold(
        &self,
        output: &Output,
        stops_on_loss: bool,
        mut interrupts: Interrupts,
    ) -> Result<(), Failure> {
        let response = self.session.read().await?;
        if response.kvs.is_empty() {
            return Err(Failure::error("lock lost on init"));
        }
        output.print(&Reply::Get(response))?;
        let held = async {
            self.warn(&self.session.lost().await, "Another client may hold it now.");
            if stops_on_loss {
                return Failure::silent(failure::LOCK_LOST);
            }
            self.session.keep_alive().await;
            Failure::error(EXPIRED)
        };
        tokio::select! {
            () = interrupts.next() => self.release().await.map(drop),
            failure = held => Err(failure),
        }
    }

    /// As with etcdctl, the command keeps running if the lock is lost, and is not notified.
    async fn run_to_end(&self, command: &[String]) -> Result<(), Failure> {
        let mut process = Command::new(&command[0]);
        process.args(&command[1..]).stdin(Stdio::null()).envs(self.variables());
        let mut child = match process.spawn() {
            Ok(child) => child,
            Err(error) => {
                return self.not_started(child_process::spawn_error(&command[0], &error)).await;
            }
        };
        let loss = tokio::select! {
            // A process that was frozen finds both at once.
            biased;
            loss = self.session.lost() => loss,
            status = child.wait() => {
                let released = self.release().await;
                if let Ok(Some(loss)) = &released {
                    self.warn(loss, "The command has already ended.");
                }
                return exit(status?, released);
            }
        };
        self.warn(&loss, "The command keeps running without the lock.");
        // The command may have attached keys of its own to the lease.
        let status = tokio::select! {
            status = child.wait() => status,
            _ = self.session.keep_alive() => child.wait().await,
        };
        exit(status?, self.release().await)
    }

    async fn run_guarded(
        &self,
        command: &[String],
        tree: &ProcessTree,
        mut signals: Signals,
    ) -> Result<(), Failure> {
        let mut guard = match Connection::to_new_guard(command, self.variables()) {
            Ok(guard) => guard,
            Err(error) => {
                return self.not_started(child_process::spawn_error(&command[0], &error)).await;
            }
        };
        let (mut renewals, mut lost) = (self.session.renewals(), pin!(self.session.lost()));
        renewals.mark_changed();
        let mut is_lost = false;
        let report = loop {
            let order = tokio::select! {
                biased;
                loss = &mut lost, if !is_lost => {
                    self.warn(&loss, "Stopping the command.");
                    is_lost = true;
                    Order::Stop
                }
                report = guard.receive() => break report,
                _ = renewals.changed() => self.session.deadlines().into(),
                signal = signals.next() => Order::PassOn(signal.as_raw()),
            };
            guard.send(&order).await;
        };
        // After a loss, nothing is left to release: the key is gone, or expires with its lease.
        let lost = |message: &str| Err(Failure::new(failure::LOCK_LOST, message));
        match report {
            Some(Report::NotStarted(message)) => self.not_started(message).await,
            Some(Report::Exited(status)) if !is_lost => match self.release().await {
                Ok(Some(loss)) => lost(&format!("the lock was lost: {loss}")),
                released => exit(ExitStatus::from_raw(status), released),
            },
            Some(Report::Exited(_) | Report::Stopped) => {
                if !is_lost {
                    self.warn(&Loss::Unconfirmed { last_error: None }, "Stopping the command.");
                }
                lost("the lock was lost")
            }
            Some(Report::NotStopped(left)) => lost(&format!("the lock was lost, and {left}")),
            None => match tree.stop(self.session.deadlines().kill).await {
                Ok(()) => lost("stopped the command, because its parent process was killed"),
                Err(left) => lost(&format!("the command's parent process was killed, and {left}")),
            },
        }
    }
}

/// Exits with the command's status. A failed release counts only if the command has succeeded.
fn exit<T>(status: ExitStatus, released: Result<T, Failure>) -> Result<(), Failure> {
    if status.success() {
        return released.map(drop);
    }
    Err(Failure::new(status.code().unwrap_or(-1), child_process::exit_text(status)))
}
