//! Periodic progress notifications, which kube-apiserver relies on.

use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program, etcd_programs};
use tests::wait::Wait;
use tests::watching::WatchStream;

/// The shortest interval that etcd accepts.
const INTERVAL: &str = "100ms";
/// The number of notifications to wait for.
const NOTIFICATIONS: usize = 10;
/// How far in the future the `FUTURE` watcher starts.
const AHEAD: i64 = 1_000_000;

const QUIET: i64 = 1;
const BUSY: i64 = 2;
const FUTURE: i64 = 3;
const UNASKED: i64 = 4;

/// An idle watcher is notified of the current revision. A watcher is not notified if it received
/// events in the interval, starts in the future, or did not ask for notifications.
pub async fn periodic_progress_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    let mut programs = vec![(ctx.subject, "subject")];
    if etcd_programs().is_ok() {
        // Run the same checks against etcd.
        programs.push((Program::Etcd, "etcd"));
    }
    for (program, name) in programs {
        let plan = ClusterSpec::new(program, 1, &ctx.directory.join(name));
        let cluster = plan.flag("watch-progress-notify-interval", INTERVAL).start().await?;
        let (quiet, busy) =
            count_notifications(&cluster).await.map_err(|error| error.context(name))?;
        ctx.note(format!("{name}: {quiet} notifications of a quiet watcher, {busy} of a busy one"));
        // On a busy host, an interval may pass without a put.
        ensure!(
            busy * 2 < quiet,
            "{name}: a busy watcher was notified {busy} times, a quiet one {quiet}"
        );
    }
    Ok(Verdict::Passed)
}

/// Counts the notifications of an idle and a busy watcher while puts are running.
async fn count_notifications(cluster: &Cluster) -> Result<(usize, usize)> {
    let client = cluster.client(0);
    let first = client.put("busy", "v").await?.header.unwrap_or_default().revision;
    let on = |watch_id, key: &str, start_revision| pb::WatchCreateRequest {
        watch_id,
        key: key.to_owned().into(),
        start_revision,
        progress_notify: watch_id != UNASKED,
        ..Default::default()
    };
    let stream =
        WatchStream::open_with(&cluster.client(0), on(QUIET, "quiet", 0), true, false).await?;
    stream.create(on(BUSY, "busy", 0)).await?;
    stream.create(on(FUTURE, "quiet", first + AHEAD)).await?;
    stream.create(on(UNASKED, "quiet", 0)).await?;
    stream.wait("all watchers", |log| log.created.len() == 4).await?;
    let mut last = first;
    let wait = Wait::new("enough progress notifications arrive").every(Duration::from_millis(5));
    while stream.log(|log| log.progress.len()) < NOTIFICATIONS {
        last = client.put("busy", "v").await?.header.unwrap_or_default().revision;
        wait.pause(&format!("the revision is {last}")).await?;
    }
    // Once the puts have stopped, notifications report the last revision.
    stream.wait("the last revision", |log| log.progress.last() == Some(&last)).await?;
    let responses = stream.log(|log| std::mem::take(&mut log.responses));
    let mut reported = first;
    let mut counts = [0; 5];
    for response in responses.iter().filter(|response| !response.created) {
        let revision = response.header.unwrap_or_default().revision;
        ensure!(revision >= reported, "revision {revision} was reported after {reported}");
        reported = revision;
        if response.events.is_empty() {
            counts[usize::try_from(response.watch_id)?] += 1;
        }
    }
    let [_, quiet, busy, future, unasked] = counts;
    ensure!(future == 0, "a watcher was notified before its start revision");
    ensure!(unasked == 0, "a watcher without progress_notify was notified");
    Ok((quiet, busy))
}
