//! The code that uploads of segments and of bases share: access to the member's data, and to the store.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;

use instar_apply::{Handle, TokenKey};
use instar_archive::envelope::{self, Recipients};
use instar_archive::{Chain, Kind, Object, Point, Store, StoreError};
use instar_config::ArchiveConfig;
use instar_metrics::metrics;
use instar_raft::clock::wall_time_ms;
use instar_raft::{MemberStatus, ProposeError};
use instar_runtime::ComponentRegistry;
use instar_storage::budget::ScratchFile;
use instar_storage::{DataDir, Identity, LogReader, StorageError, View, Views};
use proto::instar::log::PutTokenKey;

use super::naming;
use super::progress::Progress;
use crate::Node;
use crate::limits;

/// After a failed upload, the next waits this many times as long as preparing it took. A full
/// archive would otherwise keep a core busy.
pub const BACKOFF_FACTOR: u32 = 10;

/// The parts of a member that uploads use. None keeps the member from stopping.
pub struct Source {
    pub(super) status: Arc<MemberStatus>,
    pub(super) handle: Arc<Handle>,
    pub(super) views: Views,
    pub(super) log: LogReader,
    pub(super) machines: Arc<ComponentRegistry>,
    pub(super) identity: Identity,
    temporary_directory: PathBuf,
}

impl Source {
    pub fn new(
        node: &Node,
        views: &Views,
        machines: &Arc<ComponentRegistry>,
        data: &DataDir,
        log: LogReader,
    ) -> Self {
        Self {
            status: node.status.clone(),
            handle: node.own_handle(),
            views: views.clone(),
            log,
            machines: machines.clone(),
            identity: *data.identity(),
            temporary_directory: data.snapshots(),
        }
    }
}

/// Why an upload failed. It is retried.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot prepare an object: {0}")]
    Prepare(#[from] io::Error),
    #[error("cannot reach a quorum: {0}")]
    Quorum(#[from] ProposeError),
    #[error("the archive does not have this member's log; `instarctl doctor` says why")]
    LogNotArchived,
    #[error("the cluster has begun another history")]
    OtherHistory,
}

pub struct Uploader {
    pub config: ArchiveConfig,
    pub store: Arc<dyn Store>,
    pub recipients: Recipients,
    pub source: Source,
    pub progress: Arc<Progress>,
}

impl Uploader {
    /// Names an object that ends at a view which was current just now.
    pub fn name(&self, chain: &Chain, kind: Kind, view: &View) -> Result<Object, UploadError> {
        if naming::directory(view, self.source.identity.cluster_id)?.as_ref()
            != Some(&chain.cluster)
        {
            return Err(UploadError::OtherHistory);
        }
        let state = view.applied_state();
        // A store that has never been written to is at revision 1.
        let revision = state.revision.max(1);
        let end = Point { index: state.applied_index(), revision, time_ms: wall_time_ms() };
        let mut object = Object::new(chain.clone(), kind, end);
        object.is_encrypted = self.recipients.encrypt();
        if let Some(history) = naming::history(view)? {
            object.recipients = naming::recipients(&self.config.recipients);
            object.history = (kind == Kind::Base).then_some(history);
        }
        Ok(object)
    }

    /// Writes an object to a temporary file, so that a slow store holds neither a view nor memory.
    pub fn prepare(
        &self,
        object: &Object,
        content: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<ScratchFile> {
        let file =
            ScratchFile::create(&self.source.temporary_directory, &self.source.status.budget)?;
        let mut sink = BufWriter::with_capacity(limits::FILE_WRITE_BYTES, file);
        envelope::write(object, &self.recipients, &mut sink, content)?;
        sink.into_inner().map_err(io::IntoInnerError::into_error)
    }

    pub fn put(&self, object: &Object, content: &ScratchFile) -> Result<(), UploadError> {
        self.store.put(object, content.file())?;
        metrics().archive.uploaded_bytes.inc_by(content.length());
        Ok(())
    }
}

/// What the archive has in place of the key that signs tokens. A chain starts only once the state
/// has a key, so later commands that set one have no effect, whatever they hold.
pub fn blank_token_key() -> PutTokenKey {
    PutTokenKey { key: TokenKey::default().to_vec().into() }
}
