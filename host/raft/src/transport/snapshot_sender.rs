//! Sends snapshots, and keeps each one so that an interrupted transfer can resume.
//!
//! A snapshot is encoded straight from a view. While the view is held, the state cannot reuse pages and grows
//! with every write. Once that has cost a part of the snapshot's size, the snapshot is *spilled*: it is
//! written to a file, which replaces the view. If the disk has no room for the file, the view stays.
//!
//! Invariants:
//! - A snapshot ID names one sequence of bytes, whether they come from the view or from the file.
//! - A snapshot that is not being sent is dropped after `limits::SNAPSHOT_RESUME_WAIT`. It is dropped within
//!   a second if its receiver releases it or asks for another, or if the disk needs its space.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use instar_config::logging;
use instar_env::thread::{spawn_blocking, wait};
use instar_env::{RarePath, tunable};
use instar_storage::budget::{ScratchFile, Work};
use instar_storage::snapshot::{Position, Source, WriteError};
use instar_storage::{DiskBudget, View};
use parking_lot::Mutex;
use proto::instar::peer as pb;
use proto::instar::peer::snapshot_request::Part;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use super::error::SnapshotError;
use super::snapshot::header;
use super::snapshot_progress::{Direction, TransferReport};
use crate::limits;
use crate::state_machine::{SnapshotMeta, applied_state};
use crate::types::Vote;

/// How often a snapshot is checked for whether to spill or drop it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a peer asks for.
pub struct Wanted {
    pub identity: pb::Identity,
    /// The snapshot must include this entry.
    pub applied_index: u64,
    /// `None` if the peer is of a release that cannot resume.
    pub resume: Option<pb::ResumeSnapshot>,
}

pub struct SnapshotSender {
    directory: PathBuf,
    /// The last snapshot for each peer. Its `keep` task owns it, so that no view outlives the runtime.
    kept: Mutex<BTreeMap<u64, Weak<Outgoing>>>,
}

struct Outgoing {
    /// 0 if its transfer cannot resume.
    id: u64,
    meta: SnapshotMeta,
    size_bytes: u64,
    /// Each thread that sends the snapshot has a receiver.
    content: watch::Sender<Content>,
    may_resume: AtomicBool,
}

#[derive(Clone)]
enum Content {
    View(Arc<Source>),
    File(Arc<ScratchFile>),
}

impl SnapshotSender {
    /// Spilled snapshots are files in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, kept: Mutex::default() }
    }

    /// Returns the messages for the rest of the snapshot that the peer has begun, or else for a new snapshot
    /// of `view`. The caller must finish the report.
    pub async fn send(
        &self,
        wanted: Wanted,
        vote: Vote,
        view: Arc<View>,
    ) -> Result<
        (impl Stream<Item = pb::SnapshotRequest> + Send + 'static + use<>, Arc<TransferReport>),
        SnapshotError,
    > {
        let (outgoing, from) = match self.find(&wanted) {
            Some((outgoing, position)) => (outgoing, Some(position)),
            None => (self.begin(&wanted, view).await?, None),
        };
        let header = pb::SnapshotHeader {
            snapshot_id: outgoing.id,
            size_bytes: outgoing.size_bytes,
            offset: from.as_ref().map_or(0, Position::offset),
            ..header(wanted.identity.clone(), vote, &outgoing.meta)
        };
        let peer_id = wanted.identity.to_member_id;
        let report = Arc::new(TransferReport::begin(Direction::Send, peer_id, &header));
        let (queue, chunks) = mpsc::channel(tunable!(limits::SNAPSHOT_CHUNKS));
        let mut sink = Sink { queue, content: outgoing.content.subscribe(), offset: header.offset };
        let reported = Arc::downgrade(&report);
        spawn_blocking(move || {
            // The receiver rejects the truncated stream. A closed connection reports its own error.
            if let Err(error) = sink.send_all(from.as_ref())
                && !sink.queue.is_closed()
            {
                outgoing.may_resume.store(false, Ordering::Relaxed);
                if let Some(report) = reported.upgrade() {
                    report.finish(Some(&error));
                }
            }
        });
        let counted = Arc::downgrade(&report);
        let chunks = ReceiverStream::new(chunks).map(move |chunk: Bytes| {
            if let Some(report) = counted.upgrade() {
                report.advance(chunk.len());
            }
            Part::Chunk(chunk)
        });
        let parts = stream::iter([Part::Header(header)]).chain(chunks);
        Ok((parts.map(|part| pb::SnapshotRequest { part: Some(part) }), report))
    }

    /// Drops the snapshot for a peer, as soon as it is not being sent.
    pub fn release(&self, peer_id: u64) {
        if let Some(outgoing) = self.kept.lock().remove(&peer_id).and_then(|it| it.upgrade()) {
            outgoing.may_resume.store(false, Ordering::Relaxed);
        }
    }

    fn find(&self, wanted: &Wanted) -> Option<(Arc<Outgoing>, Position)> {
        let resume = wanted.resume.as_ref()?;
        let position = Position::decode(&resume.position)?;
        let outgoing = self.kept.lock().get(&wanted.identity.to_member_id)?.upgrade()?;
        let can_resume = outgoing.may_resume.load(Ordering::Relaxed)
            && outgoing.id == resume.snapshot_id
            && outgoing.meta.last_log_id?.index >= wanted.applied_index
            && (1..outgoing.size_bytes).contains(&position.offset());
        can_resume.then_some((outgoing, position))
    }

    async fn begin(
        &self,
        wanted: &Wanted,
        view: Arc<View>,
    ) -> Result<Arc<Outgoing>, SnapshotError> {
        let (last_log_id, last_membership) = applied_state(view.applied_state())?;
        last_log_id.ok_or(SnapshotError::NothingApplied)?;
        let budget = view.budget().clone();
        let room_bytes = wanted.resume.as_ref().map(|resume| resume.room_bytes);
        let measuring = spawn_blocking(move || match room_bytes {
            Some(room_bytes) => Source::resumable(view, room_bytes),
            None => Source::single_pass(view),
        });
        let source = measuring.await??;
        let outgoing = Arc::new(Outgoing {
            id: if source.is_resumable() { rand::random_range(1..=u64::MAX) } else { 0 },
            meta: SnapshotMeta { last_log_id, last_membership },
            size_bytes: source.size_bytes(),
            may_resume: AtomicBool::new(source.is_resumable()),
            content: watch::Sender::new(Content::View(Arc::new(source))),
        });
        self.release(wanted.identity.to_member_id);
        self.kept.lock().insert(wanted.identity.to_member_id, Arc::downgrade(&outgoing));
        tokio::spawn(outgoing.clone().keep(self.directory.clone(), budget));
        Ok(outgoing)
    }
}

impl Outgoing {
    /// Holds the snapshot for as long as its receiver may ask for it, and spills it when that is due.
    async fn keep(self: Arc<Self>, directory: PathBuf, budget: DiskBudget) {
        let mut last_sent = Instant::now();
        let mut has_begun_spill = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.content.receiver_count() > 0 {
                last_sent = Instant::now();
            } else if !self.may_resume.load(Ordering::Relaxed)
                || last_sent.elapsed() >= limits::SNAPSHOT_RESUME_WAIT
                || self.is_space_needed(&budget)
            {
                return;
            }
            if !has_begun_spill && self.is_spill_due(&budget) {
                has_begun_spill = true;
                let (outgoing, directory) = (Arc::downgrade(&self), directory.clone());
                spawn_blocking(move || {
                    if let Err(error) = spill(&outgoing, &directory) {
                        logging::debug!(%error, "a snapshot was not spilled, and keeps its view");
                    }
                });
            }
        }
    }

    fn is_space_needed(&self, budget: &DiskBudget) -> bool {
        match &*self.content.borrow() {
            Content::View(source) => source.view().check_pinned().is_err(),
            Content::File(_) => budget.is_low(),
        }
    }

    fn is_spill_due(&self, budget: &DiskBudget) -> bool {
        let Content::View(source) = &*self.content.borrow() else { return false };
        let allowed_bytes = (self.size_bytes / limits::SNAPSHOT_PINNED_DIVISOR)
            .max(tunable!(limits::SNAPSHOT_PINNED_BYTES));
        source.view().pinned_bytes() > allowed_bytes
            && budget.check_copy(Work::AddData, self.size_bytes + budget.margin_bytes()).is_ok()
    }
}

/// Replaces a snapshot's view with a file. It stops early if the snapshot is dropped.
fn spill(outgoing: &Weak<Outgoing>, directory: &Path) -> Result<(), WriteError> {
    struct WhileKept<'a>(&'a mut ScratchFile, &'a Weak<Outgoing>);

    impl Write for WhileKept<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.1.strong_count() == 0 {
                return Err(io::Error::other("the snapshot is no longer needed"));
            }
            self.0.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            self.0.flush()
        }
    }

    let content = outgoing.upgrade().map(|it| it.content.borrow().clone());
    let Some(Content::View(source)) = content else { return Ok(()) };
    let mut file = ScratchFile::create(directory, source.view().budget())?;
    let sink = WhileKept(&mut file, outgoing);
    source.write_to(None, &mut BufWriter::with_capacity(limits::FILE_WRITE_BYTES, sink))?;
    if let Some(outgoing) = outgoing.upgrade() {
        RarePath::SnapshotSpilled.reached();
        outgoing.content.send_replace(Content::File(Arc::new(file)));
    }
    Ok(())
}

/// Queues the chunks of one transfer. It must be used on a thread that may block.
struct Sink {
    queue: mpsc::Sender<Bytes>,
    content: watch::Receiver<Content>,
    /// Where in the snapshot the next chunk begins.
    offset: u64,
}

impl Sink {
    fn send_all(&mut self, from: Option<&Position>) -> Result<(), WriteError> {
        let chunk_bytes = tunable!(limits::SNAPSHOT_CHUNK_BYTES);
        let content = self.content.borrow().clone();
        let encoded = match content {
            Content::View(source) => {
                source.write_to(from, &mut BufWriter::with_capacity(chunk_bytes, &mut *self))
            }
            Content::File(_) => Ok(()),
        };
        let Content::File(file) = self.content.borrow().clone() else { return encoded };
        while self.offset < file.length() {
            let mut chunk = vec![0; (file.length() - self.offset).min(chunk_bytes as u64) as usize];
            file.file().read_exact_at(&mut chunk, self.offset)?;
            self.offset += chunk.len() as u64;
            wait(self.queue.send(chunk.into())).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl Write for Sink {
    /// Takes at most one chunk. Fails once the snapshot is spilled, so that the caller drops the view.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(limits::SNAPSHOT_CHUNK_BYTES)];
        let Self { queue, content, .. } = self;
        wait(async {
            tokio::select! {
                biased;
                _ = content.wait_for(|it| matches!(it, Content::File(_))) => {
                    Err(io::Error::other("the snapshot was spilled"))
                }
                sent = queue.send(Bytes::copy_from_slice(chunk)) => sent.map_err(io::Error::other),
            }
        })?;
        self.offset += chunk.len() as u64;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
