//! An etcd data directory during a *take-over*, which converts it in place to Instar's format. The *fence* is
//! what keeps etcd from starting in the directory (`etcd_fence`).
//!
//! ```text
//! member/takeover/record    what the member has promised in the election
//! member/takeover/N/        a data directory with a state that the cluster may start from
//! member/etcd-backup/       etcd's `snap` and `wal` directories, once they are fenced
//! ```
//!
//! Invariants:
//! - At every moment, etcd finds either all of its files or the fence.
//! - [`TakeoverDir::lock`] tests each kind of file operation that later steps need. A directory that does not
//!   allow one is therefore rejected before the fence is set, while etcd can still use it.
//! - Each step can be repeated after a crash, and [`TakeoverDir::lock`] finishes an interrupted
//!   fencing.
//! - The record exists from just before the fence is set until the member has an identity file. `etcd-backup`
//!   is read only during that time, so a member that later loses its state never falls back to etcd's stale
//!   data.
//!
//! The record is a `TakeoverRecord` and its checksum (8 bytes): the member's vote, and the state that it has accepted.
//! The chosen state's files are renamed into `member`, `identity` last. The new log begins after etcd's last entry.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use prost::Message;
use proto::instar::peer::TakeoverRecord;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use xxhash_rust::xxh3::xxh3_64;

use crate::data_dir::{
    self, FIRST_MACHINE, IDENTITY, LOG, Lock, MACHINES, MEMBER, STATE, TAKEOVER, ignore_not_found,
};
pub use crate::etcd_fence::FENCE;
use crate::etcd_fence::{self, SNAP, WAL};
use crate::file::{rename_durably, sync_directory};
use crate::private::{create_private, create_private_directory};
use crate::{DataDir, DataDirError, prepared};

const RECORD: &str = "record";
pub(crate) const BACKUP: &str = "etcd-backup";
/// A file that exists only for a moment. etcd ignores this extension.
const PROBE: &str = "instar-probe.tmp";

/// The locked data directory of an etcd member.
pub struct TakeoverDir {
    member: PathBuf,
    /// etcd's WAL directory, and where its files are moved to.
    wal: PathBuf,
    wal_backup: PathBuf,
    _lock: Lock,
}

impl TakeoverDir {
    /// Whether a data directory is etcd's, or its take-over is unfinished.
    pub fn is_needed(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
        // An installer may have created etcd's directories. After an error they may have its files.
        if matches!(prepared::first_data(&data_dir.join(MEMBER)), Ok(None))
            && wal_dir.is_none_or(|it| matches!(etcd_fence::has_etcds_log(it), Ok(false)))
        {
            return false;
        }
        let has = |name| data_dir.join(MEMBER).join(name).exists();
        let has_snap = etcd_fence::has_etcds_snap(&data_dir.join(MEMBER));
        let is_etcds = (has_snap || has(WAL)) && !has(LOG) && !has(BACKUP);
        let has_only_fence = !has_snap && data_dir.join(MEMBER).join(WAL).join(FENCE).exists();
        !DataDir::exists(data_dir) && (has(TAKEOVER) || is_etcds && !has_only_fence)
    }

    /// Locks the directory. `wal_dir` is the value of `--wal-dir`.
    pub fn lock(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, DataDirError> {
        let member = data_dir.join(MEMBER);
        let lock = data_dir::lock(data_dir)?;
        let wal = wal_dir.map_or_else(|| member.join(WAL), Path::to_owned);
        let wal_backup = wal_backup(&member, &wal, can_move(&wal, &member)?);
        let directory = Self { member, wal, wal_backup, _lock: lock };
        if directory.is_fenced() {
            directory.fence()?
        } else {
            directory.check(wal_dir.is_some())?
        }
        Ok(directory)
    }

    /// Makes those checks of `lock` that change no file, so etcd may be running.
    pub fn inspect(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        let member = data_dir.join(MEMBER);
        let wal = wal_dir.map_or_else(|| member.join(WAL), Path::to_owned);
        let wal_backup = wal_backup(&member, &wal, is_on_same_mount(&wal, &member)?);
        check_layout(&member, &wal_backup, is_on_same_mount)
    }

    /// Fails if the fence could not be completed, or the log not be moved to `--wal-dir`.
    fn check(&self, moves_log: bool) -> Result<(), DataDirError> {
        check_layout(&self.member, &self.wal_backup, can_move)?;
        // These get a fence or the backup, and need only be writable.
        for directory in [&self.member, &self.member.join(WAL), &self.wal_backup] {
            can_move(directory, &self.member)?;
        }
        if moves_log {
            let link = self.member.join(PROBE).with_extension("link");
            let remove = || ignore_not_found(fs::remove_file(&link));
            remove()
                .and_then(|()| symlink(LOG, &link))
                .and_then(|()| remove())
                .map_err(self.failed())?;
        }
        Ok(())
    }

    pub fn is_fenced(&self) -> bool {
        self.wal.join(FENCE).exists() && self.record_path().exists()
    }

    /// The current places of etcd's `snap` and WAL directories.
    pub fn etcd_directories(&self) -> (PathBuf, PathBuf) {
        if self.is_fenced() {
            (self.backup().join(SNAP), self.wal_backup.clone())
        } else {
            (self.member.join(SNAP), self.wal.clone())
        }
    }

    pub fn backup(&self) -> PathBuf {
        self.member.join(BACKUP)
    }

    /// Durably keeps etcd from running here, and moves its files to the backup.
    pub fn fence(&self) -> Result<(), DataDirError> {
        if !self.record_path().exists() {
            self.save(&TakeoverRecord::default())?;
        }
        let fence = || {
            etcd_fence::create(&self.wal)?;
            etcd_fence::create(&self.member.join(WAL))?;
            for directory in [&self.backup(), &self.wal_backup] {
                create_private_directory(directory)?;
                sync_directory(directory)?;
            }
            // If etcd was started after the fencing, it has created an empty `snap` of its own.
            if !self.backup().join(SNAP).exists() {
                rename_durably(&self.member.join(SNAP), &self.backup().join(SNAP))?;
            }
            for entry in fs::read_dir(&self.wal)? {
                let name = entry?.file_name();
                if etcd_fence::is_etcds_log(&name) {
                    rename_durably(&self.wal.join(&name), &self.wal_backup.join(&name))?;
                }
            }
            Ok(())
        };
        fence().map_err(self.failed())
    }

    /// The saved record, or an empty one if there is none yet.
    pub fn record(&self) -> Result<TakeoverRecord, DataDirError> {
        let path = self.record_path();
        let file = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
            read => read.map_err(self.failed())?,
        };
        let checked = file.split_last_chunk::<8>();
        let checked = checked.filter(|(record, sum)| xxh3_64(record).to_le_bytes() == **sum);
        let record = checked.and_then(|(record, _)| TakeoverRecord::decode(record).ok());
        record.ok_or(DataDirError::Damaged { path, reason: "its checksum is wrong".to_owned() })
    }

    /// Replaces the record, atomically and durably.
    pub fn save(&self, record: &TakeoverRecord) -> Result<(), DataDirError> {
        let path = self.record_path();
        let record = record.encode_to_vec();
        let save = || {
            create_private_directory(&self.member.join(TAKEOVER))?;
            sync_directory(&self.member.join(TAKEOVER))?;
            let mut file = create_private(&path.with_extension("new"))?;
            file.write_all(&[&record[..], &xxh3_64(&record).to_le_bytes()].concat())?;
            file.sync_all()?;
            rename_durably(&path.with_extension("new"), &path)
        };
        save().map_err(self.failed())
    }

    /// The data directory with this number.
    pub fn staged(&self, number: u64) -> Staged {
        Staged(self.member.join(TAKEOVER).join(number.to_string()))
    }

    /// Deletes all staged directories except those with these numbers.
    pub fn keep_staged(&self, numbers: &[u64]) -> Result<(), DataDirError> {
        let remove = || {
            for entry in fs::read_dir(self.member.join(TAKEOVER))? {
                let entry = entry?;
                let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number.is_some_and(|number| !numbers.contains(&number)) {
                    fs::remove_dir_all(entry.path())?;
                }
            }
            Ok(())
        };
        ignore_not_found(remove()).map_err(self.failed())
    }

    /// Leaves a directory that is not fenced as etcd left it.
    pub fn abandon(&self) -> Result<(), DataDirError> {
        if self.is_fenced() {
            Ok(())
        } else {
            ignore_not_found(fs::remove_dir_all(self.member.join(TAKEOVER))).map_err(self.failed())
        }
    }

    /// Makes the directory that a chosen record names this member's own.
    pub fn finish(self, record: &TakeoverRecord) -> Result<(), DataDirError> {
        assert!(record.is_chosen && self.is_fenced(), "a take-over finished too early");
        let staged = self.staged(record.directory).files();
        // The identity comes last: it makes this an ordinary data directory.
        for name in [FIRST_MACHINE, MACHINES, LOG, STATE, IDENTITY] {
            if !self.member.join(name).exists() {
                rename_durably(&staged.join(name), &self.member.join(name))
                    .map_err(self.failed())?;
            }
        }
        Ok(())
    }

    fn record_path(&self) -> PathBuf {
        self.member.join(TAKEOVER).join(RECORD)
    }

    fn failed(&self) -> impl FnOnce(io::Error) -> DataDirError {
        |error| DataDirError::Io { path: self.member.clone(), error }
    }
}

/// A data directory inside one that is being taken over.
#[derive(Clone, Debug)]
pub struct Staged(PathBuf);

impl Staged {
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The directory of the log and the state.
    pub fn files(&self) -> PathBuf {
        self.0.join(MEMBER)
    }

    pub fn state_file(&self) -> PathBuf {
        self.files().join(STATE)
    }

    pub fn first_machine(&self) -> Result<Vec<u8>, DataDirError> {
        let path = self.files().join(FIRST_MACHINE);
        let missing = DataDirError::Damaged { path, reason: "it is missing".to_owned() };
        data_dir::first_machine(&self.files())?.ok_or(missing)
    }
}

/// Where etcd's WAL files are moved to. A rename cannot cross file systems, and the default directory may be
/// a disk of its own.
fn wal_backup(member: &Path, wal: &Path, is_movable: bool) -> PathBuf {
    let is_apart = !is_movable || wal != member.join(WAL) || wal.join(BACKUP).exists();
    if is_apart { wal.join(BACKUP) } else { member.join(BACKUP).join(WAL) }
}

/// Fails unless etcd's files can be moved to the backup.
fn check_layout(
    member: &Path,
    wal_backup: &Path,
    can_move: fn(&Path, &Path) -> Result<bool, DataDirError>,
) -> Result<(), DataDirError> {
    let snap = member.join(SNAP);
    let is_movable = match fs::read_link(&snap) {
        Ok(target) => target.is_absolute(),
        Err(_) => can_move(&snap, member)?,
    };
    if !is_movable {
        return Err(DataDirError::Unmovable(snap));
    }
    if fs::read_dir(wal_backup).is_ok_and(|mut files| files.next().is_some()) {
        return Err(DataDirError::EarlierBackup(wal_backup.to_owned()));
    }
    Ok(())
}

/// Predicts `can_move` without a write. Before Linux 5.8, a bind mount looks like a directory.
fn is_on_same_mount(from: &Path, to: &Path) -> Result<bool, DataDirError> {
    let mount = |path: &Path| {
        let failed = |error| DataDirError::Io { path: path.to_owned(), error };
        let id = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).map(|it| it.stx_mnt_id);
        Ok::<_, DataDirError>((fs::metadata(path).map_err(failed)?.dev(), id.ok()))
    };
    Ok(!from.exists() || mount(from)? == mount(to)?)
}

/// Whether a file can be renamed from one directory, if that exists, into another. Fails unless both
/// are writable.
pub(crate) fn can_move(from: &Path, to: &Path) -> Result<bool, DataDirError> {
    if !from.exists() {
        return Ok(true);
    }
    let failed = |path: &Path, error| DataDirError::Io { path: path.to_owned(), error };
    let probe = from.join(PROBE);
    let moved = to.join(PROBE);
    create_private(&probe).map_err(|error| failed(from, error))?;
    let renamed = fs::rename(&probe, &moved);
    let removed = fs::remove_file(if renamed.is_ok() { moved } else { probe });
    removed.map_err(|error| failed(from, error))?;
    match renamed {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => Ok(false),
        Err(error) => Err(failed(to, error)),
    }
}
