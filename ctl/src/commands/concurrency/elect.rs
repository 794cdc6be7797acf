//! `elect`.

use super::session::{Loss, Session, observe, warn};
use crate::command_line::Invocation;
use crate::commands::connect_without_deadline;
use crate::commands::support::interrupts::interrupted;
use crate::failure::Failure;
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
    let session = Session::new(client, SESSION_TTL_SECONDS).await?;
    let mut entry = session.enqueue(name, proposal).await?;
    let expired = || Failure::error("elect: session expired");
    session.acquire(name, &mut entry, expired()).await?;
    output.print(&Reply::Get(session.get(entry.key.clone()).await?))?;
    let on_loss = |loss: &Loss| {
        let name = go::quote(name.as_bytes());
        warn(&format!("lost the leadership of {name}: {loss}. Another candidate may lead now."));
        Ok(())
    };
    session.hold(&entry, expired(), on_loss).await
}
