//! `archive check` and `archive base`, which need the running cluster.

use std::fs::File;
use std::time::{Duration, Instant};

use instar_archive::Target;
use instar_config::limits;
use proto::etcdserverpb as pb;
use proto::instar::v1::{ArchiveBaseRequest, ArchiveStatus, HistoryRequest};
use serde_json::json;

use super::arguments::is_json;
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::snapshot::file;
use crate::commands::support::progress::connect_for_long_request;
use crate::commands::support::replayer::Replayer;
use crate::commands::{connect, no_arguments, rpc};
use crate::failure::{Cause, Failure};
use crate::output::line;

const SAME_ARCHIVE: &str = "check that this is the archive that the members write to";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// With a short archive interval, a busy member may still need this long.
const WAIT_MIN: Duration = Duration::from_secs(10);
/// The TTL of the lease that `check` writes, in case it cannot revoke it.
const LEASE_SECONDS: i64 = 60;

pub async fn base(mut invocation: Invocation) -> Result<(), Failure> {
    no_arguments(&invocation)?;
    let (client, _) = connect_for_long_request(&mut invocation).await?;
    let is_json = is_json(&invocation)?;
    let base = rpc!(client, Idempotent, instar_cluster.archive_base(ArchiveBaseRequest {}))?;
    line(if is_json {
        json!({ "name": base.name, "revision": base.revision }).to_string()
    } else {
        format!("Archived a base of revision {} as {}.", base.revision, base.name)
    })
}

/// Writes, waits for the archive, and does all of a restore but the data directory.
pub async fn check(mut invocation: Invocation) -> Result<(), Failure> {
    if invocation.arguments.len() > 1 {
        return Err(Failure::arguments("archive check takes at most one argument: the URL"));
    }
    let (client, _) = connect(&mut invocation).await?;
    let (is_json, began) = (is_json(&invocation)?, Instant::now());
    let index = write(&client).await?;
    let status = wait_for(client, index, invocation.duration("command-timeout")).await?;
    let url = invocation.arguments.first().unwrap_or(&status.url);
    let mut replayer = Replayer::new(&invocation, url)?;
    replayer.cluster = status.cluster.clone();
    let export = replayer.export(Target::Latest, &std::env::temp_dir()).await;
    let export = export.map_err(|failure| explain(failure, url))?;
    let (cluster, point) = (&export.exported.cluster, export.exported.point);
    if point.index < index {
        let failure = Failure::error(format!("{url} ends at {point}, before the write"));
        return Err(failure.with_hint(SAME_ARCHIVE));
    }
    let validated = file::validate(File::open(&export.file)?, &mut |_, _, _| Ok(()));
    validated.map_err(|error| Failure::error(format!("the export cannot be restored: {error}")))?;
    let took_ms = began.elapsed().as_millis() as u64;
    line(if is_json {
        json!({ "cluster": cluster, "point": point, "took_ms": took_ms }).to_string()
    } else {
        format!("A write made now can be restored: {point} of cluster {cluster} was exported.")
    })
}

fn explain(failure: Failure, url: &str) -> Failure {
    if failure.cause == Cause::ArchiveEmpty {
        Failure::error(format!("{url} does not have this cluster")).with_hint(SAME_ARCHIVE)
    } else if failure.cause == Cause::ArchiveGap {
        failure.with_hint(
            "if objects are missing or damaged, run `archive base` to upload a new base snapshot",
        )
    } else {
        failure
    }
}

/// The chain to which the running cluster archives. `None` if it has none, or does not say.
pub async fn chain(client: &Client) -> Result<Option<String>, Failure> {
    let members = match rpc!(client, Read, load.history(HistoryRequest { seconds: 1 })) {
        Err(failure) if failure.is_unimplemented() => return Ok(None),
        history => history?.members,
    };
    let statuses = members.into_iter().filter_map(|member| member.archive);
    Ok(statuses.filter(|it| !it.cluster.is_empty()).max_by_key(|it| it.index).map(|it| it.cluster))
}

/// Makes log entries that change no key, and returns an index that covers them.
async fn write(client: &Client) -> Result<u64, Failure> {
    let id = rand::random_range(1..i64::MAX);
    match rpc!(client, Never, lease.lease_grant(pb::LeaseGrantRequest { id, ttl: LEASE_SECONDS })) {
        Ok(_) => drop(rpc!(client, Never, lease.lease_revoke(pb::LeaseRevokeRequest { id }))?),
        // A full store takes no write, so its last entry is all that must be restored.
        Err(failure) if failure.cause == Cause::NoSpace => {}
        Err(failure) => return Err(failure),
    }
    Ok(rpc!(client, Read, maintenance.status(pb::StatusRequest {}))?.raft_applied_index)
}

/// Waits until a member says that the archive restores an entry. `timeout` is for one request.
async fn wait_for(
    mut client: Client,
    index: u64,
    timeout: Duration,
) -> Result<ArchiveStatus, Failure> {
    let began = Instant::now();
    loop {
        client = client.with_timeout(timeout);
        let members = rpc!(client, Read, load.history(HistoryRequest { seconds: 1 }))?.members;
        let statuses = Vec::from_iter(members.into_iter().filter_map(|member| member.archive));
        let Some(best) = statuses.iter().max_by_key(|it| (it.index, it.recipients.len())) else {
            return Err(Failure::error("no member has an --archive-url"));
        };
        if best.index >= index {
            return Ok(best.clone());
        }
        let limit = best.interval_ms.saturating_mul(limits::ARCHIVE_LAG_INTERVALS);
        if began.elapsed() > Duration::from_millis(limit).max(WAIT_MIN) {
            let error = statuses.iter().map(|it| it.error.as_str()).find(|it| !it.is_empty());
            let (seconds, revision) = (began.elapsed().as_secs(), best.revision);
            let failure = Failure::error(format!(
                "after {seconds} s the archive cannot restore the write; its last restorable \
                 revision is {revision}"
            ));
            return Err(
                failure.with_hint(error.unwrap_or("a base snapshot may still be uploading"))
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
