//! Lists a module's private rows and then its timers, in pages, for an operator.
//!
//! A page token is the tag of the next row in the host table, and that row's key or name.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_runtime::QueryError;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{StorageError, Tables};
use prost::Message;
use proto::after_prefix;
use proto::instar::log::ModuleTimer;
use proto::instar::v1::module_rows::{Row, Timer};
use proto::instar::v1::{ModuleRows, ModuleRowsRequest};

use super::commands::{ROW, TIMER, module_slot, prefix, unknown};
use crate::command::{INVALID_ARGUMENT, reject};
use crate::limits::{MODULE_LISTED_BYTES, MODULE_LISTED_ROWS, MODULE_LISTED_ROWS_DEFAULT};

/// Reads one page. `time_ms` is the replicated time.
///
/// # Errors
/// [`QueryError::Rejected`] for an unknown module or an invalid page token.
pub fn module_rows(
    tables: &impl Tables,
    request: &ModuleRowsRequest,
    time_ms: u64,
) -> Result<ModuleRows, QueryError> {
    let name = &request.name;
    module_slot(tables, name)?.ok_or_else(|| unknown(name))?;
    let (first_tag, first_key) = request.page_token.split_first().unwrap_or((&ROW, &[]));
    if ![ROW, TIMER].contains(first_tag) {
        return Err(
            reject(INVALID_ARGUMENT, "the page token is not one that a page returned").into()
        );
    }
    let limit = match request.limit as usize {
        0 => MODULE_LISTED_ROWS_DEFAULT,
        limit => limit.min(MODULE_LISTED_ROWS),
    };
    let mut page = ModuleRows::default();
    let mut found = Vec::new();
    let mut bytes = 0;
    for tag in [ROW, TIMER].into_iter().filter(|tag| tag >= first_tag) {
        let own = prefix(tag, name);
        let from = if tag == *first_tag { first_key.max(&request.prefix) } else { &request.prefix };
        let start = [&own, from].concat();
        let end = after_prefix(&[&own[..], &request.prefix].concat());
        if start >= end || !page.next_page_token.is_empty() {
            continue;
        }
        tables.scan(HOST_TABLE, &start, &end, false, &mut |key, value| {
            let key = &key[own.len()..];
            if found.len() == limit || bytes >= MODULE_LISTED_BYTES {
                page.next_page_token = [&[tag], key].concat().into();
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            found.push((tag, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })?;
    }
    for (tag, key, value) in found {
        if tag == ROW {
            page.rows.push(Row { key, value });
            continue;
        }
        let ModuleTimer { due_ms, every_ms, payload } = ModuleTimer::decode(value)
            .map_err(|error| StorageError::corrupt("the modules' timers", error))?;
        let due_in_ms = due_ms.saturating_sub(time_ms);
        page.timers.push(Timer { name: key, payload, due_in_ms, every_ms });
    }
    Ok(page)
}
