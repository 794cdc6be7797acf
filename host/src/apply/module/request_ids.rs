//! Remembers the results of calls that have a request ID, so that a repeat is not applied again.
//!
//! A module has three kinds of row for this: the records, their order by time, and their total size.
//! Later calls delete the records that are old enough, so no task is needed.
//!
//! Invariant: no record is deleted before `MODULE_REQUEST_ID_MS`. A full table rejects new IDs.

use std::ops::ControlFlow;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use instar_config::limits::{MODULE_REQUEST_ID_MS, MODULE_REQUEST_TABLE_BYTES};
use instar_env::Bug;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::after_prefix;
use proto::instar::kv::Identity;
use proto::instar::log::{CallRecord, CallRecordSize};

use super::commands::{REQUEST, REQUEST_BY_TIME, REQUEST_SIZE, prefix};
use super::target::Target;
use crate::apply::command::{Failed, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, reject};
use crate::apply::host_table;

/// What a record counts for besides its result: about the size of its two rows.
const OVERHEAD_BYTES: u64 = 128;
/// The old records that one call deletes. With more than one, the table shrinks after a burst.
const DELETED_AT_ONCE: usize = 4;

/// Identifies a list of byte strings. A client cannot find two lists with the same one.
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
    module: &'a str,
    /// Of the user and the ID, so that no user gets another's results.
    id: Fingerprint,
    /// Of the procedure and its argument.
    content: Fingerprint,
}

impl<'a> Request<'a> {
    pub fn of(
        module: &'a str,
        target: Target<'_>,
        argument: &[u8],
        identity: Option<&Identity>,
    ) -> Option<Self> {
        let user = identity.map_or("", |identity| identity.user.as_str());
        let id = fingerprint(&[user.as_bytes(), target.request_id?.as_bytes()]);
        Some(Request { module, id, content: fingerprint(&[target.procedure.as_bytes(), argument]) })
    }

    fn key(&self, tag: u8, rest: &[u8]) -> Vec<u8> {
        [&prefix(tag, self.module), rest].concat()
    }

    /// The result of the call, if it has been applied.
    pub fn first_result(&self, tables: &impl Tables) -> Result<Option<Bytes>, Failed> {
        match host_table::row::<CallRecord>(tables, &self.key(REQUEST, &self.id))? {
            Some(record) if record.content != self.content[..] => {
                let message = "this request ID was used for another procedure or argument: give \
                               each call its own ID";
                Err(reject(INVALID_ARGUMENT, message).into())
            }
            _ if Bug::RequestIdIgnored.is_planted() => Ok(None),
            record => Ok(record.map(|record| record.result)),
        }
    }

    /// Records the result at replicated time `now_ms`.
    pub fn record(&self, overlay: &mut Overlay, result: &Bytes, now_ms: u64) -> Result<(), Failed> {
        let limit = MODULE_REQUEST_TABLE_BYTES;
        let size_key = self.key(REQUEST_SIZE, &[]);
        let stored = host_table::row::<CallRecordSize>(overlay, &size_key)?;
        let mut used = stored.map_or(0, |size| size.bytes);
        let mut deleted = 0;
        while (deleted < DELETED_AT_ONCE || used >= limit)
            && let Some(bytes) = self.delete_oldest(overlay, now_ms)?
        {
            used = used.saturating_sub(bytes);
            deleted += 1;
        }
        if used >= limit {
            let message = format!(
                "the module {:?} keeps {} MiB of results for the request IDs of the last {} \
                 minutes, which is the limit: retry later, or call it without an ID",
                self.module,
                limit >> 20,
                MODULE_REQUEST_ID_MS / 60_000
            );
            return Err(reject(RESOURCE_EXHAUSTED, message).into());
        }
        let bytes = OVERHEAD_BYTES + result.len() as u64;
        let record =
            CallRecord { content: Bytes::copy_from_slice(&self.content), result: result.clone() };
        let by_time = self.key(REQUEST_BY_TIME, &[&now_ms.to_be_bytes()[..], &self.id].concat());
        let size = |bytes| CallRecordSize { bytes }.encode_to_vec();
        overlay.put(HOST_TABLE, &self.key(REQUEST, &self.id), &record.encode_to_vec())?;
        overlay.put(HOST_TABLE, &by_time, &size(bytes))?;
        Ok(overlay.put(HOST_TABLE, &size_key, &size(used + bytes))?)
    }

    /// Deletes the oldest record if it is old enough, and returns its size.
    fn delete_oldest(
        &self,
        overlay: &mut Overlay,
        now_ms: u64,
    ) -> Result<Option<u64>, StorageError> {
        let start = self.key(REQUEST_BY_TIME, &[]);
        let mut oldest = None;
        overlay.scan(HOST_TABLE, &start, &after_prefix(&start), false, &mut |key, value| {
            oldest = Some((key.to_vec(), CallRecordSize::decode(value)));
            ControlFlow::Break(())
        })?;
        let Some((key, size)) = oldest else { return Ok(None) };
        let (Some((time_ms, id)), Ok(size)) = (key[start.len()..].split_first_chunk(), size) else {
            return Err(StorageError::corrupt("the modules' request IDs", "a row is malformed"));
        };
        if now_ms.saturating_sub(u64::from_be_bytes(*time_ms)) <= MODULE_REQUEST_ID_MS {
            return Ok(None);
        }
        overlay.delete(HOST_TABLE, &self.key(REQUEST, id))?;
        overlay.delete(HOST_TABLE, &key)?;
        Ok(Some(size.bytes))
    }
}
