//! `compaction`.

use std::time::Duration;

use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::support::long_operation::{self, Needs};
use crate::commands::support::revision_times::RevisionTimes;
use crate::commands::support::revisions;
use crate::commands::{connect, rpc};
use crate::failure::{Cause, Failure};
use crate::go;
use crate::output::line;

const NOTHING_OLDER: &str = "nothing was compacted: no history is known to be older than --keep";

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let given = match (invocation.arguments.as_slice(), invocation.is_given("keep")) {
        ([revision], false) => Some(
            go::parse_signed(revision, 10).map_err(|error| Failure::error(error.to_string()))?,
        ),
        ([], true) => None,
        (_, true) => return Err(Failure::arguments("give only one of --keep and a revision")),
        (_, false) => return Err(Failure::arguments("compaction command needs 1 argument")),
    };
    let physical = invocation.flag("physical");
    let (client, _) = connect(&mut invocation).await?;
    let revision = match given {
        Some(revision) => revision,
        None => revision_before(&client, invocation.duration("keep")).await?,
    };
    if given.is_none() && revision == 0 {
        return line(NOTHING_OLDER);
    }
    let request =
        async { rpc!(client, Never, kv.compact(pb::CompactionRequest { revision, physical })) };
    match long_operation::wait(&invocation, &client, Needs::Leader, request).await {
        Ok(_) => line(format!("compacted revision {revision}")),
        Err(failure) if given.is_none() && failure.cause == Cause::Compacted => line(NOTHING_OLDER),
        Err(failure) => Err(failure),
    }
}

/// The last revision that is known to be at least so old, or 0.
async fn revision_before(client: &Client, age: Duration) -> Result<i64, Failure> {
    if age.is_zero() {
        return revisions::current(client).await;
    }
    Ok(RevisionTimes::required(client, "keep").await?.at_least_as_old_as(age))
}
