//! Uploads a member's committed log (`segments`) and base snapshots (`bases`), on a thread each. A *chain* is a
//! directory of the archive that holds one gapless part of a Raft log, with its base snapshots.
//!
//! Members coordinate only through the names of the archive's objects. The leader uploads. The other members check
//! how far the archived log reaches, and upload the log themselves if the archive falls behind.
//!
//! Invariants:
//! - Nothing here can delay a write. This module only reads the log and views, and holds no view while it waits for
//!   the store. It can hold back only a bounded part of the log from purging (`instar_raft::retention`).
//! - A member adds to a chain only after it has found the chain's last entry in its own log.
//! - A point counts as restorable only after a listing has shown a base and the log after it (`check`).
//! - The key that signs tokens is never uploaded.
//!
//! The other members step in once the leader's uploads are three upload intervals behind, and can overstate the
//! archive's lag by up to two intervals. Every 12 intervals, the leader lists the archive, and uploads a new base if an
//! object is missing.

mod bases;
mod check;
mod naming;
mod progress;
mod segments;
mod source;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use instar_archive::envelope::{KeyError, Recipients};
use instar_archive::{OpenStore, Store, StoreError};
use instar_config::ArchiveConfig;
use instar_env::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use instar_env::thread;

use self::bases::Bases;
pub use self::progress::Progress;
use self::progress::Task;
use self::segments::Segments;
pub use self::source::Source;
use self::source::Uploader;
use crate::limits;

/// How often the lag is computed.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Compressing a whole state must not take the CPU from requests.
const BASES_NICENESS: i32 = 10;

/// Why the flags of the archive are invalid.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("--archive-url: {0}")]
    Store(#[from] StoreError),
    #[error("--archive-recipient: {0}")]
    Key(#[from] KeyError),
}

/// An archive whose settings are valid. The store need not be reachable.
pub struct Archive {
    config: ArchiveConfig,
    store: Arc<dyn Store>,
    recipients: Recipients,
}

/// The running threads. They end when it is dropped.
pub struct Archiver {
    progress: Arc<Progress>,
    running: [SyncSender<()>; 3],
    /// Disconnects after the last segment.
    segments_ended: Receiver<()>,
}

impl Archive {
    pub fn open(config: &ArchiveConfig, open_store: OpenStore) -> Result<Self, SettingsError> {
        let recipients = Recipients::parse(&config.recipients)?;
        let store = open_store(&config.url, config.instance_credentials)?;
        Ok(Self { config: config.clone(), store, recipients })
    }

    /// Returns a function that says whether the archive has data of a cluster with this ID. It blocks.
    pub fn has_cluster(
        &self,
        cluster_id: u64,
    ) -> impl Fn() -> Result<bool, StoreError> + Clone + Send + use<> {
        let store = self.store.clone();
        move || {
            let directories = store.directories("")?;
            Ok(directories.iter().any(|name| naming::is_of_cluster(name, cluster_id)))
        }
    }

    pub fn start(self, source: Source) -> io::Result<Archiver> {
        let Self { config, store, recipients } = self;
        tracing::info!(url = %config.url, encrypted = recipients.encrypt(), "archiving");
        if let Some(doubt) = config.url.doubt() {
            tracing::warn!("--archive-url: {doubt}");
        }
        let interval = config.interval;
        let status = source.status.clone();
        let progress = Arc::new(Progress::new(&config));
        let uploader = Arc::new(Uploader { config, store, recipients, source, progress });
        let progress = uploader.progress.clone();

        let sampled = progress.clone();
        let sample_interval = interval.min(SAMPLE_INTERVAL);
        let sampling = repeat("archive-lag", move |_| {
            sampled.sample(status.indices.applied());
            sample_interval
        })?;
        let (ending, segments_ended) = mpsc::sync_channel::<()>(1);
        let mut segments = Segments::new(uploader.clone())?;
        let reported = progress.clone();
        let of_segments = repeat("archive-log", move |_| {
            let _until_the_thread_ends = &ending;
            reported.report(Task::Segments, segments.step());
            segments.pause()
        })?;
        let mut bases = Bases::new(uploader);
        let of_bases = repeat("archive-base", move |turn| {
            if turn == Turn::First
                && let Err(error) = thread::nice(BASES_NICENESS)
            {
                tracing::warn!(%error, "cannot lower the priority of the archive's base snapshots");
            }
            if turn != Turn::Last {
                bases.step();
            }
            bases.pause()
        })?;
        Ok(Archiver { progress, running: [sampling, of_segments, of_bases], segments_ended })
    }
}

impl Archiver {
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Waits a short time for a leader to upload its last entries. Raft must still run.
    pub fn stop(self) {
        self.progress.stop();
        drop(self.running);
        if self.segments_ended.recv_timeout(limits::ARCHIVE_STOP) == Err(RecvTimeoutError::Timeout)
        {
            tracing::warn!("stopping before the last entries are archived");
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    First,
    Later,
    Last,
}

/// Starts a thread that runs `step` and waits for as long as it returns. After the result is
/// dropped, the step runs one last time.
fn repeat(
    name: &str,
    mut step: impl FnMut(Turn) -> Duration + Send + 'static,
) -> io::Result<SyncSender<()>> {
    let (running, stop) = mpsc::sync_channel(1);
    thread::spawn(name, move || {
        let mut pause = step(Turn::First);
        while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            pause = step(Turn::Later);
        }
        step(Turn::Last);
    })?;
    Ok(running)
}
