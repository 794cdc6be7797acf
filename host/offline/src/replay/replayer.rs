//! Loads a base into a temporary state, and applies segments to it. The objects are untrusted.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{Observer, Replay};
use instar_archive::envelope::{Identities, KeyError, ReadError, Reader};
use instar_archive::job::Message;
use instar_archive::{Catalog, Kind, Object, PlanError, Store, StoreError};
use instar_config::{ArchiveUrlError, Caches};
use instar_node::backup::SnapshotError;
use instar_node::open_state::{self, OpenError};
use instar_raft::types::{self, Entry};
use instar_runtime::RuntimeError;
use instar_storage::{
    AppliedState, DataDir, Identity, State, StorageError, create_private, snapshot,
};

use super::downloads::Downloads;
use crate::limits;

/// How often the archive is listed again because an object has gone. It may just have expired.
const LISTINGS_AGAIN: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Url(#[from] ArchiveUrlError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{}{error}", String::from_iter(.damaged.iter().map(|it| format!("{it}; "))))]
    Plan { damaged: Vec<String>, error: Box<PlanError> },
    #[error("{object} {error}")]
    Object { object: Box<Object>, error: ReadError },
    #[error("cannot replay the archive on this host: {0}")]
    Local(#[from] io::Error),
    #[error("cannot replay the archive on this host: {0}")]
    State(Box<OpenError>),
    #[error("cannot load the state machine: {0}")]
    Machine(#[from] RuntimeError),
    #[error(transparent)]
    Backup(#[from] SnapshotError),
}

impl From<OpenError> for ReplayError {
    fn from(error: OpenError) -> Self {
        Self::State(Box::new(error))
    }
}

fn unreadable(object: &Object) -> impl Fn(ReadError) -> ReplayError {
    |error| ReplayError::Object { object: Box::new(object.clone()), error }
}

fn altered(object: &Object, how: impl ToString) -> ReplayError {
    unreadable(object)(ReadError::Altered(how.to_string()))
}

/// A temporary member's state.
pub struct Loaded {
    pub replay: Replay,
    pub first_machine: Option<Bytes>,
    pub data: DataDir,
}

pub struct Replayer<'a> {
    downloads: Downloads,
    identities: Identities,
    pub directory: &'a Path,
    machine_cache: Option<PathBuf>,
    progress: &'a mut dyn FnMut(&Message) -> io::Result<()>,
    done_bytes: u64,
    total_bytes: u64,
    has_decrypted: bool,
    listings_left: u32,
    /// Describes the objects that were left out.
    pub damaged: Vec<String>,
}

impl<'a> Replayer<'a> {
    pub fn new(
        store: Arc<dyn Store>,
        identities: Identities,
        directory: &'a Path,
        machine_cache: Option<PathBuf>,
        progress: &'a mut dyn FnMut(&Message) -> io::Result<()>,
    ) -> Self {
        Self {
            downloads: Downloads::new(store, directory),
            identities,
            directory,
            machine_cache,
            progress,
            done_bytes: 0,
            total_bytes: 0,
            has_decrypted: false,
            listings_left: LISTINGS_AGAIN,
            damaged: Vec::new(),
        }
    }

    /// Sets the objects that are still to be read. Its segments must be in the order of reading.
    pub fn expect<'o>(&mut self, objects: impl Iterator<Item = &'o Object> + Clone) {
        self.total_bytes = self.done_bytes + objects.clone().map(|it| it.bytes).sum::<u64>();
        self.downloads.expect(objects.filter(|it| it.kind != Kind::Base).cloned());
    }

    /// Adds the objects that were left out to the reason why there is no plan.
    pub fn explain(&self, error: PlanError) -> ReplayError {
        ReplayError::Plan { damaged: self.damaged.clone(), error: Box::new(error) }
    }

    /// Whether the work must start again with a new listing.
    pub fn lists_again_after(&mut self, error: &ReplayError) -> bool {
        let is_deleted = matches!(error, ReplayError::Object { error: ReadError::Deleted, .. });
        if !is_deleted || self.listings_left == 0 {
            return false;
        }
        self.listings_left -= 1;
        self.damaged.clear();
        true
    }

    /// Leaves out the object that an error is about, if it is damaged. Returns other errors.
    pub fn skip_damaged(
        &mut self,
        error: ReplayError,
        catalog: &mut Catalog,
    ) -> Result<(), ReplayError> {
        match &error {
            ReplayError::Object {
                error: ReadError::NoIdentity | ReadError::Version(_), ..
            } => Err(error),
            ReplayError::Object { error: ReadError::WrongIdentity, .. } if !self.has_decrypted => {
                Err(error)
            }
            ReplayError::Object { error: ReadError::Deleted, .. } if self.listings_left > 0 => {
                Err(error)
            }
            ReplayError::Object { object, .. } => {
                catalog.set_damaged(object);
                self.damaged.push(error.to_string());
                Ok(())
            }
            _ => Err(error),
        }
    }

    fn open(&mut self, object: &Object) -> Result<Reader, ReplayError> {
        (self.progress)(&Message::Progress { done: self.done_bytes, total: self.total_bytes })?;
        self.done_bytes += object.bytes;
        let file = match self.downloads.take(object) {
            Err(StoreError::NotFound(_)) => return Err(unreadable(object)(ReadError::Deleted)),
            result => result?,
        };
        let reader = Reader::open(object, file, &self.identities).map_err(unreadable(object))?;
        self.has_decrypted |= object.is_encrypted;
        Ok(reader)
    }

    /// Writes a base's snapshot to a file. Returns the file, and the cluster's first machine.
    fn unpack(&mut self, base: &Object) -> Result<(PathBuf, Vec<u8>), ReplayError> {
        let mut reader = self.open(base)?;
        let first_machine = reader.field().map_err(unreadable(base))?;
        let path = self.directory.join("base");
        let mut file = create_private(&path)?;
        let mut buffer = vec![0; limits::FILE_WRITE_BYTES];
        while let length @ 1.. = reader.read(&mut buffer).map_err(unreadable(base))? {
            file.write_all(&buffer[..length])?;
        }
        reader.finish().map_err(unreadable(base))?;
        Ok((path, first_machine))
    }

    /// Verifies a base, and that it has the digest which the replay has at its index.
    pub fn check_base(
        &mut self,
        base: &Object,
        replayed: &AppliedState,
    ) -> Result<(), ReplayError> {
        let (path, _) = self.unpack(base)?;
        let stored = snapshot::verify(&path).map_err(|error| in_snapshot(base, error))?;
        fs::remove_file(path)?;
        compare(base, stored.digest, replayed)
    }

    /// The previous result must have been dropped.
    pub fn load(
        &mut self,
        base: &Object,
        observers: Vec<Arc<dyn Observer>>,
    ) -> Result<Loaded, ReplayError> {
        let (snapshot, first_machine) = self.unpack(base)?;
        let path = self.directory.join("member");
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        let identity = Identity { cluster_id: 1, member_id: 1, incarnation: [0; 16] };
        let first_machine = Some(Bytes::from(first_machine)).filter(|it| !it.is_empty());
        let data = match &first_machine {
            Some(machine) => DataDir::begin(&path, identity, machine),
            None => DataDir::open(&path, identity),
        };
        let data = data.map_err(OpenError::from)?;
        State::replace(data.files(), &snapshot).map_err(|error| in_snapshot(base, error))?;
        fs::remove_file(snapshot)?;
        let recovered = open_state::open(
            &data,
            self.machine_cache.clone(),
            &Caches::default(),
            Default::default(),
        )?;
        let mut replay = Replay::new(recovered, observers)?;
        let state = replay.view()?.applied_state().clone();
        compare(base, state.digest, &state)?;
        Ok(Loaded { replay, first_machine, data })
    }

    /// Passes each entry that the replay lacks to `push`, which must push it. Then compares the
    /// digests. After an error, the replay is useless.
    pub fn apply(
        &mut self,
        segment: &Object,
        replay: &mut Replay,
        mut push: impl FnMut(&mut Self, &mut Replay, Entry) -> Result<(), ReplayError>,
    ) -> Result<(), ReplayError> {
        let mut reader = self.open(segment)?;
        for index in segment.first()..=segment.end.index {
            let row = reader.field().map_err(unreadable(segment))?;
            let entry =
                types::entry_from_row(row.into()).map_err(|error| altered(segment, error))?;
            if entry.log_id.index != index {
                return Err(altered(segment, format!("it lacks entry {index}")));
            }
            if index > replay.last_index() {
                push(self, replay, entry)?;
            }
        }
        let digest = u128::from_le_bytes(reader.array().map_err(unreadable(segment))?);
        reader.finish().map_err(unreadable(segment))?;
        compare(segment, digest, replay.view()?.applied_state())
    }
}

fn compare(object: &Object, digest: u128, replayed: &AppliedState) -> Result<(), ReplayError> {
    let archived = (object.end.index, object.end.revision, digest);
    if archived == (replayed.applied_index(), replayed.revision.max(1), replayed.digest) {
        Ok(())
    } else {
        Err(unreadable(object)(ReadError::Diverges))
    }
}

fn in_snapshot(base: &Object, error: StorageError) -> ReplayError {
    match error {
        StorageError::Corrupt { reason, .. } => altered(base, reason),
        error => io::Error::other(error).into(),
    }
}
