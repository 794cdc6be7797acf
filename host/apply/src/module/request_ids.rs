//! Remembers the results of calls that have a request ID, so that a repeat is not applied again.
//!
//! Each module has three kinds of row for this: the records, an index of them by time, and their
//! total sizes, for the module and for each user. Later calls delete old records. In environments
//! in which request IDs expire, a timer deletes them too.
//!
//! Invariant: a record is kept for at least `MODULE_REQUEST_ID_MS`. A full table rejects new IDs
//! instead of evicting.

use std::ops::ControlFlow;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use instar_config::ModuleRules;
use instar_env::Bug;
use instar_runtime::Timer;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::after_prefix;
use proto::instar::kv::Identity;
use proto::instar::log::{CallRecord, CallRecordSize};

use super::commands::{REQUEST, REQUEST_BY_TIME, REQUEST_SIZE, prefix};
use super::target::Target;
use super::timers;
use crate::command::{Failed, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, reject};
use crate::host_table;
use crate::limits::{
    MODULE_REMOVED_BYTES, MODULE_REMOVED_ROWS, MODULE_REQUEST_ID_MS, MODULE_REQUEST_TABLE_BYTES,
};

/// The module's timer with which the host deletes expired records. The module never sees it.
pub(super) const TIMER: &[u8] = b"instar.request-ids";
/// How long an expired record may remain. The delay lets one log entry delete many records.
const TIMER_DELAY_MS: u64 = 10_000;
/// What a record counts for besides its result: about the size of its two rows.
const OVERHEAD_BYTES: u64 = 128;
/// The old records that one call deletes. With more than one, the table shrinks after a burst.
const DELETED_AT_ONCE: usize = 4;

/// A collision-resistant hash of a list of byte strings.
pub type Fingerprint = [u8; 16];

pub fn fingerprint(parts: &[&[u8]]) -> Fingerprint {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let digest = context.finish();
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// A call that has a request ID.
pub(crate) struct Request<'a> {
    table: Table<'a>,
    /// The fingerprint of the user and the ID, so that no user gets another's results.
    id: Fingerprint,
    /// The fingerprint of the procedure and its argument.
    content: Fingerprint,
    /// The fingerprint of the user. `None` in an environment in which request IDs do not expire.
    user: Option<Fingerprint>,
}

impl<'a> Request<'a> {
    pub fn of(
        module: &'a str,
        target: Target<'_>,
        argument: &[u8],
        identity: Option<&Identity>,
        rules: &ModuleRules,
    ) -> Option<Self> {
        let user = identity.map_or("", |identity| identity.user.as_str()).as_bytes();
        Some(Request {
            table: Table(module),
            id: fingerprint(&[user, target.request_id?.as_bytes()]),
            content: fingerprint(&[target.procedure.as_bytes(), argument]),
            user: rules.expires_request_ids.then(|| fingerprint(&[user])),
        })
    }

    /// The result of the call, if it has been applied.
    pub fn first_result(&self, tables: &impl Tables, now_ms: u64) -> Result<Option<Bytes>, Failed> {
        let key = self.table.key(REQUEST, &self.id);
        let Some(record) = host_table::row::<CallRecord>(tables, &key)? else { return Ok(None) };
        if self.user.is_some() && self.table.has_expired(tables, &record, now_ms)? {
            return Ok(None);
        }
        if record.content != self.content[..] {
            let message = "this request ID was used for another procedure or argument: give each \
                           call its own ID";
            return Err(reject(INVALID_ARGUMENT, message).into());
        }
        Ok(if Bug::RequestIdIgnored.is_planted() { None } else { Some(record.result) })
    }

    /// Records the result at replicated time `now_ms`.
    pub fn record(&self, overlay: &mut Overlay, result: &Bytes, now_ms: u64) -> Result<(), Failed> {
        let table = self.table;
        let mut used = table.size(overlay, &[])?;
        let mut deleted = 0;
        while (deleted < DELETED_AT_ONCE || self.is_full(overlay, used)?)
            && let Some(bytes) = table.delete_oldest(overlay, now_ms)?
        {
            used = used.saturating_sub(bytes);
            deleted += 1;
        }
        if self.is_full(overlay, used)? {
            return Err(reject(RESOURCE_EXHAUSTED, self.why_full()).into());
        }
        let record = CallRecord {
            content: Bytes::copy_from_slice(&self.content),
            result: result.clone(),
            time_ms: self.user.map(|_| now_ms),
        };
        let size = CallRecordSize {
            bytes: OVERHEAD_BYTES + result.len() as u64,
            user: self.user.map_or_else(Bytes::new, |user| Bytes::copy_from_slice(&user)),
        };
        let by_time = table.key(REQUEST_BY_TIME, &[&now_ms.to_be_bytes()[..], &self.id].concat());
        overlay.put(HOST_TABLE, &table.key(REQUEST, &self.id), &record.encode_to_vec())?;
        overlay.put(HOST_TABLE, &by_time, &size.encode_to_vec())?;
        table.set_size(overlay, &[], used + size.bytes)?;
        if let Some(user) = &self.user {
            table.set_size(overlay, user, table.size(overlay, user)? + size.bytes)?;
            if timers::read(overlay, table.0, TIMER)?.is_none() {
                table.set_timer(overlay, now_ms)?;
            }
        }
        Ok(())
    }

    /// Whether this user may store no more results. Other users' results count at half their size,
    /// so a single user can use the whole limit, and still leaves room for the next user.
    fn is_full(&self, tables: &impl Tables, all: u64) -> Result<bool, StorageError> {
        let own = self.user.map_or(Ok(all), |user| self.table.size(tables, &user))?;
        Ok(own + all.saturating_sub(own) / 2 >= MODULE_REQUEST_TABLE_BYTES)
    }

    fn why_full(&self) -> String {
        let module = self.table.0;
        let minutes = MODULE_REQUEST_ID_MS / 60_000;
        let kept = match self.user {
            Some(_) => "as many results as one user may have".to_owned(),
            None => format!("{} MiB of results", MODULE_REQUEST_TABLE_BYTES >> 20),
        };
        format!(
            "the module {module:?} keeps {kept} for the request IDs of the last {minutes} minutes, \
             which is the limit: retry later, or call it without an ID"
        )
    }
}

/// Handles [`TIMER`]: deletes as many expired records as one entry may.
pub(super) fn delete_expired(
    overlay: &mut Overlay,
    module: &str,
    now_ms: u64,
) -> Result<(), StorageError> {
    let table = Table(module);
    let mut bytes = 0;
    for _ in 0..MODULE_REMOVED_ROWS {
        let Some(deleted) = table.delete_oldest(overlay, now_ms)? else { break };
        bytes += deleted;
        if bytes >= MODULE_REMOVED_BYTES as u64 {
            break;
        }
    }
    table.set_size(overlay, &[], table.size(overlay, &[])?.saturating_sub(bytes))?;
    table.set_timer(overlay, now_ms)
}

/// What a module's records count towards their limit.
pub(super) fn size(tables: &impl Tables, module: &str) -> Result<u64, StorageError> {
    Table(module).size(tables, &[])
}

fn is_old(time_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(time_ms) > MODULE_REQUEST_ID_MS
}

/// The rows of the module with this name.
#[derive(Clone, Copy)]
struct Table<'a>(&'a str);

/// A row of the order by time.
struct Listed {
    key: Vec<u8>,
    time_ms: u64,
    id: Vec<u8>,
    size: CallRecordSize,
}

impl Table<'_> {
    fn key(self, tag: u8, rest: &[u8]) -> Vec<u8> {
        [&prefix(tag, self.0), rest].concat()
    }

    /// The size of one user's records, or of all if `user` is empty.
    fn size(self, tables: &impl Tables, user: &[u8]) -> Result<u64, StorageError> {
        let stored = host_table::row::<CallRecordSize>(tables, &self.key(REQUEST_SIZE, user))?;
        Ok(stored.map_or(0, |size| size.bytes))
    }

    fn set_size(self, overlay: &mut Overlay, user: &[u8], bytes: u64) -> Result<(), StorageError> {
        let key = self.key(REQUEST_SIZE, user);
        if bytes == 0 {
            return overlay.delete(HOST_TABLE, &key);
        }
        overlay.put(HOST_TABLE, &key, &CallRecordSize { bytes, user: Bytes::new() }.encode_to_vec())
    }

    /// The oldest record from `from_ms` on.
    fn oldest(self, tables: &impl Tables, from_ms: u64) -> Result<Option<Listed>, StorageError> {
        let prefix = self.key(REQUEST_BY_TIME, &[]);
        let start = self.key(REQUEST_BY_TIME, &from_ms.to_be_bytes());
        let mut oldest = None;
        tables.scan(HOST_TABLE, &start, &after_prefix(&prefix), false, &mut |key, value| {
            oldest = Some((key.to_vec(), CallRecordSize::decode(value)));
            ControlFlow::Break(())
        })?;
        let Some((key, size)) = oldest else { return Ok(None) };
        let (Some((time_ms, id)), Ok(size)) = (key[prefix.len()..].split_first_chunk(), size)
        else {
            return Err(StorageError::corrupt("the modules' request IDs", "a row is malformed"));
        };
        Ok(Some(Listed { time_ms: u64::from_be_bytes(*time_ms), id: id.to_vec(), size, key }))
    }

    /// Records that were written in an earlier environment have no timestamp. They all expire when the newest does.
    fn has_expired(
        self,
        tables: &impl Tables,
        record: &CallRecord,
        now_ms: u64,
    ) -> Result<bool, StorageError> {
        if let Some(time_ms) = record.time_ms {
            return Ok(is_old(time_ms, now_ms));
        }
        let first_valid = self.oldest(tables, now_ms.saturating_sub(MODULE_REQUEST_ID_MS))?;
        Ok(first_valid.is_none_or(|listed| !listed.size.user.is_empty()))
    }

    /// Deletes the oldest record if it is old enough. Returns its size, which the caller must
    /// subtract from that of all records.
    fn delete_oldest(
        self,
        overlay: &mut Overlay,
        now_ms: u64,
    ) -> Result<Option<u64>, StorageError> {
        let oldest = self.oldest(overlay, 0)?.filter(|listed| is_old(listed.time_ms, now_ms));
        let Some(Listed { key, time_ms, id, size }) = oldest else { return Ok(None) };
        let record_key = self.key(REQUEST, &id);
        let record = host_table::row::<CallRecord>(overlay, &record_key)?;
        let is_used_again = record.and_then(|it| it.time_ms).is_some_and(|it| it != time_ms);
        if !is_used_again {
            overlay.delete(HOST_TABLE, &record_key)?;
        }
        overlay.delete(HOST_TABLE, &key)?;
        if !size.user.is_empty() {
            let left = self.size(overlay, &size.user)?.saturating_sub(size.bytes);
            self.set_size(overlay, &size.user, left)?;
        }
        Ok(Some(size.bytes))
    }

    /// Sets the timer for the oldest record, if there is one.
    fn set_timer(self, overlay: &mut Overlay, now_ms: u64) -> Result<(), StorageError> {
        let Some(Listed { time_ms, .. }) = self.oldest(overlay, 0)? else { return Ok(()) };
        let after_ms = if is_old(time_ms, now_ms) {
            0
        } else {
            time_ms + MODULE_REQUEST_ID_MS + TIMER_DELAY_MS - now_ms
        };
        let timer = Timer { after_ms, every_ms: 0, payload: Bytes::new() };
        timers::write(overlay, self.0, TIMER, Some(timer), now_ms)
    }
}
