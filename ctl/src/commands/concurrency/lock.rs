//! `lock`.

use super::session::{QueueEntry, Session};
use crate::command_line::Invocation;
use crate::commands::connect_without_deadline;
use crate::commands::support::child_process;
use crate::failure::{self, Failure};
use crate::output::{Output, Reply};

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let args = invocation.arguments.clone();
    let [name, command @ ..] = args.as_slice() else {
        let message = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::arguments(message));
    };
    let ttl = invocation.integer("ttl");
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let session = Session::new(client, ttl).await?;
    let mut entry = session.enqueue(name, "").await?;
    session.acquire(name, &mut entry, expired()).await?;
    match command {
        [] => hold(&session, &entry, &output).await,
        command => run_command(&session, &entry, command).await,
    }
}

fn expired() -> Failure {
    Failure::error("session expired")
}

/// Prints the lock's key and holds the lock until interrupted.
async fn hold(session: &Session, entry: &QueueEntry, output: &Output) -> Result<(), Failure> {
    let response = session.get(entry.key.clone()).await?;
    if response.kvs.is_empty() {
        return Err(Failure::error("lock lost on init"));
    }
    output.print(&Reply::Get(response))?;
    session.hold(entry, expired()).await
}

/// Holds the lock while a command runs, and exits with the command's status.
async fn run_command(
    session: &Session,
    entry: &QueueEntry,
    command: &[String],
) -> Result<(), Failure> {
    let mut process = tokio::process::Command::new(&command[0]);
    process.args(&command[1..]).stdin(std::process::Stdio::null());
    process.env("ETCD_LOCK_KEY", String::from_utf8_lossy(&entry.key).into_owned());
    process.env("ETCD_LOCK_REV", entry.confirmed_at.to_string());
    let finished = async {
        let running = process.status();
        tokio::pin!(running);
        tokio::select! {
            status = &mut running => status,
            // As with etcdctl, the command keeps running if the lock is lost, and is not notified.
            () = session.keep_alive() => running.await,
        }
    };
    let status = finished.await;
    let released = session.leave(entry).await;
    match status {
        Ok(status) if status.success() => released,
        Ok(status) => {
            let code = status.code().unwrap_or(-1);
            Err(Failure::new(code, child_process::exit_text(status)))
        }
        Err(error) => {
            Err(Failure::new(failure::ERROR, child_process::spawn_error(&command[0], &error)))
        }
    }
}
