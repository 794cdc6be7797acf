//! `promote`: ends a standby for good, without the old cluster.
//!
//! Unless the migration is complete, the old cluster may have issued revisions that the standby lacks. The
//! standby then skips them. The ending record (`records`) lets an interrupted command finish that step.

use std::time::Duration;

use instar_config::logging::shell_word;
use proto::instar::v1::SkipRevisionsRequest;

use super::left_behind::CONSENT;
use super::new_cluster;
use super::records::{CHECK_VALIDITY, Ending, Records, Rest};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::revisions;
use crate::failure::Failure;
use crate::output::line;
use crate::settings::Settings;

/// Each member rebuilds its key index for a skip.
const SKIP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The writes of 11 days, at 1,000 per second.
const SUGGESTED_BUMP: u64 = 1_000_000_000;

pub async fn promote(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.arguments.clone().try_into().map_err(|_| {
        Failure::arguments("promote takes one argument: the endpoints of the new cluster")
    })?;
    let settings = new_cluster::settings(&Settings::read(&mut invocation)?, &destination);
    let timeout = invocation.duration("command-timeout");
    let new = Client::connect(&settings, Some(timeout)).await?;
    let records = Records::read(&new).await?;
    let is_standby = records.check_not_promoted().is_ok();
    if is_standby && !invocation.flag("allow-mounts") && records.is_incomplete(&new).await? {
        let message = "the old cluster has modules or tenants' limits that this cluster lacks, and \
                       that `migrate` has named; nothing is promoted";
        let update = "after a removal, run `migrate --until-level` so that it sees the change";
        return Err(Failure::error(message).with_hint(format!("{CONSENT}; {update}")));
    }
    let ending = records.ending(&new).await?;
    // The `migrate` of 0.7.0 wrote no copy record.
    let has_record = records.rest() != Rest::Unrecorded || ending != Ending::Unrecorded;
    if is_standby
        && !has_record
        && !invocation.flag("skip-revisions")
        && !records.is_copy(&new).await?
    {
        let message =
            format!("{destination} has no record of being a copy, so nothing is promoted");
        return Err(Failure::error(message).with_hint(
            "give the endpoints of the new cluster, not of the old one. If this is the new \
             cluster, pass --skip-revisions",
        ));
    }
    let may_lag = ending == Ending::MustSkip || is_standby && ending == Ending::Unrecorded;
    let must_skip = may_lag || invocation.flag("skip-revisions");
    if must_skip {
        records.set_ending(&new, Ending::MustSkip).await?;
    }
    records.promote(&new).await?;
    // A `migrate` that still runs has stopped writing by then.
    tokio::time::sleep(CHECK_VALIDITY).await;
    new.restart_timeout(SKIP_TIMEOUT);
    // After a complete migration, the new cluster has confirmed every transaction.
    if may_lag {
        records.block_late_transactions(&new).await?;
    }
    let needs_restore = must_skip && !skip(&new).await?;
    if !needs_restore {
        records.set_ending(&new, Ending::Unrecorded).await?;
    }
    let revision = revisions::current(&new).await?;
    line(format!(
        "The cluster is promoted at revision {revision}: `migrate` will never write to it again."
    ))?;
    line("Switch the clients over now: from here on they must renew their own leases.")?;
    if needs_restore {
        print_restore(&destination);
    } else if !must_skip && ending == Ending::Complete {
        err_line!(
            "note: no revision was skipped, because the migration was complete. If the old cluster has \
             accepted writes since, run this again with --skip-revisions"
        );
    }
    Ok(())
}

/// Returns false if the cluster cannot skip revisions while it runs.
async fn skip(new: &Client) -> Result<bool, Failure> {
    match rpc!(new, Idempotent, instar_cluster.skip_revisions(SkipRevisionsRequest {})) {
        Ok(_) => Ok(true),
        Err(failure) if failure.is_unimplemented() => Ok(false),
        Err(failure) => {
            let failure = failure.map(|why| {
                format!("the cluster is promoted, but has not skipped the old cluster's revisions: {why}")
            });
            Err(failure.with_hint("run this again before you switch the clients over"))
        }
    }
}

/// On standard error, because scripts read the other lines.
fn print_restore(destination: &str) {
    let first = destination.split(',').next().unwrap_or(destination);
    err_line!(
        "warning: this cluster may lack the old cluster's last revisions, and cannot skip them while it \
         runs. Clients that cache revisions, such as Kubernetes, would miss writes. Unless you have \
         restored it since, first save a backup, stop all members, and restore each with its own \
         --name, --data-dir and peer flags:\n  \
         etcdctl --endpoints={} snapshot save promoted.db\n  \
         etcdutl snapshot restore promoted.db --bump-revision={SUGGESTED_BUMP} --mark-compacted",
        shell_word(first)
    );
}
