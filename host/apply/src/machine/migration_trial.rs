//! Runs a whole migration on a private copy of a state, and measures it.
//!
//! The copy is the state's view with the writes in memory. A migration that outgrows that starts again
//! on a copy on disk.
//!
//! Invariants:
//! - The state is never written.
//! - The copy on disk stays within the disk's budget, and is deleted with its [`Trial`].

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_runtime::{Machine, Migrated, StepError};
use instar_storage::budget::Purpose;
use instar_storage::snapshot::{self, READ_ONCE_EXTENSION};
use instar_storage::{
    Rebuild, State, StorageError, TableKind, TableSpec, Tables, View, Writes,
    create_private_directory, unsynced_files,
};
use xxhash_rust::xxh3::Xxh3;

use super::migration;
use super::whole_state::{Progress, Unproven, in_steps};
use crate::limits::FRESH_STATE_CACHE_BYTES;

/// What a row in memory takes beside its key and value.
const ROW_OVERHEAD_BYTES: u64 = 64;

/// Where the copy may be.
#[derive(Debug, Clone)]
pub struct Room {
    pub memory_bytes: u64,
    /// It is created when it is needed, and deleted afterwards.
    pub directory: PathBuf,
}

/// The migration to try.
pub struct Plan<'a> {
    /// With no table locked.
    pub machine: &'a Machine,
    pub from_schema: u32,
    /// Empty unless the migration has begun.
    pub cursor: Bytes,
}

/// The measurements of a migration. The times exclude storing its writes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    pub steps: u64,
    pub took: Duration,
    pub longest: Duration,
    /// XXH3-64 of all that was written.
    pub digest: u64,
    /// The keys and values of all writes.
    pub written_bytes: u64,
    /// By how much they make the rows larger.
    pub growth_bytes: i64,
}

/// A migration that has ended.
pub struct Trial {
    /// The migrated state.
    pub view: Arc<View>,
    pub measured: Measured,
    _copy: Option<DiskCopy>,
}

/// Runs a migration to its end. An invalid row fails it.
pub fn run(
    plan: &Plan<'_>,
    view: &Arc<View>,
    room: &Room,
    progress: Progress<'_>,
) -> Result<Trial, Unproven> {
    let tables = &plan.machine.description().tables;
    let mut left = room.memory_bytes;
    let in_memory = |view: &View, writes: Writes| {
        let bytes = writes.bytes() as u64 + ROW_OVERHEAD_BYTES * writes.rows().count() as u64;
        let Some(rest) = left.checked_sub(bytes) else { return Ok(None) };
        left = rest;
        Ok(Some(view.with_writes(&writes)))
    };
    if let Some((view, measured)) = migrate(plan, view.with_tables(tables), progress, in_memory)? {
        return Ok(Trial { view, measured, _copy: None });
    }
    let no_room = |why: &dyn std::fmt::Display| {
        Unproven::Incomplete(format!("the migration needs a copy of the state on disk: {why}"))
    };
    let mut copy = DiskCopy::of(view, tables, &room.directory).map_err(|why| no_room(&why))?;
    let start = copy.state.view();
    match migrate(plan, start, progress, |_, writes| copy.commit(writes)) {
        Ok(Some((view, measured))) => Ok(Trial { view, measured, _copy: Some(copy) }),
        Ok(None) => unreachable!("the copy on disk keeps the writes, or fails"),
        Err(Unproven::Local(failure)) => Err(no_room(&failure)),
        Err(other) => Err(other),
    }
}

/// `keep` stores the writes of a step, and returns the view after them. `None`, from both, means that
/// there is no room for them.
fn migrate(
    plan: &Plan<'_>,
    start: Arc<View>,
    progress: Progress<'_>,
    mut keep: impl FnMut(&View, Writes) -> Result<Option<Arc<View>>, StorageError>,
) -> Result<Option<(Arc<View>, Measured)>, Unproven> {
    let Plan { machine, from_schema, cursor } = plan;
    let what = format!("its migration from schema {from_schema}");
    in_steps(machine, &start, &what, progress, |after_step| {
        let (mut view, mut cursor) = (start.clone(), cursor.clone());
        let (mut measured, mut digest) = (Measured::default(), Xxh3::new());
        loop {
            let started = Instant::now();
            let mut step = migration::step(machine, *from_schema, &cursor, &view, true)?;
            digest.update(&step.overlay.finish_entry().to_le_bytes());
            let took = started.elapsed();
            let writes = step.overlay.into_writes();
            measured.add(took, &view, &writes)?;
            let Some(next) = keep(&view, writes)? else { return Ok(None) };
            view = next;
            match step.migrated {
                Migrated::More(next) => cursor = next,
                Migrated::Done => {
                    return Ok(Some((view, Measured { digest: digest.digest(), ..measured })));
                }
            }
            if after_step(step.page_rows).is_break() {
                return Err(StepError::Interrupted);
            }
        }
    })
}

impl Measured {
    fn add(&mut self, took: Duration, before: &View, writes: &Writes) -> Result<(), StorageError> {
        self.steps += 1;
        self.took += took;
        self.longest = self.longest.max(took);
        self.written_bytes += writes.bytes() as u64;
        for (table, key, value) in writes.rows() {
            let bytes = |value: &[u8]| (key.len() + value.len()) as i64;
            before.get(table, key, &mut |replaced| self.growth_bytes -= bytes(replaced))?;
            self.growth_bytes += value.map_or(0, |value| bytes(value));
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

struct DiskCopy {
    state: State,
    /// Dropped after the state.
    _directory: TemporaryDirectory,
}

impl DiskCopy {
    fn of(view: &View, tables: &[TableSpec], path: &Path) -> Result<Self, CopyError> {
        create_private_directory(path)?;
        let directory = TemporaryDirectory(path.to_owned());
        view.budget().make_room(view.size().needed_bytes())?;
        let rows = path.join("rows").with_extension(READ_ONCE_EXTENSION);
        snapshot::write(view, &rows)?;
        State::replace(path, &rows)?;
        fs::remove_file(rows)?;
        let derived =
            Vec::from_iter(tables.iter().filter(|it| it.kind == TableKind::Derived).cloned());
        let files = view.budget().opener(&unsynced_files(), Purpose::Optional);
        let mut state = State::open_with_cache(
            path,
            &files,
            &derived,
            FRESH_STATE_CACHE_BYTES..=FRESH_STATE_CACHE_BYTES,
        )?;
        state.declare(tables)?;
        state.rebuild(|_| Ok::<_, StorageError>(Rebuild::copied(view)))?;
        Ok(Self { state, _directory: directory })
    }

    fn commit(&mut self, writes: Writes) -> Result<Option<Arc<View>>, StorageError> {
        let applied_state = self.state.view().applied_state().clone();
        self.state.commit(writes, applied_state)?;
        // Only a checkpoint frees overwritten pages.
        if self.state.is_cache_filling() {
            self.state.persist()?;
        }
        Ok(Some(self.state.view()))
    }
}

struct TemporaryDirectory(PathBuf);

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, path = ?self.0, "cannot remove the copy of a dry run");
            }
            _ => {}
        }
    }
}
