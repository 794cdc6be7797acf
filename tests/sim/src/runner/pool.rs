//! Runs jobs on all cores.

use std::sync::mpsc;
use std::thread;

use anyhow::Result;
use parking_lot::Mutex;

use super::child::{Job, Report};

/// Runs the jobs, and passes each report to `done` as it arrives.
pub fn run(
    jobs: impl Iterator<Item = Job> + Send,
    mut done: impl FnMut(&Job, Report),
) -> Result<()> {
    let jobs = Mutex::new(jobs.fuse());
    let next = || jobs.lock().next();
    thread::scope(|scope| {
        let (sender, reports) = mpsc::sync_channel(0);
        for _ in 0..instar_env::thread::cores() {
            let sender = sender.clone();
            // Sending fails once the caller has returned with an error.
            let work = move |job: Job| sender.send((job.run(), job)).map_err(drop);
            scope.spawn(move || std::iter::from_fn(next).try_for_each(work));
        }
        drop(sender);
        reports.into_iter().try_for_each(|(report, job)| report.map(|report| done(&job, report)))
    })
}
