//! The data directory: its identity, its files, and the lock that keeps other processes out.
//!
//! ```text
//! DATA_DIR                     locked (flock) by the running process
//! DATA_DIR/member/identity     cluster, member, incarnation of the data
//! DATA_DIR/member/log.wal      the raft log, or a link to it (--wal-dir)
//! DATA_DIR/member/state.redb   the state machine's tables
//! DATA_DIR/member/state.restored  rows from a backup; converted to state.redb at the first start
//! DATA_DIR/member/state.new    a state being built from a restore; removed at each start
//! DATA_DIR/member/state.defragmented  the target of a defragmentation; removed at each start
//! DATA_DIR/member/snapshot/    snapshots in transit; a start keeps only those that can resume
//! DATA_DIR/member/reserve.d/   disk space for deletes and restarts on a full disk; has no content
//! DATA_DIR/member/machine/     cache of compiled components
//! DATA_DIR/member/first-machine   the cluster's initial state machine
//! DATA_DIR/member/replaced/    backups of states that were replaced with a peer's
//! DATA_DIR/member/wal/         a file that keeps etcd from starting here
//! DATA_DIR/member/snap/db      a placeholder for scripts that look for etcd's database
//! DATA_DIR/member/etcd-backup/ etcd's files, after a take-over
//! DATA_DIR/member/takeover/    a take-over in progress; removed at each later start
//! DATA_DIR/member.new/         `member` while it is created; recreated after a crash
//! DATA_DIR/member.set-aside/   the last `member` that --auto-join has replaced
//! DATA_DIR/member.set-aside.N/ an earlier one, whose data the cluster may lack
//! ```
//!
//! `member` is renamed into place only when all of its files are complete and durable, so a file that is
//! missing later has been lost. A member must not start without its log, because it would have forgotten its
//! vote. If `member` already exists and so cannot be renamed into place, the module `prepared` gives the same
//! guarantee.
//!
//! If a directory is rejected, nothing on disk changes, except that the log may have moved (`--wal-dir`).
//! Taking the lock creates no file.
//!
//! The file `identity` has little-endian numbers, and an XXH3-64 checksum:
//!
//! | Offset | Bytes | Content |
//! |---|---|---|
//! | 0 | 8 | `INSTARID` |
//! | 8 | 4 | Version: 1 |
//! | 12 | 8 | Cluster ID |
//! | 20 | 8 | Member ID |
//! | 28 | 16 | Incarnation: a random value chosen when the directory was created |
//! | 44 | 8 | Checksum of bytes 0 to 43 |

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::HeaderError;
use crate::file::{STATE_FILE, if_found, remove_if_exists, sync_directory};
use crate::log::{self, Log};
use crate::private::{create_private, create_private_directory, tighten, tighten_all};
use crate::state::copies::new_file::replace_from;
use crate::state::copies::snapshot::PARTIAL_EXTENSION;
use crate::state::file::database::create_database;
use crate::{DiskBudget, LogBatch, State, StorageError, files};
use crate::{copy_on_write, etcd_fence, histories, log_link, prepared};

/// The cluster and member that a data directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Random, chosen when the directory is created: a member that lost its data is a different
    /// replica.
    pub incarnation: [u8; 16],
}

impl Identity {
    /// Checks that the data in `path` belongs to the cluster and member that the flags describe.
    pub fn compare(&self, described: &Self, path: &Path) -> Result<(), DataDirError> {
        let path = path.to_owned();
        let (found, expected) = (self.cluster_id, described.cluster_id);
        if found != expected {
            return Err(DataDirError::OtherCluster { path, found, expected });
        }
        let (found, expected) = (self.member_id, described.member_id);
        if found != expected {
            return Err(DataDirError::OtherMember { path, found, expected });
        }
        Ok(())
    }
}

/// Why a data directory cannot be used. Each message says what to do.
#[derive(Debug, Error)]
pub enum DataDirError {
    #[error(
        "the data directory {0} is in use by another process; stop that one, or choose another --data-dir"
    )]
    InUse(PathBuf),
    #[error(
        "the data directory {path} belongs to cluster {found:x}, and the flags describe cluster \
         {expected:x}; check --initial-cluster and --initial-cluster-token, or choose another \
         --data-dir; if peer URLs have been updated, set --initial-cluster-state=existing"
    )]
    OtherCluster { path: PathBuf, found: u64, expected: u64 },
    #[error(
        "the data directory {path} belongs to member {found:x} of this cluster, and the flags describe member \
         {expected:x}; check --name and --initial-advertise-peer-urls, or choose another --data-dir; \
         if the member was added later, set --initial-cluster-state=existing"
    )]
    OtherMember { path: PathBuf, found: u64, expected: u64 },
    #[error("{path} is not Instar's ({reason}); choose another --data-dir")]
    Foreign { path: PathBuf, reason: String },
    #[error("{path} is damaged ({reason}); {}", remedy(path))]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "{path} has files of two histories: {one}, and {other}. A restore must not be copied over old \
         files: move all of them away, and restore again"
    )]
    TwoHistories { path: PathBuf, one: String, other: String },
    #[error("{0} is a link to a directory that does not exist; mount its disk")]
    Dangling(PathBuf),
    #[error("{0} has an unsupported version; start the release that wrote it")]
    Unsupported(PathBuf),
    #[error(
        "the log {0} is missing; mount the disk of --wal-dir. If that disk is lost, {REPLACE_MEMBER}"
    )]
    LogElsewhereMissing(PathBuf),
    #[error(
        "the log {log} belongs to the data directory {owner}, of which this one is a copy; make the \
         copy with `cp -aL` while the member is stopped, so that it has a log of its own, and give it \
         another --wal-dir or none"
    )]
    LogOfAnother { log: PathBuf, owner: PathBuf },
    #[error(
        "cannot check the log's owner, which {path} names: {error}; check the permissions and the disk"
    )]
    UnknownOwner { path: PathBuf, error: io::Error },
    #[error(
        "{0} is left from a restore that did not finish; run the restore again, or delete that directory to \
         start without the backup's data"
    )]
    UnfinishedRestore(PathBuf),
    #[error("the data directory {0} already contains a member; choose another --data-dir")]
    Taken(PathBuf),
    #[error(
        "a take-over cannot move {0} to etcd's backup, because it is a mount point or a relative \
         link; make it an ordinary directory"
    )]
    Unmovable(PathBuf),
    #[error("{0} has etcd's files from an earlier take-over; move it away")]
    EarlierBackup(PathBuf),
    #[error("{0}")]
    Source(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot use the data directory {path}: {error}; check its permissions and the disk")]
    Io { path: PathBuf, error: io::Error },
    #[error(
        "cannot create the files of a new data directory: {0}; check its permissions and the disk"
    )]
    Files(#[from] StorageError),
}

/// Advice for a member that has lost its log or its identity. It must not restart empty under its
/// old ID, because it would have forgotten its vote.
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

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    member: PathBuf,
    identity: Identity,
    /// Whether this call created the directory.
    is_new: bool,
    /// Held until the `DataDir` is dropped.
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
/// About what the files of a new member take.
const NEW_MEMBER_BYTES: u64 = 2 << 20;
pub(crate) const MEMBER: &str = "member";
pub(crate) const UNFINISHED: &str = "member.new";
pub(crate) const SET_ASIDE: &str = "member.set-aside";
/// The entries of a dedicated data directory. `fixtures` holds self-signed certificates.
const IN_DATA_DIR: [&str; 5] = [MEMBER, UNFINISHED, SET_ASIDE, "fixtures", "lost+found"];
pub(crate) const IDENTITY: &str = "identity";
pub(crate) const LOG: &str = log::FILE;
pub(crate) const STATE: &str = STATE_FILE;
const STATE_UNFINISHED: &str = "state.new";
pub(crate) const STATE_DEFRAGMENTED: &str = "state.defragmented";
/// The restored rows. The file is removed once the state has been built from it.
pub(crate) const RESTORED: &str = "state.restored";
/// The magic number of the state file.
const REDB: &[u8] = b"redb";
pub(crate) const SNAPSHOTS: &str = "snapshot";
pub(crate) const TAKEOVER: &str = "takeover";
pub(crate) const MACHINES: &str = "machine";
pub(crate) const FIRST_MACHINE: &str = "first-machine";

impl DataDir {
    /// Locks and opens a data directory. A new one is created with the identity `fresh`.
    pub fn open(path: &Path, fresh: Identity) -> Result<Self, DataDirError> {
        Self::open_or_create(path, fresh, StateFile::Required, create_empty)
    }

    /// Like `open`, but the state file may be missing or damaged: unlike the log, it can be fetched
    /// from a peer.
    pub fn open_for_repair(path: &Path, fresh: Identity) -> Result<Self, DataDirError> {
        Self::open_or_create(path, fresh, StateFile::Optional, create_empty)
    }

    /// Checks that the state can be opened, without modifying it.
    ///
    /// # Errors
    /// `Damaged` if it has to be replaced.
    pub fn check_state(&self) -> Result<(), StorageError> {
        let damaged = |reason| StorageError::Damaged { file: STATE.to_owned(), reason };
        match check_magic(&self.member, STATE, REDB) {
            Ok(()) => {}
            Err(DataDirError::Damaged { reason, .. }) => return Err(damaged(reason)),
            Err(error) => return Err(StorageError::io(STATE, error)),
        }
        State::check(&self.member, &files()).map_err(|error| match error {
            StorageError::Corrupt { reason, .. } => damaged(reason),
            error => error,
        })
    }

    /// Creates a data directory for a member of a cluster whose initial state machine is `machine`.
    pub fn begin(path: &Path, identity: Identity, machine: &[u8]) -> Result<Self, DataDirError> {
        Self::open_or_create(path, identity, StateFile::Required, |member| {
            create_empty(member)?;
            keep_first_machine(member, machine)
        })
    }

    fn open_or_create(
        path: &Path,
        fresh: Identity,
        state: StateFile,
        fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
    ) -> Result<Self, DataDirError> {
        let failed = |error| DataDirError::Io { path: path.to_owned(), error };
        create_directory(path).map_err(failed)?;
        let lock = lock(path)?;
        let member = path.join(MEMBER);
        let found = read_identity(&member)?;
        if found.is_some() {
            histories::check_single(&member)?;
            check_magic(&member, LOG, log::MAGIC)?;
            first_machine(&member)?;
            build_restored_state(&member).map_err(|error| restore_error(&member, error))?;
            match check_magic(&member, STATE, REDB) {
                Ok(()) => {
                    remove_restored(&member).map_err(|error| restore_error(&member, error))?
                }
                Err(DataDirError::Damaged { .. }) if state == StateFile::Optional => {}
                Err(error) => return Err(error),
            }
        } else {
            create_member(path, &fresh, fill)?;
        }
        let identity = found.unwrap_or(fresh);
        let directory = Self { member, identity, is_new: found.is_none(), _lock: lock };
        directory.prepare().map_err(failed)?;
        Ok(directory)
    }

    /// Atomically creates a data directory with the rows of a restored one that was never opened.
    pub(crate) fn copy(
        path: &Path,
        identity: &Identity,
        other: &Path,
        log: &LogBatch,
    ) -> Result<(), DataDirError> {
        create_atomically(path, identity, |member| {
            let (from, to) = (other.join(MEMBER).join(RESTORED), member.join(RESTORED));
            // The file is immutable, so a hard link is enough.
            fs::hard_link(&from, &to)
                .or_else(|_| copy_file(&from, &to))
                .map_err(|error| DataDirError::Io { path: from, error })?;
            if let Some(component) = first_machine(&other.join(MEMBER))? {
                keep_first_machine(member, &component)?;
            }
            Ok(Log::open(member, &files())?.0.write(log)?)
        })
    }

    /// Checks that a member could be created in `path`, and creates only the directory itself.
    pub fn check_empty(path: &Path) -> Result<(), DataDirError> {
        create_directory(path)
            .map_err(|error| DataDirError::Io { path: path.to_owned(), error })?;
        let _lock = lock(path)?;
        match read_identity(&path.join(MEMBER))? {
            None => Ok(()),
            Some(_) => Err(DataDirError::Taken(path.to_owned())),
        }
    }

    /// Checks that a directory without a member was not meant to get one from a restore.
    pub fn check_no_unfinished_restore(path: &Path) -> Result<(), DataDirError> {
        let mut places = [path.join(UNFINISHED), path.join(MEMBER).join(UNFINISHED)].into_iter();
        let unfinished = places.find(|place| place.join(RESTORED).exists());
        unfinished.map_or(Ok(()), |place| Err(DataDirError::UnfinishedRestore(place)))
    }

    /// Checks that the files of a new member could be written, and leaves none behind.
    pub fn check_writable(path: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        let _lock = lock(path)?;
        // Members may share the directory of their logs.
        let name = format!(".probe-{:016x}", rand::random::<u64>());
        let member = Some(path.join(MEMBER)).filter(|it| it.is_dir());
        for directory in [Some(path), member.as_deref(), wal_dir].into_iter().flatten() {
            let failed = |error| DataDirError::Io { path: directory.to_owned(), error };
            create_directory(directory).map_err(failed)?;
            let probe = directory.join(&name);
            let mut file = create_private(&probe).map_err(failed)?;
            fs::remove_file(&probe).map_err(failed)?;
            io::copy(&mut io::repeat(0).take(NEW_MEMBER_BYTES), &mut file).map_err(failed)?;
        }
        Ok(())
    }

    /// Whether `path` is a data directory with an identity file.
    pub fn exists(path: &Path) -> bool {
        path.join(MEMBER).join(IDENTITY).exists()
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// The error for a state that names another data directory as this member's.
    pub fn state_of_another(&self) -> DataDirError {
        let (one, other) = (format!("one in {IDENTITY}"), format!("another in {STATE}"));
        DataDirError::TwoHistories { path: self.member.clone(), one, other }
    }

    /// The directory of the log and the state.
    pub fn files(&self) -> &Path {
        &self.member
    }

    /// The directory for snapshots that are being sent or received.
    pub fn snapshots(&self) -> PathBuf {
        self.member.join(SNAPSHOTS)
    }

    /// The cache directory for compiled components.
    pub fn machines(&self) -> PathBuf {
        self.member.join(MACHINES)
    }

    /// The cluster's initial state machine: the component that ran before any activation. `None` if
    /// the directory was created without it.
    pub fn first_machine(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        first_machine(&self.member)
    }

    /// Stores the initial state machine in a directory that lacks it.
    pub fn keep_first_machine(&self, component: &[u8]) -> Result<(), DataDirError> {
        keep_first_machine(&self.member, component)
    }

    /// Makes sure that no other data directory uses the log, and moves it to `directory`, such as a
    /// dedicated disk, if one is given. Call it before opening the log.
    pub fn claim_log(&self, directory: Option<&Path>) -> Result<(), DataDirError> {
        log_link::claim(&self.member)?;
        let Some(directory) = directory else { return Ok(()) };
        let failed = |error| DataDirError::Io { path: directory.to_owned(), error };
        // The name is unique, so members can share a WAL directory.
        let name = format!("{:032x}.wal", u128::from_be_bytes(self.identity.incarnation));
        create_directory(directory).map_err(failed)?;
        log_link::move_to(&self.member, &fs::canonicalize(directory).map_err(failed)?.join(name))
    }

    /// On Btrfs, copies a log or a state that has no checksums there. Call it after `claim_log`, and before
    /// opening either file.
    pub fn restore_checksums(&self) -> Result<(), DataDirError> {
        copy_on_write::convert(&self.member)
    }

    /// A budget for the log and the state. Call it after `claim_log`.
    pub fn new_budget(&self, quota_bytes: Option<u64>) -> Result<DiskBudget, DataDirError> {
        DiskBudget::open(&self.member, &self.member.join(LOG), quota_bytes)
            .map_err(|error| DataDirError::Io { path: self.member.clone(), error })
    }

    /// Removes temporary files of earlier runs, creates the subdirectories, and restricts
    /// permissions.
    fn prepare(&self) -> io::Result<()> {
        // The directory itself stays, because a full disk may have no block to create it again.
        create_private_directory(&self.snapshots())?;
        for entry in fs::read_dir(self.snapshots())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else if entry.path().extension().is_none_or(|it| it != PARTIAL_EXTENSION) {
                fs::remove_file(entry.path())?;
            }
        }
        ignore_not_found(fs::remove_file(self.member.join(STATE_UNFINISHED)))?;
        ignore_not_found(fs::remove_file(self.member.join(STATE_DEFRAGMENTED)))?;
        ignore_not_found(fs::remove_dir_all(self.member.join(TAKEOVER)))?;
        etcd_fence::create(&self.member.join(etcd_fence::WAL))?;
        etcd_fence::create_placeholder(&self.member)?;
        create_private_directory(&self.machines())?;
        self.restrict_permissions()
    }

    /// Earlier versions created world-readable files.
    fn restrict_permissions(&self) -> io::Result<()> {
        tighten_all(&self.member)?;
        // The log may be a symlink, which `tighten_all` skips.
        tighten(&self.member.join(LOG));
        // Leave a shared directory such as /tmp unchanged. The mode of `member` protects the data
        // there.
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

pub(crate) fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    if_found(result).map(drop)
}

/// Creates the data directory with mode 0700, as etcd does.
fn create_directory(path: &Path) -> io::Result<()> {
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

/// Reads the directory's identity. Returns `None` for a new directory.
pub(crate) fn read_identity(member: &Path) -> Result<Option<Identity>, DataDirError> {
    let failed = |error| DataDirError::Io { path: member.to_owned(), error };
    let path = member.join(IDENTITY);
    match fs::read(&path) {
        Ok(bytes) => decode(&bytes).map(Some).map_err(|error| match error {
            HeaderError::Invalid(reason) => {
                DataDirError::Damaged { path, reason: reason.to_owned() }
            }
            HeaderError::UnsupportedVersion => DataDirError::Unsupported(path),
        }),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
        Err(_) if member.is_symlink() && !member.exists() => {
            Err(DataDirError::Dangling(member.to_owned()))
        }
        Err(_) => match prepared::first_data(member).map_err(failed)? {
            None => Ok(None),
            Some(name) => Err(foreign_directory(member, &name)),
        },
    }
}

fn foreign_directory(member: &Path, entry: &OsStr) -> DataDirError {
    let is_etcds = etcd_fence::has_etcds_snap(member) && !member.join(LOG).exists();
    let reason = if is_etcds {
        "it is an etcd data directory".to_owned()
    } else if member.join(LOG).exists() {
        format!("it has no identity file, but contains {LOG}")
    } else {
        format!("it has no identity file, but contains {}", entry.display())
    };
    DataDirError::Foreign { path: member.to_owned(), reason }
}

/// Checks that a required file exists and starts with its magic number.
fn check_magic(member: &Path, name: &str, magic: &[u8]) -> Result<(), DataDirError> {
    let path = member.join(name);
    let mut begin = vec![0; magic.len()];
    let read = File::open(&path).and_then(|mut file| file.read_exact(&mut begin));
    let flipped_bits: u32 = begin.iter().zip(magic).map(|(a, b)| (a ^ b).count_ones()).sum();
    // Opening the log corrects one bit of its header.
    let correctable_bits = if name == LOG { 1 } else { 0 };
    let reason = match read {
        Ok(()) if flipped_bits <= correctable_bits => return Ok(()),
        Ok(()) => "it has the wrong magic number",
        // The link's target may be on an unmounted disk, so this is not data loss.
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
            if name != LOG {
                return Err(DataDirError::Io { path: fs::read_link(&path).unwrap_or(path), error });
            }
            return Err(DataDirError::LogElsewhereMissing(fs::read_link(&path).unwrap_or(path)));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => "it is missing",
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "it is truncated",
        Err(error) => return Err(DataDirError::Io { path, error }),
    };
    Err(DataDirError::Damaged { path, reason: reason.to_owned() })
}

/// Builds the state of a restored member, if it has none yet. A failure leaves no partial state.
fn build_restored_state(member: &Path) -> Result<(), StorageError> {
    let (restored, state) = (member.join(RESTORED), member.join(STATE));
    if !restored.exists() || state.exists() {
        return Ok(());
    }
    replace_from(&restored, &state)
}

/// Removes the restored rows. Call it after checking the state file.
fn remove_restored(member: &Path) -> Result<(), StorageError> {
    let restored = member.join(RESTORED);
    if !restored.exists() {
        return Ok(());
    }
    // The rename of the state file must be durable first.
    sync_directory(&restored).map_err(|error| StorageError::path(member, error))?;
    remove_if_exists(&restored)?;
    // Beside a state that has moved on, the file would look like another history.
    sync_directory(&restored).map_err(|error| StorageError::path(member, error))
}

/// Converts an error from building the state of a restored directory.
fn restore_error(member: &Path, error: StorageError) -> DataDirError {
    let path = member.join(RESTORED);
    match error {
        StorageError::Corrupt { reason, .. } => DataDirError::Damaged { path, reason },
        error => DataDirError::Io { path, error: io::Error::other(error) },
    }
}

/// Creates an empty log and an empty state.
fn create_empty(member: &Path) -> Result<(), DataDirError> {
    Log::open(member, &files())?;
    // One sync is enough, because the directory does not have its final name yet.
    let path = member.join(STATE);
    create_database(&path, &crate::unsynced_files())?;
    let synced = File::open(&path).and_then(|file| instar_env::file::sync_all(&file));
    synced.map_err(|error| DataDirError::Io { path, error })
}

/// Atomically creates a member in a directory that has none.
pub(crate) fn create_atomically(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: path.to_owned(), error };
    create_directory(path).map_err(failed)?;
    let _lock = lock(path)?;
    if read_identity(&path.join(MEMBER))?.is_some() {
        return Err(DataDirError::Taken(path.to_owned()));
    }
    create_member(path, identity, fill)
}

/// Copies a file with mode 0600, and syncs the copy.
pub(crate) fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    let mut from = File::open(from)?;
    let mut to = create_private(to)?;
    io::copy(&mut from, &mut to)?;
    to.sync_all()
}

/// Reads and verifies the initial state machine. With a damaged one, the member would start but
/// never serve.
pub(crate) fn first_machine(member: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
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
        _ => Err(DataDirError::Damaged { path, reason: "its checksum is wrong".to_owned() }),
    }
}

/// Writes the initial state machine atomically.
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

/// Creates `member`, and cleans up on failure.
fn create_member(
    path: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: path.to_owned(), error };
    let member = path.join(MEMBER);
    let is_prepared = member.try_exists().map_err(failed)?;
    let unfinished = if is_prepared { &member } else { path }.join(UNFINISHED);
    ignore_not_found(fs::remove_dir_all(path.join(UNFINISHED))).map_err(failed)?;
    prepared::undo_move_in(&member).map_err(failed)?;
    if let Err(error) = build_member(&unfinished, identity, fill) {
        // Report the first error. The next start removes any leftovers.
        drop(fs::remove_dir_all(&unfinished));
        return Err(error);
    }
    if is_prepared {
        return prepared::move_in(&member).map_err(failed);
    }
    fs::rename(&unfinished, &member).map_err(failed)?;
    sync_directory(&member).map_err(failed)
}

/// Writes a member's files durably to a directory with a temporary name.
fn build_member(
    unfinished: &Path,
    identity: &Identity,
    fill: impl FnOnce(&Path) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: unfinished.to_owned(), error };
    // If this directory exists, it is left over from a crash.
    ignore_not_found(fs::remove_dir_all(unfinished)).map_err(failed)?;
    create_private_directory(unfinished).map_err(failed)?;
    fill(unfinished)?;
    etcd_fence::create(&unfinished.join(etcd_fence::WAL)).map_err(failed)?;
    etcd_fence::create_placeholder(unfinished).map_err(failed)?;
    write_identity(unfinished, identity).map_err(failed)
}

/// The lock of a data directory.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    /// Unlocks explicitly: a child that another thread has just forked shares the descriptor until
    /// it calls exec.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "failed to unlock the data directory; closing it releases the lock");
        }
    }
}

/// Locks the directory itself, so no lock file is needed.
pub(crate) fn lock(path: &Path) -> Result<Lock, DataDirError> {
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

fn decode(bytes: &[u8]) -> Result<Identity, HeaderError> {
    if bytes.len() != IDENTITY_BYTES || !bytes.starts_with(MAGIC) {
        return Err(HeaderError::Invalid("it is not an Instar identity file"));
    }
    let (content, sum) = bytes.split_at(IDENTITY_BYTES - 8);
    if xxh3_64(content).to_le_bytes() != sum {
        return Err(HeaderError::Invalid("its checksum is wrong"));
    }
    let number = |at: usize| {
        let bytes = content.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map(u64::from_le_bytes).ok_or(HeaderError::Invalid("it is too short"))
    };
    if content[8..12] != VERSION.to_le_bytes() {
        return Err(HeaderError::UnsupportedVersion);
    }
    let incarnation = content.get(28..44).and_then(|bytes| bytes.try_into().ok());
    Ok(Identity {
        cluster_id: number(12)?,
        member_id: number(20)?,
        incarnation: incarnation.ok_or(HeaderError::Invalid("it is too short"))?,
    })
}
