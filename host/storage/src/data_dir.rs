//! The data directory: whose it is, and that nobody else uses it.
//!
//! ```text
//! DATA_DIR                     locked (flock) by the running process
//! DATA_DIR/member/identity     cluster, member, incarnation of the data
//! DATA_DIR/member/log.wal      the raft log, or a link to it (--wal-dir)
//! DATA_DIR/member/state.redb   the machine's tables
//! DATA_DIR/member/state.restored  what a backup held; the state is made of it at the first start
//! DATA_DIR/member/state.new    a state from a snapshot that is not whole yet; removed at each start
//! DATA_DIR/member/state.defragmented  a state's new file while it is defragmented; removed at each start
//! DATA_DIR/member/snapshot/    snapshots on their way; emptied at each start
//! DATA_DIR/member/machine/     compiled machines, a cache
//! DATA_DIR/member/first-machine   the machine that the cluster's log begins with
//! DATA_DIR/member.new/         `member` in the making; made again after a crash
//! ```
//!
//! `member` gets its name when everything in it is whole and on disk, so whatever is missing there later has been lost:
//! a member must not go on without its log, because it would have forgotten whom it voted for.
//! A refusal changes nothing on disk, but for where the log stands (`--wal-dir`): even the lock is none.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::log::{self, Log};
use crate::private::{create_private, create_private_directory, tighten, tighten_all};
use crate::restore::builder::{self, RESTORED};
use crate::state_file::{create_database, sync_directory};
use crate::tables::TableSpec;
use crate::{AppliedState, LogBatch, RestoreBuilder, State, StorageError, files};

/// Whose data it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Drawn when the directory was made: a member that lost its data is another replica.
    pub incarnation: [u8; 16],
}

/// Why a data directory cannot be used. Each sentence says what to do.
#[derive(Debug, Error)]
pub enum DataDirError {
    #[error(
        "the data directory {0} is in use by another process; stop that one, or choose another --data-dir"
    )]
    InUse(PathBuf),
    #[error(
        "the data directory {path} belongs to cluster {found:x}, and the flags describe cluster {expected:x}; \
         check --initial-cluster and --initial-cluster-token, or choose another --data-dir; where peer URLs were updated \
         since, give --initial-cluster-state=existing"
    )]
    OtherCluster { path: PathBuf, found: u64, expected: u64 },
    #[error(
        "the data directory {path} belongs to member {found:x} of this cluster, and the flags describe member \
         {expected:x}; check --name and --initial-advertise-peer-urls, or choose another --data-dir"
    )]
    OtherMember { path: PathBuf, found: u64, expected: u64 },
    #[error("{path} is not Instar's ({reason}); choose another --data-dir")]
    Foreign { path: PathBuf, reason: String },
    #[error("{path} is damaged ({reason}); {}", remedy(path))]
    Damaged { path: PathBuf, reason: String },
    #[error("the data directory {0} has a member already; choose another --data-dir")]
    Taken(PathBuf),
    #[error("{0}")]
    Source(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot use the data directory {path}: {error}; check its permissions and the disk")]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "cannot make the files of a new data directory: {0}; check its permissions and the disk"
    )]
    Files(#[from] StorageError),
}

/// What to do about a member that has lost its log or its identity. It must not start afresh under its old id: it would
/// have forgotten its vote.
pub const REPLACE_MEMBER: &str = "replace this member (`member remove`, move its data directory away, `member add`), \
                                  or restore a backup if the cluster has no healthy majority";

fn remedy(damaged: &Path) -> &'static str {
    match damaged.file_name().and_then(|name| name.to_str()) {
        Some(STATE) => {
            "start the server to fetch the state from another member, or restore a backup"
        }
        Some(FIRST_MACHINE) => "copy this file from another member, or restore a backup",
        Some(RESTORED) => "move the data directory away, and restore the backup again",
        _ => REPLACE_MEMBER,
    }
}

/// A data directory that this process holds.
#[derive(Debug)]
pub struct DataDir {
    member: PathBuf,
    identity: Identity,
    /// Whether the directory was made just now.
    is_new: bool,
    /// Keeps others out as long as it is open.
    _lock: Lock,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StateFile {
    Required,
    Optional,
}

const MAGIC: &[u8; 8] = b"INSTARID";
const VERSION: u32 = 1;
const IDENTITY_BYTES: usize = 8 + 4 + 8 + 8 + 16 + 8;
const MEMBER: &str = "member";
const UNFINISHED: &str = "member.new";
/// What a data directory holds that serves no other purpose. Self-signed certificates are in `fixtures`.
const IN_DATA_DIR: [&str; 4] = [MEMBER, UNFINISHED, "fixtures", "lost+found"];
const IDENTITY: &str = "identity";
const LOG: &str = log::FILE;
const STATE: &str = "state.redb";
const STATE_UNFINISHED: &str = "state.new";
const STATE_DEFRAGMENTED: &str = "state.defragmented";
/// What the file of the state begins with.
const REDB: &[u8] = b"redb";
const SNAPSHOTS: &str = "snapshot";
const MACHINES: &str = "machine";
const FIRST_MACHINE: &str = "first-machine";

impl DataDir {
    /// Takes a data directory, making it if it is new: then `fresh` becomes its identity.
    pub fn open(path: &Path, fresh: Identity) -> Result<Self, DataDirError> {
        Self::open_or_make(path, fresh, StateFile::Required, make_empty)
    }

    /// As `open`, but the state's file may be missing or damaged: unlike the log, it can be fetched from a peer.
    pub fn open_for_repair(path: &Path, fresh: Identity) -> Result<Self, DataDirError> {
        Self::open_or_make(path, fresh, StateFile::Optional, make_empty)
    }

    /// Finds out whether the state can be opened, and changes nothing.
    ///
    /// # Errors
    /// `Damaged` if it has to be replaced.
    pub fn check_state(&self) -> Result<(), StorageError> {
        let damaged = |reason| StorageError::Damaged { file: STATE.to_owned(), reason };
        match look_at_file(&self.member, STATE, REDB) {
            Ok(()) => {}
            Err(DataDirError::Damaged { reason, .. }) => return Err(damaged(reason)),
            Err(error) => return Err(StorageError::io(STATE, error)),
        }
        State::check(&self.member, &files()).map_err(|error| match error {
            StorageError::Corrupt { reason, .. } => damaged(reason),
            error => error,
        })
    }

    /// Makes a new data directory, for a member of a cluster whose log begins with this machine.
    pub fn begin(path: &Path, identity: Identity, machine: &[u8]) -> Result<Self, DataDirError> {
        Self::open_or_make(path, identity, StateFile::Required, |member| {
            make_empty(member)?;
            keep_first_machine(member, machine)
        })
    }

    fn open_or_make(
        path: &Path,
        fresh: Identity,
        state: StateFile,
        fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
    ) -> Result<Self, DataDirError> {
        let failed = |error| DataDirError::Io { path: path.to_owned(), error };
        make_directory(path).map_err(failed)?;
        let lock = lock(path)?;
        let member = path.join(MEMBER);
        let found = look(&member)?;
        if found.is_some() {
            look_at_file(&member, LOG, log::MAGIC)?;
            first_machine(&member)?;
            builder::make_state(&member).map_err(|error| not_made(&member, error))?;
            match look_at_file(&member, STATE, REDB) {
                Ok(()) => builder::forget(&member).map_err(|error| not_made(&member, error))?,
                Err(DataDirError::Damaged { .. }) if state == StateFile::Optional => {}
                Err(error) => return Err(error),
            }
        } else {
            make_member(path, &fresh, fill)?;
        }
        let identity = found.unwrap_or(fresh);
        let directory = Self { member, identity, is_new: found.is_none(), _lock: lock };
        directory.prepare().map_err(failed)?;
        Ok(directory)
    }

    /// Makes a new data directory, filled: it is whole and on disk afterwards, or not there. There must be no member in
    /// it yet. `mark` is where the state will stand, but for its revision and its digest; `tables` are the durable ones.
    pub fn create(
        path: &Path,
        identity: &Identity,
        (mark, tables): (AppliedState, Vec<TableSpec>),
        fill: impl FnOnce(RestoreBuilder) -> Result<(), DataDirError>,
    ) -> Result<(), DataDirError> {
        make_whole(path, identity, |member| fill(RestoreBuilder::create(member, mark, tables)?))
    }

    /// As `create`, with the rows of another directory, which nobody has opened yet.
    pub fn copy(
        path: &Path,
        identity: &Identity,
        other: &Path,
        log: &LogBatch,
    ) -> Result<(), DataDirError> {
        make_whole(path, identity, |member| {
            let (from, to) = (other.join(MEMBER).join(RESTORED), member.join(RESTORED));
            // Nobody ever writes to it again, so it may be the same one.
            fs::hard_link(&from, &to)
                .or_else(|_| copy_file(&from, &to))
                .map_err(|error| DataDirError::Io { path: from, error })?;
            if let Some(component) = first_machine(&other.join(MEMBER))? {
                keep_first_machine(member, &component)?;
            }
            Ok(Log::open(member, &files())?.0.write(log)?)
        })
    }

    /// Whether there is a data directory with an identity already.
    pub fn exists(path: &Path) -> bool {
        path.join(MEMBER).join(IDENTITY).exists()
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether this is the data of the cluster and the member that the flags describe.
    pub fn compare(&self, described: &Identity) -> Result<(), DataDirError> {
        let path = self.member.parent().unwrap_or(&self.member).to_owned();
        let (found, expected) = (self.identity.cluster_id, described.cluster_id);
        if found != expected {
            return Err(DataDirError::OtherCluster { path, found, expected });
        }
        let (found, expected) = (self.identity.member_id, described.member_id);
        if found != expected {
            return Err(DataDirError::OtherMember { path, found, expected });
        }
        Ok(())
    }

    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Where the log and the state are.
    pub fn files(&self) -> &Path {
        &self.member
    }

    /// Where snapshots are while they are sent or received.
    pub fn snapshots(&self) -> PathBuf {
        self.member.join(SNAPSHOTS)
    }

    /// Where compiled machines are kept.
    pub fn machines(&self) -> PathBuf {
        self.member.join(MACHINES)
    }

    /// The component with which the cluster's log begins: what ran before any other was activated. None in a directory
    /// that was made without it.
    pub fn first_machine(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        first_machine(&self.member)
    }

    /// Adds it to such a directory.
    pub fn keep_first_machine(&self, component: &[u8]) -> Result<(), DataDirError> {
        keep_first_machine(&self.member, component)
    }

    /// Has the log stand in another directory from now on, as on a disk of its own. To be called before the log is opened.
    pub fn place_log(&self, directory: &Path) -> Result<(), DataDirError> {
        let failed = |error| DataDirError::Io { path: directory.to_owned(), error };
        // No other member's log has this name, wherever they are.
        let name = format!("{:032x}.wal", u128::from_be_bytes(self.identity.incarnation));
        make_directory(directory).map_err(failed)?;
        let place = fs::canonicalize(directory).map_err(failed)?.join(name);
        move_behind_link(&self.member.join(LOG), &place).map_err(failed)
    }

    /// Snapshots of an earlier run are of no use to this one.
    fn prepare(&self) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(self.snapshots()))?;
        unless_missing(fs::remove_file(self.member.join(STATE_UNFINISHED)))?;
        unless_missing(fs::remove_file(self.member.join(STATE_DEFRAGMENTED)))?;
        create_private_directory(&self.snapshots())?;
        create_private_directory(&self.machines())?;
        self.keep_private()
    }

    /// Earlier versions made files that everybody could read.
    fn keep_private(&self) -> io::Result<()> {
        tighten_all(&self.member)?;
        // It may be behind a link.
        tighten(&self.member.join(LOG));
        // A directory that holds other things too, such as /tmp, is not ours to change; `member` keeps others out there.
        let Some(root) = self.member.parent() else { return Ok(()) };
        for entry in fs::read_dir(root)? {
            let name = entry?.file_name();
            if !IN_DATA_DIR.iter().any(|own| name == *own) {
                return Ok(());
            }
        }
        tighten(root);
        Ok(())
    }
}

/// How much room there is in a directory, or for the log in it where that stands elsewhere and has less.
pub fn free_bytes(directory: &Path) -> io::Result<u64> {
    let free = |path: &Path| -> io::Result<u64> {
        let disk = rustix::fs::statvfs(path)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    };
    let of_directory = free(directory)?;
    // There need not be one yet.
    Ok(free(&directory.join(LOG)).map_or(of_directory, |of_log| of_log.min(of_directory)))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The data directory itself, as etcd makes it: for its owner alone.
fn make_directory(path: &Path) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.exists();
    let missing = path.ancestors().take_while(is_missing).count();
    if missing > 0 {
        fs::create_dir_all(path)?;
        tighten(path);
        for directory in fs::canonicalize(path)?.ancestors().take(missing) {
            sync_directory(directory)?;
        }
    }
    Ok(())
}

/// Whose data is in the directory already: none if it is new.
fn look(member: &Path) -> Result<Option<Identity>, DataDirError> {
    let failed = |error| DataDirError::Io { path: member.to_owned(), error };
    let path = member.join(IDENTITY);
    match fs::read(&path) {
        Ok(bytes) => decode(&bytes)
            .map(Some)
            .map_err(|reason| DataDirError::Damaged { path, reason: reason.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::read_dir(member) {
            Ok(mut entries) => entries
                .next()
                .map_or(Ok(None), |entry| Err(not_ours(member, &entry.map_err(failed)?))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        },
        Err(error) => Err(failed(error)),
    }
}

fn not_ours(member: &Path, entry: &fs::DirEntry) -> DataDirError {
    let name = entry.file_name();
    let reason = match name.to_str() {
        Some("snap" | "wal") => "it is a data directory of etcd".to_owned(),
        _ => format!("it has no identity file, but {}", name.display()),
    };
    DataDirError::Foreign { path: member.to_owned(), reason }
}

/// Without one of its files a member would be another one, with the same name.
fn look_at_file(member: &Path, name: &str, magic: &[u8]) -> Result<(), DataDirError> {
    let path = member.join(name);
    let mut begin = vec![0; magic.len()];
    let read = File::open(&path).and_then(|mut file| file.read_exact(&mut begin));
    let reason = match read {
        Ok(()) if begin == magic => return Ok(()),
        Ok(()) => "it does not begin as it should",
        // A disk that is not mounted has lost nothing.
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
            return Err(DataDirError::Io { path: fs::read_link(&path).unwrap_or(path), error });
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => "it is missing",
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "it is cut short",
        Err(error) => return Err(DataDirError::Io { path, error }),
    };
    Err(DataDirError::Damaged { path, reason: reason.to_owned() })
}

/// Why a restored directory has no state.
fn not_made(member: &Path, error: StorageError) -> DataDirError {
    let path = member.join(RESTORED);
    match error {
        StorageError::Corrupt { reason, .. } => DataDirError::Damaged { path, reason },
        error => DataDirError::Io { path, error: io::Error::other(error) },
    }
}

/// The files of a member that begins with nothing.
fn make_empty(member: &Path) -> Result<(), DataDirError> {
    Log::open(member, &files())?;
    Ok(create_database(&member.join(STATE), &files())?)
}

/// Makes a member in a directory that has none. If it fails, it leaves none.
fn make_whole(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: path.to_owned(), error };
    make_directory(path).map_err(failed)?;
    let _lock = lock(path)?;
    if look(&path.join(MEMBER))?.is_some() {
        return Err(DataDirError::Taken(path.to_owned()));
    }
    make_member(path, identity, fill)
}

/// Moves a file, and leaves a link in its place. Until the link is there the file counts where it was, and what a crash has
/// left at the new place is written over.
fn move_behind_link(file: &Path, to: &Path) -> io::Result<()> {
    // One directory may have several names.
    let inode = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    if inode(file) == inode(to) {
        return Ok(());
    }
    let before = fs::canonicalize(file)?;
    // Half a copy would take the room that others need.
    copy_file(&before, to).inspect_err(|_| drop(fs::remove_file(to)))?;
    sync_directory(to)?;
    let was_behind_link = file.is_symlink();
    let link = file.with_extension("link");
    unless_missing(fs::remove_file(&link))?;
    symlink(to, &link)?;
    fs::rename(&link, file)?;
    sync_directory(file)?;
    if was_behind_link { fs::remove_file(before) } else { Ok(()) }
}

/// Copies a file, and brings it to disk. The copy is for its owner alone.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let mut from = File::open(from)?;
    let mut to = create_private(to)?;
    io::copy(&mut from, &mut to)?;
    to.sync_all()
}

/// Damage is found here: a member with a machine that does not compile would start, and never serve.
fn first_machine(member: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    let path = member.join(FIRST_MACHINE);
    let file = match fs::read(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(DataDirError::Io { path, error }),
    };
    match file.split_last_chunk::<8>() {
        Some((component, checksum)) if xxh3_64(component).to_le_bytes() == *checksum => {
            Ok(Some(component.to_vec()))
        }
        _ => Err(DataDirError::Damaged { path, reason: "its checksum is another".to_owned() }),
    }
}

/// Puts the file in place as a whole, or not at all.
pub(super) fn keep_first_machine(member: &Path, component: &[u8]) -> Result<(), DataDirError> {
    let path = member.join(FIRST_MACHINE);
    let unfinished = path.with_extension("new");
    let write = || {
        let mut file = create_private(&unfinished)?;
        file.write_all(component)?;
        file.write_all(&xxh3_64(component).to_le_bytes())?;
        file.sync_all()?;
        fs::rename(&unfinished, &path)?;
        sync_directory(&path)
    };
    write().map_err(|error| DataDirError::Io { path: path.clone(), error })
}

/// Makes `member`, or leaves nothing of it.
fn make_member(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let made = make_and_rename(path, identity, fill);
    if made.is_err() {
        // What cannot be removed either, the next start removes; the first error is the one to tell of.
        drop(fs::remove_dir_all(path.join(UNFINISHED)));
    }
    made
}

/// Makes `member` under another name, and renames it when all of it is on disk.
fn make_and_rename(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: path.to_owned(), error };
    let (unfinished, member) = (path.join(UNFINISHED), path.join(MEMBER));
    // Nothing else makes a directory of this name; what is in it, a crash has left.
    unless_missing(fs::remove_dir_all(&unfinished)).map_err(failed)?;
    create_private_directory(&unfinished).map_err(failed)?;
    fill(&unfinished)?;
    write_identity(&unfinished, identity).map_err(failed)?;
    fs::rename(&unfinished, &member).map_err(failed)?;
    sync_directory(&member).map_err(failed)
}

/// The lock of a data directory.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    /// Closing is not enough: a child that another thread has just forked shares the descriptor until its exec.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "cannot unlock the data directory; closing it will");
        }
    }
}

/// Locks the directory itself, so that nothing has to be made for it.
fn lock(path: &Path) -> Result<Lock, DataDirError> {
    let failed = |error| DataDirError::Io { path: path.to_owned(), error };
    if !path.is_dir() {
        return Err(failed(io::ErrorKind::NotADirectory.into()));
    }
    let directory = File::open(path).map_err(failed)?;
    match directory.try_lock() {
        Ok(()) => Ok(Lock(directory)),
        Err(TryLockError::WouldBlock) => Err(DataDirError::InUse(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

fn write_identity(member: &Path, identity: &Identity) -> io::Result<()> {
    let path = member.join(IDENTITY);
    let mut file = create_private(&path)?;
    file.write_all(&encode(identity))?;
    file.sync_all()?;
    sync_directory(&path)
}

fn encode(identity: &Identity) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(IDENTITY_BYTES);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&identity.cluster_id.to_le_bytes());
    bytes.extend_from_slice(&identity.member_id.to_le_bytes());
    bytes.extend_from_slice(&identity.incarnation);
    bytes.extend_from_slice(&xxh3_64(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Result<Identity, &'static str> {
    if bytes.len() != IDENTITY_BYTES || !bytes.starts_with(MAGIC) {
        return Err("it is no identity file of Instar's");
    }
    let (content, sum) = bytes.split_at(IDENTITY_BYTES - 8);
    if xxh3_64(content).to_le_bytes() != sum {
        return Err("its checksum is wrong");
    }
    let number = |at: usize| {
        let bytes = content.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map(u64::from_le_bytes).ok_or("it is too short")
    };
    if content[8..12] != VERSION.to_le_bytes() {
        return Err("it is of a version that this program does not know");
    }
    let incarnation = content.get(28..44).and_then(|bytes| bytes.try_into().ok());
    Ok(Identity {
        cluster_id: number(12)?,
        member_id: number(20)?,
        incarnation: incarnation.ok_or("it is too short")?,
    })
}
