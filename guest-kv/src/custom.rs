//! State machines that use this one as a library: implement [`Rules`], and pass the type to
//! [`export_machine!`](crate::export_machine). `instarctl machine new` creates such a crate.
//!
//! Such a state machine keeps the name `kv` and the built-in tables, so it can replace the built-in
//! state machine in a running cluster and be rolled back. Only its version distinguishes it from
//! the built-in one. It may add tables of its own: see [`Rules::TABLES`].

pub(crate) mod own_tables;
#[cfg(test)]
mod tests;

use crate::auth::permission;
use crate::maintenance::alarm;
use crate::module_writes::ModuleWrites;
use crate::mvcc::state::State;
use crate::mvcc::{index, listing, range, txn};
use crate::tables::{Answer, Tables};
use crate::wire::auth::Caller;
use crate::wire::request::{Op, Request, Span};
use crate::{
    Admission, Answered, Entry, Figure, KeyValue, Outcome, Progress, Rejection, RequestLimits,
    admission,
};

pub use self::own_tables::{
    Change, OWN_TABLES, OwnTable, for_each_key, migrate_keys, migrated_schema,
};
pub use crate::wire::request::{DeleteRange, Put};

/// What a state machine does differently from the built-in one. Every method defaults to the
/// built-in behaviour.
///
/// Every member runs these methods on the same log, so a result may depend only on the arguments:
/// keep nothing in statics.
pub trait Rules: Sized {
    /// Shown by `instarctl machine list`: up to 64 printable ASCII characters, without spaces.
    const VERSION: &'static str;

    /// Whether an outcome may be compact (see [`Tables::has_compact_outcomes`]). If this is false,
    /// a request can change at most 4 million keys, and every member builds every response. Set it
    /// to true unless [`Self::apply`] inspects the response or the events of an outcome.
    const COMPACT_OUTCOMES: bool = false;

    /// The durable tables that this state machine adds, with numbers from [`OWN_TABLES`]. Snapshots
    /// and backups include them. Adding a table needs a higher [`Self::SCHEMA`]. Once that schema
    /// is finalised, the table must stay in this list with the same number and name.
    const TABLES: &'static [OwnTable] = &[];

    /// The version of the contents of [`Self::TABLES`]: 0 if there are no tables, then 1, 2 and so
    /// on.
    ///
    /// A new table is empty and must not be written until `instarctl machine finalise`, so that a
    /// rollback is possible. That command starts [`Self::migrate`].
    const SCHEMA: u32 = 0;

    /// Runs one step of the migration from the schema `from` to [`Self::SCHEMA`]. Requests run only
    /// between steps, so a step should take no more than milliseconds. `cursor` is empty for the
    /// first step, and afterwards is the cursor that the previous step returned.
    ///
    /// Visit the keys in order with [`migrate_keys`], because [`Change::schema`] assumes that the
    /// cursor is the next key to migrate. An error stops the migration until a fixed state machine
    /// resumes it.
    fn migrate(_tables: &mut impl Tables, _from: u32, _cursor: &[u8]) -> Result<Progress, String> {
        Ok(Progress::Done)
    }

    /// Updates [`Self::TABLES`] after a key has changed. It is called in the same log entry for
    /// each put and each deleted key, including modules' writes and the keys of expired or revoked
    /// leases. It is not called for a key that the first migration has not reached yet.
    fn on_change(_tables: &mut impl Tables, _change: &Change<'_>) {}

    /// Runs one step of a consistency check of [`Self::TABLES`], after [`crate::check`].
    /// `machine test` and the dry run call it. `cursor` is as in [`Self::migrate`].
    fn check(_tables: &impl Tables, _cursor: &[u8]) -> Result<Progress, String> {
        Ok(Progress::Done)
    }

    /// Further gauges for `/metrics`.
    fn figures(_tables: &impl Tables) -> Vec<Figure> {
        Vec::new()
    }

    /// Decides whether a put may run, on its own or in the branch that a transaction takes. A
    /// rejection fails the whole request.
    ///
    /// It is called after the permission checks, and not for the writes of a module's `react`.
    fn check_put(_store: &Store<'_, impl Tables>, _put: &Put<'_>) -> Result<(), Rejection> {
        Ok(())
    }

    /// Like [`Self::check_put`], for a delete. It is not called for the keys of a lease that is
    /// revoked or expires.
    fn check_delete(
        _store: &Store<'_, impl Tables>,
        _delete: &DeleteRange<'_>,
    ) -> Result<(), Rejection> {
        Ok(())
    }

    /// Replaces [`crate::admit`]. The host skips it for plain puts, so it cannot enforce a rule.
    fn admit(request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection> {
        crate::admit(request, limits)
    }

    /// Replaces [`crate::apply`]. Call [`apply_checked`] for the commands that you do not handle.
    fn apply(tables: &mut impl Tables, entry: Entry<'_>) -> Outcome {
        apply_checked::<Self>(tables, entry)
    }

    /// Replaces [`crate::query`].
    fn query(
        tables: &impl Tables,
        answer: &mut impl Answer,
        request: &[u8],
    ) -> Result<Answered, Rejection> {
        crate::query(tables, answer, request)
    }
}

impl Rejection {
    /// For a request that is wrong whatever the store holds.
    pub fn invalid_argument(message: impl Into<String>) -> Self {
        Rejection { code: 3, message: message.into() }
    }

    /// For a request that the store's current contents do not allow.
    pub fn failed_precondition(message: impl Into<String>) -> Self {
        Rejection { code: 9, message: message.into() }
    }
}

/// The keys as they are before a request, and the user who sent it.
pub struct Store<'a, T> {
    tables: &'a T,
    state: State,
    caller: Caller<'a>,
}

impl<T: Tables> Store<'_, T> {
    /// Returns the tables, for reading [`Rules::TABLES`]. Those cover all keys only once
    /// [`migrated_schema`] returns [`Rules::SCHEMA`].
    pub fn tables(&self) -> &T {
        self.tables
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        index::newest(self.tables, key).is_some()
    }

    /// Calls `read` with a key's value and metadata. Returns `None` if the key does not exist.
    pub fn get<R>(&self, key: &[u8], read: impl FnOnce(KeyValue<'_>) -> R) -> Option<R> {
        let entry = index::newest(self.tables, key)?;
        Some(range::row(self.tables, &entry, |row| read(KeyValue::expect(row))))
    }

    /// Counts the keys in a range. `range_end` is as in etcd's requests: empty for `key` alone, and
    /// one zero byte for all keys from `key` on.
    pub fn count(&self, key: &[u8], range_end: &[u8]) -> u64 {
        listing::count(self.tables, &self.state, Span::new(key, range_end), self.state.end())
    }

    /// The authenticated user. `None` while authentication is off, and for a module's `call`.
    pub fn user(&self) -> Option<&str> {
        self.caller.identity.filter(|_| self.state.auth_enabled).map(|identity| identity.user)
    }
}

/// Applies a command like [`crate::apply`], unless `R` rejects one of its puts or deletes.
pub fn apply_checked<R: Rules>(tables: &mut impl Tables, entry: Entry<'_>) -> Outcome {
    let state = State::read(tables);
    let checked = authorised(tables, state, entry.command)
        .map_or(Ok(()), |(store, request)| check::<R>(&store, &request));
    match checked {
        Ok(()) => crate::apply(tables, entry),
        Err(rejection) => Outcome {
            response: Err(rejection),
            revision: state.header_revision(),
            events: Vec::new(),
            task_pending: state.compaction_pending,
        },
    }
}

/// Decodes a command. Returns `None` if [`crate::apply`] rejects it as invalid or not permitted, so
/// that a rule's response reveals nothing about keys that the caller may not write.
fn authorised<'a, T: Tables>(
    tables: &'a T,
    state: State,
    command: &'a [u8],
) -> Option<(Store<'a, T>, Request<'a>)> {
    let request = Request::parse(command).ok()?;
    admission::check(&request, u32::MAX).ok()?;
    alarm::check(&state, &request).ok()?;
    let (_, caller) = ModuleWrites::parse(command).ok()?;
    if state.auth_enabled {
        permission::check_caller(tables, &caller, &request).ok()?;
        permission::check_keys(tables, &caller, &request).ok()?;
    }
    Some((Store { tables, state, caller }, request))
}

fn check<R: Rules>(store: &Store<'_, impl Tables>, request: &Request<'_>) -> Result<(), Rejection> {
    match request {
        Request::Put(put) => R::check_put(store, put),
        Request::DeleteRange(delete) => R::check_delete(store, delete),
        Request::Txn(txns) => {
            let operations = txn::operations(store.tables, &store.state, txns)?;
            operations.into_iter().try_for_each(|operation| match operation {
                Op::Put(put) => R::check_put(store, put),
                Op::DeleteRange(delete) => R::check_delete(store, delete),
                _ => Ok(()),
            })
        }
        _ => Ok(()),
    }
}
