//! Turns redb's panics into errors.
//!
//! Damaged pages never reach redb (see `pages`). But a file can be inconsistent although all of its checksums
//! match, and redb then fails an assertion. Inside `guarded`, that panic becomes a one-line error that
//! reports a corrupt file. A failed assertion of this crate would be reported in the same way, so this crate
//! asserts outside `guarded` where it can.
//!
//! If redb panics again while it unwinds, Rust aborts the process. The panic hook prints the error
//! and exits before that happens.

use std::cell::Cell;
use std::ops::Deref;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use redb::Database;

use super::pages::VerifiedFile;
use super::revocable::RevocableFile;
use super::write_behind::WriteBehindFile;
use crate::StorageError;

/// Runs `work`, and reports a panic as a corrupt file.
pub(crate) fn guarded<T>(
    file: &str,
    work: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    without_report(work)
        .unwrap_or_else(|_| Err(StorageError::corrupt(file, "its content is inconsistent")))
}

/// Suspends `guarded` while `wait` blocks. The threads of a simulation share their thread-locals, so a panic
/// of another thread would otherwise go unreported during the wait.
pub(crate) fn unguarded<T>(wait: impl FnOnce() -> T) -> T {
    let outer = EXPECTED.replace(false);
    let result = wait();
    EXPECTED.set(outer);
    result
}

thread_local! {
    /// Whether a panic on this thread will be caught and turned into an error.
    static EXPECTED: Cell<bool> = const { Cell::new(false) };
    /// Whether such a panic is unwinding.
    static UNWINDING: Cell<bool> = const { Cell::new(false) };
}

/// The exit code after a double panic.
const EXIT_CODE: i32 = 1;

/// Runs `work`, and catches a panic without printing the usual message and backtrace.
pub(crate) fn without_report<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
    static QUIET_WHERE_EXPECTED: Once = Once::new();
    QUIET_WHERE_EXPECTED.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !EXPECTED.get() {
                report(info);
            } else if UNWINDING.replace(true) {
                eprintln!(
                    "error: a database file is damaged: its content is inconsistent; delete \
                     member/state.redb and start again to fetch the state from another member, \
                     or restore a backup"
                );
                std::process::exit(EXIT_CODE);
            }
        }));
    });
    let outer = EXPECTED.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    EXPECTED.set(outer);
    UNWINDING.set(false);
    result
}

/// A database whose `drop` does not panic, even if the file is damaged.
pub(crate) struct GuardedDatabase {
    database: Option<Database>,
    file: RevocableFile,
}

impl GuardedDatabase {
    pub(crate) fn new(database: Database, file: RevocableFile) -> Self {
        Self { database: Some(database), file }
    }

    /// The underlying file.
    pub(crate) fn file(&self) -> &WriteBehindFile {
        self.file.pages.unverified()
    }

    /// The same file with page verification, as redb reads it.
    pub(crate) fn pages(&self) -> &VerifiedFile {
        &self.file.pages
    }

    /// Leaves the file to another instance. Open read transactions stay usable.
    pub(crate) fn revoke_writes(&self) {
        self.file.revoke_writes();
    }
}

impl Deref for GuardedDatabase {
    type Target = Database;

    fn deref(&self) -> &Database {
        // Only `drop` takes the database out.
        self.database.as_ref().unwrap_or_else(|| unreachable!("the database is closed"))
    }
}

impl Drop for GuardedDatabase {
    fn drop(&mut self) {
        self.file.prepare_to_close();
        let database = self.database.take();
        if without_report(|| drop(database)).is_err() {
            tracing::warn!("failed to close a damaged database cleanly");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_becomes_an_error() {
        let damaged = guarded("state.redb", || -> Result<(), _> { panic!("invalid page") });
        let message = "state.redb is damaged or not Instar's: its content is inconsistent";
        assert_eq!(damaged.map_err(|error| error.to_string()), Err(message.to_owned()));
        // A nested guard leaves the outer one in effect.
        let nested = guarded("outer", || {
            let inner = guarded("inner", || -> Result<(), _> { panic!("quietly") });
            assert!(inner.is_err() && EXPECTED.get());
            Ok(())
        });
        assert_eq!(nested, Ok(()));
        assert!(!EXPECTED.get());
    }
}
