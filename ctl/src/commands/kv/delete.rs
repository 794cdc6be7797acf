//! `del`.

use std::time::Duration;

use proto::etcdserverpb as pb;

use super::get::{TOO_MANY, exclusive, range};
use crate::command_line::Invocation;
use crate::command_line::bytes::to_bytes;
use crate::commands::support::long_operation::{self, Needs};
use crate::commands::support::paged_delete::delete_in_pages;
use crate::commands::{connect, rpc};
use crate::failure::Failure;
use crate::go;
use crate::output::Reply;

/// The time that the user has to cancel a range deletion.
const PAUSE: Duration = Duration::from_secs(2);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let request = request(&invocation)?;
    let is_paged = invocation.flag("paged");
    // A page that is retried would not return its keys again.
    exclusive(is_paged && request.prev_kv, "--paged", "--prev-kv")?;
    let (client, output) = connect(&mut invocation).await?;
    if !is_paged {
        let request = async { rpc!(client, Never, kv.delete_range(request)) };
        let response = long_operation::wait(&invocation, &client, Needs::Leader, request).await?;
        return output.print(&Reply::Delete(response));
    }
    let mut done = pb::DeleteRangeResponse::default();
    match delete_in_pages(&client, request, invocation.duration("command-timeout"), &mut done).await
    {
        Ok(()) => output.print(&Reply::Delete(done)),
        Err(failure) if done.deleted == 0 => Err(failure),
        Err(failure) => Err(failure.with_hint(format!(
            "at least {} keys are deleted: repeat the command for the rest",
            done.deleted
        ))),
    }
}

/// Builds the request from the arguments and flags. Also used by `txn`.
pub fn request(invocation: &Invocation) -> Result<pb::DeleteRangeRequest, Failure> {
    let prefix = invocation.flag("prefix");
    let from_key = invocation.flag("from-key");
    let (key, end) = match invocation.arguments.as_slice() {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            return Err(Failure::arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
    };
    exclusive(prefix && from_key, "--prefix", "--from-key")?;
    if let Some(end) = end {
        if prefix || from_key {
            return Err(Failure::arguments(TOO_MANY));
        }
        if !invocation.flag("range") {
            err_line!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next \
                 2 seconds to cancel. You can provide `--range` flag to avoid the delay.",
                go::quote(&to_bytes(key)),
                go::quote(&to_bytes(end))
            );
            std::thread::sleep(PAUSE);
        }
    }
    let end = end.map(|end| to_bytes(end)).unwrap_or_default();
    let (key, range_end) = range(key, end, prefix, from_key);
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: invocation.flag("prev-kv") })
}
