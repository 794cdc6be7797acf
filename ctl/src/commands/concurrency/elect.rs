//! `elect`.

use super::queue::observe;
use super::session::{Candidate, Session};
use crate::command_line::Invocation;
use crate::commands::connect_without_deadline;
use crate::commands::support::interrupts::{Interrupts, interrupted};
use crate::failure::{self, Failure};
use crate::go;
use crate::output::Reply;

/// The time after which a disconnected candidate leaves the election.
const SESSION_TTL_SECONDS: i64 = 60;

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let listen = invocation.flag("listen");
    let args = invocation.arguments.clone();
    let (name, proposal) = match args.as_slice() {
        [name] if listen => (name, None),
        [_] => return Err(Failure::arguments("no proposal argument but -l not set")),
        [_, _] if listen => return Err(Failure::arguments("proposal given but -l is set")),
        [name, proposal] => (name, Some(proposal)),
        _ => {
            let message =
                "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::arguments(message));
        }
    };
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let Some(proposal) = proposal else {
        return tokio::select! {
            observed = observe(&client, name, |leader| output.print(&Reply::Get(leader))) => observed,
            signal = interrupted() => signal,
        };
    };
    let mut interrupts = Interrupts::install()?;
    let candidate = Candidate {
        name,
        value: proposal,
        ttl: SESSION_TTL_SECONDS,
        wait: None,
        stops_on_loss: true,
        expired: "elect: session expired",
    };
    let session = Session::acquire(&client, candidate, interrupts.next()).await?;
    output.print(&Reply::Get(session.read().await?))?;
    tokio::select! {
        () = interrupts.next() => session.leave().await.map(drop),
        loss = session.lost() => {
            let name = go::quote(name.as_bytes());
            let message = format!("lost the leadership of {name}: {loss}");
            Err(Failure::new(failure::LOCK_LOST, message))
        }
    }
}
