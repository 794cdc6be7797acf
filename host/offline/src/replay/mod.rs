//! Replays an archive outside any cluster, to export a point (`export`), to verify it (`verify`), to
//! list its revisions (`revisions`) or to try a state machine on it (`compare`).
//!
//! A damaged object is left out of the catalog, and the work is planned again without it: another
//! base or an overlapping segment may take its place.

mod compare;
mod downloads;
mod export;
mod replayer;
mod revisions;
mod search;
mod verify;

use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::sync::Arc;

use instar_archive::envelope::Identities;
use instar_archive::job::{Job, Message, Task};
use instar_archive::{Catalog, PlanError, Store};

pub use self::replayer::ReplayError;
use self::replayer::Replayer;

/// Reads a job, and writes its progress and its result.
pub fn run_archive_job(input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let job: Job = serde_json::from_reader(input)?;
    let mut send = |message: &Message| {
        writeln!(output, "{}", serde_json::to_string(message)?).and_then(|()| output.flush())
    };
    let mut run = || {
        let store = instar_archive::open_for_reading(&job.url.parse()?, job.instance_credentials)?;
        replay_archive(&job, store, None, &mut send)
    };
    let result = run().unwrap_or_else(|error: ReplayError| Message::Failed(error.to_string()));
    send(&result)
}

/// Runs a job on a store, whatever its URL, and returns its result. An error of `progress` ends it.
pub fn replay_archive(
    job: &Job,
    store: Arc<dyn Store>,
    machine_cache: Option<PathBuf>,
    progress: &mut dyn FnMut(&Message) -> io::Result<()>,
) -> Result<Message, ReplayError> {
    let identities = Identities::read(&job.identities)?;
    let mut replayer =
        Replayer::new(store.clone(), identities, &job.work_directory, machine_cache, progress);
    loop {
        let mut catalog = Catalog::new(store.list("", None)?, &job.cluster);
        if let Some(chain) = &job.live_chain {
            catalog.keep_ancestry_of(chain).map_err(|error| replayer.explain(error))?;
        }
        match run_task(&job.task, &mut replayer, catalog) {
            Err(error) if replayer.lists_again_after(&error) => {}
            result => return result,
        }
    }
}

fn run_task(
    task: &Task,
    replayer: &mut Replayer<'_>,
    mut catalog: Catalog,
) -> Result<Message, ReplayError> {
    match task {
        Task::Export(target, file) => {
            export::run(replayer, catalog, *target, file).map(Message::Exported)
        }
        Task::Verify { from, to } => {
            if catalog.objects().next().is_none() {
                return Err(replayer.explain(PlanError::Empty));
            }
            catalog.restrict(*from, *to);
            verify::run(replayer, catalog).map(Message::Verified)
        }
        Task::Compare { component, since_ms } => {
            catalog.set_empty_damaged();
            compare::run(replayer, &catalog, component, *since_ms).map(Message::Compared)
        }
        Task::ListRevisions(filter) => {
            catalog.set_empty_damaged();
            revisions::run(replayer, &catalog, filter).map(Message::Listed)
        }
    }
}
