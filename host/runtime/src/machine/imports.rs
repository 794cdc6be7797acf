//! Host functions that a state machine imports, implemented on [`HostState`].
//!
//! Arguments are read in place in guest memory; only results are copied. Every call is charged fuel
//! for the host's work, before the work if its size is known. Otherwise the work stops at the first
//! row that the fuel does not cover. Any violation aborts the call.

mod special_scans;

use std::ops::ControlFlow;

use instar_config::logging;
use instar_storage::{Checksum, ChecksumRequest, StorageError, TableKind};
use wasmtime::component::{Linker, WasmList, WasmStr};
use wasmtime::{Engine, StoreContextMut};

use super::abi;
use super::apply_instance::next_batch;
use super::codec::{Change, Decoder};
use super::host_state::{HostState, Source, Writable, check_value};
use super::outcome::UncheckedOutcome;
use super::wit_version::WitVersion;
use super::written::Written;
use crate::Fault;
use crate::engine::fuel::{PER_ROW_READ, PER_ROW_WRITTEN};
use crate::limits::{
    CHECKSUM_BYTES, CHECKSUM_ROWS, MACHINE_LOG_LINE_BYTES, PAGE_BYTES, RESERVED_BUFFER_BYTES,
};
use crate::sandbox::{Abort, charge, or_abort, spend};

type Cx<'a> = StoreContextMut<'a, HostState>;
type List = WasmList<u8>;

/// The most that the tag and the length of a row in a response take.
const FIELD_HEAD_BYTES: usize = 10;

/// Whether an instance is used to apply entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applies {
    /// It may wait for more entries, so its calls are asynchronous.
    Yes,
    No,
}

/// Creates a linker with the imports of all supported WIT versions.
pub(crate) fn linker(engine: &Engine, applies: Applies) -> wasmtime::Result<Linker<HostState>> {
    let mut linker = Linker::new(engine);
    for wit_version in WitVersion::ALL {
        add(&mut linker, wit_version, applies)?;
    }
    Ok(linker)
}

fn add(
    linker: &mut Linker<HostState>,
    wit_version: WitVersion,
    applies: Applies,
) -> wasmtime::Result<()> {
    let interface = |name| wit_version.interface(name);
    let mut tables = linker.instance(&interface("tables"))?;
    tables.func_wrap("get", get)?;
    if wit_version == WitVersion::V3 {
        tables.func_wrap("scan", scan)?;
        tables.func_wrap("count-at", count_at)?;
        tables.func_wrap("checksum", checksum)?;
    } else {
        tables.func_wrap("scan", special_scans::scan)?;
    }
    tables.func_wrap("count", count)?;
    tables.func_wrap("put", put)?;
    tables.func_wrap("delete", delete)?;
    tables.func_wrap("delete-range", delete_range)?;
    if wit_version != WitVersion::V1 {
        tables.func_wrap("write", write)?;
        let mut entries = linker.instance(&interface("entries"))?;
        match applies {
            Applies::Yes => {
                entries.func_wrap_async("next", |cx, ended| Box::new(next(cx, ended)))?;
                entries.func_wrap_async("begin", |cx, ()| Box::new(begin(cx)))?;
            }
            Applies::No => {
                entries.func_wrap("next", next_outside_apply)?;
                entries.func_wrap("begin", begin_outside_apply)?;
            }
        }
        entries.func_wrap("end", end)?;
        if wit_version == WitVersion::V3 {
            entries.func_wrap("has-compact-outcomes", has_compact_outcomes)?;
        }
    }
    let mut answer = linker.instance(&interface("answer"))?;
    answer.func_wrap("append", append)?;
    answer.func_wrap("append-rows", append_rows)?;
    answer.func_wrap("length", length)?;
    linker.instance(&interface("log"))?.func_wrap("write", write_log)
}

/// The fuel that an import may use before it must stop.
fn allowance(cx: &Cx) -> u64 {
    if cx.data().rules().imports_stop_at_limits { cx.data().call.fuel_left() } else { u64::MAX }
}

/// Charges for searching a table by keys of this size, whether or not a row is found.
fn charge_search(cx: &mut Cx, key_bytes: usize) -> wasmtime::Result<()> {
    let rules = cx.data().rules();
    spend(cx, rules.fuel_per_search + rules.fuel_per_search_byte * key_bytes as u64)
}

fn get(mut cx: Cx, (table, key): (u32, List)) -> wasmtime::Result<(Option<Vec<u8>>,)> {
    charge_search(&mut cx, key.len())?;
    let row = (|| {
        let (host, key) = (cx.data(), key.as_le_slice(&cx));
        host.kind(table)?;
        host.check_key(table, key)?;
        let mut row = None;
        host.tables()?.get(table, key, &mut |value| row = Some(value.to_vec()))?;
        Ok(row)
    })();
    let row = or_abort(&mut cx, row)?;
    charge(&mut cx, row.as_ref().map_or(0, |row| PER_ROW_READ + row.len() as u64))?;
    Ok((row,))
}

fn scan(
    mut cx: Cx,
    (table, start, end, limit, reverse): (u32, List, List, u32, bool),
) -> wasmtime::Result<(abi::Page,)> {
    charge_search(&mut cx, start.len() + end.len())?;
    let page = (|| {
        let host = cx.data();
        let start = start.as_le_slice(&cx);
        let end = end.as_le_slice(&cx);
        host.kind(table)?;
        let limit = if limit == 0 { u32::MAX } else { limit };
        let mut rows = Vec::new();
        let mut count = 0;
        let mut more = false;
        host.tables()?.scan(table, start, end, reverse, &mut |key, value| {
            if count == limit || rows.len() > PAGE_BYTES {
                more = true;
                return ControlFlow::Break(());
            }
            count += 1;
            push_row(&mut rows, key, value);
            ControlFlow::Continue(())
        })?;
        Ok((abi::Page { rows, more }, u64::from(count)))
    })();
    let (page, count) = or_abort(&mut cx, page)?;
    cx.data_mut().page_rows = cx.data().page_rows.max(count);
    charge(&mut cx, count * PER_ROW_READ + page.rows.len() as u64)?;
    Ok((page,))
}

fn push_row(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        // The limits on keys and values are far below 4 GiB.
        rows.extend_from_slice(&(part.len() as u32).to_le_bytes());
        rows.extend_from_slice(part);
    }
}

fn count_at(
    mut cx: Cx,
    (table, start, end, revision): (u32, List, List, u64),
) -> wasmtime::Result<(Option<abi::PastCount>,)> {
    charge_search(&mut cx, start.len() + end.len())?;
    charge(&mut cx, PER_ROW_READ)?;
    let past = (|| {
        let host = cx.data();
        host.kind(table)?;
        if !host.has_past_counts {
            return Ok(None);
        }
        Ok(host.tables()?.count_at(
            table,
            start.as_le_slice(&cx),
            end.as_le_slice(&cx),
            revision,
        )?)
    })();
    let past = or_abort(&mut cx, past)?;
    Ok((past.map(|it| abi::PastCount { revision: it.revision, rows: it.rows }),))
}

fn checksum(
    mut cx: Cx,
    (table, start, end, rows, bytes): (u32, List, List, u32, u32),
) -> wasmtime::Result<(abi::RangeChecksum,)> {
    charge_search(&mut cx, start.len() + end.len())?;
    let found = (|| {
        cx.data().kind(table)?;
        let request = ChecksumRequest {
            start: start.as_le_slice(&cx),
            end: end.as_le_slice(&cx),
            rows: rows.min(CHECKSUM_ROWS),
            bytes: bytes.min(CHECKSUM_BYTES),
        };
        Ok(cx.data().tables()?.checksum(table, &request)?)
    })();
    let Checksum { crc, rows, bytes, next } = or_abort(&mut cx, found)?;
    let next_bytes = next.as_ref().map_or(0, |key| key.len() as u64);
    charge(&mut cx, u64::from(rows) * PER_ROW_READ + bytes + next_bytes)?;
    Ok((abi::RangeChecksum { crc, bytes, next },))
}

fn has_compact_outcomes(mut cx: Cx, (): ()) -> wasmtime::Result<(bool,)> {
    charge(&mut cx, 0)?;
    Ok((allows_compact_outcomes(cx.data()),))
}

fn allows_compact_outcomes(host: &HostState) -> bool {
    host.is_applying() && host.rules().prefix_events > 0
}

fn count(mut cx: Cx, (table, start, end): (u32, List, List)) -> wasmtime::Result<(u64,)> {
    charge_search(&mut cx, start.len() + end.len())?;
    let affordable = allowance(&cx) / PER_ROW_READ;
    let rows = (|| {
        let host = cx.data();
        host.kind(table)?;
        let (start, end) = (start.as_le_slice(&cx), end.as_le_slice(&cx));
        Ok(host.tables()?.count_up_to(table, start, end, affordable)?)
    })();
    let rows = or_abort(&mut cx, rows)?;
    charge(&mut cx, rows.saturating_mul(PER_ROW_READ))?;
    Ok((rows,))
}

fn put(mut cx: Cx, (table, key, value): (u32, List, List)) -> wasmtime::Result<()> {
    let units = with_writer(&mut cx, |cx, tables| {
        tables.change(table, key.as_le_slice(cx), Some(value.as_le_slice(cx)))
    })?;
    charge(&mut cx, units)
}

fn delete(mut cx: Cx, (table, key): (u32, List)) -> wasmtime::Result<()> {
    let units = with_writer(&mut cx, |cx, tables| tables.change(table, key.as_le_slice(cx), None))?;
    charge(&mut cx, units)
}

fn delete_range(mut cx: Cx, (table, start, end): (u32, List, List)) -> wasmtime::Result<(u64,)> {
    charge_search(&mut cx, start.len() + end.len())?;
    let rows = with_writer(&mut cx, |cx, tables| {
        tables.delete_range(table, start.as_le_slice(cx), end.as_le_slice(cx))
    })?;
    charge(&mut cx, rows.saturating_mul(PER_ROW_WRITTEN))?;
    Ok((rows,))
}

fn write(mut cx: Cx, (changes,): (List,)) -> wasmtime::Result<()> {
    let units = write_changes(&mut cx, &changes)?;
    charge(&mut cx, units)
}

/// Writes packed changes. Returns their fuel cost, excluding the per-call charge.
fn write_changes(cx: &mut Cx, changes: &List) -> wasmtime::Result<u64> {
    with_writer(cx, |cx, tables| tables.change_all(Decoder::new(changes.as_le_slice(cx))))
}

async fn next(
    mut cx: Cx<'_>,
    (changes, outcome): (List, abi::Outcome),
) -> wasmtime::Result<(abi::Entry,)> {
    let units = write_changes(&mut cx, &changes)?;
    charge(&mut cx, units)?;
    let ended = cx.data_mut().end_entry(outcome.into()).map_err(Abort::from);
    or_abort(&mut cx, ended)?;
    Ok((wait_for_entries(&mut cx, |host| Ok(host.batch.begin())).await?,))
}

async fn begin(mut cx: Cx<'_>) -> wasmtime::Result<(Vec<u8>,)> {
    Ok((wait_for_entries(&mut cx, HostState::begin_entries).await?,))
}

/// Waits until `begin` yields entries, and renews the budget.
async fn wait_for_entries<T>(
    cx: &mut Cx<'_>,
    begin: fn(&mut HostState) -> Result<Option<T>, Fault>,
) -> wasmtime::Result<T> {
    loop {
        let entries = begin(cx.data_mut()).map_err(Abort::from);
        let entries = or_abort(cx, entries)?;
        renew_budget(cx);
        match entries {
            Some(entries) => return Ok(entries),
            None => next_batch(cx.data_mut()).await,
        }
    }
}

fn next_outside_apply(cx: Cx, _: (List, abi::Outcome)) -> wasmtime::Result<(abi::Entry,)> {
    outside_apply(cx)
}

fn begin_outside_apply(cx: Cx, (): ()) -> wasmtime::Result<(Vec<u8>,)> {
    outside_apply(cx)
}

fn outside_apply<T>(mut cx: Cx) -> wasmtime::Result<T> {
    or_abort(&mut cx, Err(Fault::new("it asked for entries in a call that applies none").into()))
}

fn end(mut cx: Cx, (outcomes,): (List,)) -> wasmtime::Result<()> {
    charge(&mut cx, 0)?;
    let mut left = outcomes.len();
    while left > 0 {
        let (unchecked, units) = with_writer(&mut cx, |cx, tables| {
            let all = outcomes.as_le_slice(cx);
            let mut rest = Decoder::new(&all[all.len() - left..]);
            let (unchecked, units) = tables.end(&mut rest)?;
            left = rest.len();
            Ok((unchecked, units))
        })?;
        spend(&mut cx, units)?;
        let ended = cx.data_mut().end_entry(unchecked).map_err(Abort::from);
        or_abort(&mut cx, ended)?;
    }
    Ok(())
}

/// Resets the fuel to a full budget for the entries that begin.
fn renew_budget(cx: &mut Cx) {
    let call = &mut cx.data_mut().call;
    call.record_fuel();
    call.renew_fuel();
}

/// Runs `write` with the tables taken out of the store, so that it can borrow guest memory at the
/// same time.
fn with_writer<R>(
    cx: &mut Cx,
    write: impl FnOnce(&Cx, &mut TableWriter<'_>) -> Result<R, Abort>,
) -> wasmtime::Result<R> {
    let fuel = allowance(cx);
    let taken = cx.data_mut().take_writable().map_err(Abort::from);
    let mut tables = or_abort(cx, taken)?;
    let host = cx.data();
    let mut writer = TableWriter { host, tables: &mut tables, written: host.written, fuel };
    let result = write(cx, &mut writer);
    let earned_fuel = writer.written.take_earned_fuel();
    let written = writer.written;
    let host = cx.data_mut();
    host.source = Source::Writable(tables);
    host.written = written;
    if earned_fuel > 0 {
        host.call.refill(earned_fuel);
    }
    or_abort(cx, result)
}

/// Tables taken out of the store. Enforces the rules for writing them.
struct TableWriter<'a> {
    host: &'a HostState,
    tables: &'a mut Writable,
    written: Written,
    /// What is left of the [`allowance`].
    fuel: u64,
}

impl TableWriter<'_> {
    /// Puts a row, or deletes it if `value` is `None`. Returns the fuel cost, excluding the
    /// per-call charge.
    fn change(&mut self, table: u32, key: &[u8], value: Option<&[u8]>) -> Result<u64, Abort> {
        self.host.check_writable(self.tables, table)?;
        self.host.check_key(table, key)?;
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        let units = PER_ROW_WRITTEN + bytes as u64;
        self.fuel = self.fuel.checked_sub(units).ok_or_else(Fault::out_of_fuel)?;
        match value {
            Some(value) => {
                check_value(value)?;
                self.tables.put(table, key, value)?;
                self.written.note_put(key);
            }
            None => self.delete(table, key)?,
        }
        self.written.add(1, bytes)?;
        Ok(units)
    }

    /// Only a derived table earns anything, because it takes no disk read to find its row.
    fn delete(&mut self, table: u32, key: &[u8]) -> Result<(), Abort> {
        let may_earn = self.host.rules().removals_raise_limits
            && self.host.is_applying()
            && self.host.kind(table)? == TableKind::Derived;
        match self.tables {
            Writable::All(overlay) if may_earn => {
                if overlay.remove(table, key)? {
                    self.written.earn(key);
                }
            }
            _ => self.tables.delete(table, key)?,
        }
        Ok(())
    }

    /// Applies packed changes. Returns their fuel cost.
    fn change_all(&mut self, mut changes: Decoder<'_>) -> Result<u64, Abort> {
        let mut units = 0;
        while !changes.is_empty() {
            let malformed = || Fault::new("it wrote a list of changes that is none");
            let Change { table, key, value } = changes.change().ok_or_else(malformed)?;
            units += self.change(table, key, value)?;
        }
        Ok(units)
    }

    /// Decodes the next entry's outcome and applies its changes. Returns the outcome and the fuel
    /// cost.
    fn end(&mut self, outcomes: &mut Decoder<'_>) -> Result<(UncheckedOutcome, u64), Abort> {
        let next = self.host.batch.in_flight.front().map(|entry| entry.index);
        let malformed = || Fault::new("it ended entries with a list that is none");
        let ended = outcomes.ended().ok_or_else(malformed)?;
        if next != Some(ended.index) {
            return Err(Fault::new("it ended an entry that was not the next one").into());
        }
        Ok((ended.unchecked, self.change_all(ended.changes)?))
    }

    fn delete_range(&mut self, table: u32, start: &[u8], end: &[u8]) -> Result<u64, Abort> {
        self.host.check_writable(self.tables, table)?;
        let affordable = self.fuel / PER_ROW_WRITTEN;
        if self.host.rules().imports_stop_at_limits
            && self.tables.for_reading().count_up_to(table, start, end, affordable)? > affordable
        {
            return Err(Fault::out_of_fuel().into());
        }
        let rows = self.tables.delete_range(table, start, end)?;
        self.written.add(rows, 0)?;
        Ok(rows)
    }
}

fn append(mut cx: Cx, (bytes,): (List,)) -> wasmtime::Result<()> {
    let fuel = allowance(&cx);
    let appended = extend_answer(&mut cx, |cx, answer| {
        let bytes = bytes.as_le_slice(cx);
        if answer.len() + bytes.len() > cx.data().answer_bytes {
            return Err(Fault::answer_too_long().into());
        }
        if bytes.len() as u64 > fuel {
            return Err(Fault::out_of_fuel().into());
        }
        make_room(cx.data(), answer, bytes.len())?;
        answer.extend_from_slice(bytes);
        Ok(())
    });
    or_abort(&mut cx, appended)?;
    charge(&mut cx, bytes.len() as u64)
}

fn append_rows(
    mut cx: Cx,
    (table, keys, key_length, field): (u32, List, u32, u32),
) -> wasmtime::Result<()> {
    charge_search(&mut cx, keys.len())?;
    let fuel = allowance(&cx);
    let appended = extend_answer(&mut cx, |cx, answer| {
        let before = answer.len();
        let (host, keys) = (cx.data(), keys.as_le_slice(cx));
        host.kind(table)?;
        let key_length = key_length as usize;
        if key_length == 0 || keys.len() % key_length != 0 {
            return Err(Fault::new("it named rows by keys of uneven length").into());
        }
        if field == 0 || field >= 1 << 29 {
            return Err(Fault::new("it named a field that protobuf does not have").into());
        }
        let tables = host.tables()?;
        let mut exceeded = None;
        let mut rows = 0;
        let found = tables.get_many(table, keys, key_length, &mut |value| {
            let bytes = answer.len() + value.len();
            if bytes > host.answer_bytes {
                exceeded = Some(Fault::answer_too_long().into());
            } else if rows as u64 * PER_ROW_READ + (bytes - before) as u64 > fuel {
                exceeded = Some(Fault::out_of_fuel().into());
            } else if let Err(abort) = make_room(host, answer, value.len() + FIELD_HEAD_BYTES) {
                exceeded = Some(abort);
            } else {
                put_varint(answer, u64::from(field) << 3 | 2);
                put_varint(answer, value.len() as u64);
                answer.extend_from_slice(value);
                rows += 1;
                reserve_for_rows(host, answer, before, rows, keys.len() / key_length);
            }
            if exceeded.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if !found {
            return Err(Fault::new("it named a row that does not exist").into());
        }
        match exceeded {
            Some(abort) => Err(abort),
            None => Ok(rows as u64 * PER_ROW_READ + (answer.len() - before) as u64),
        }
    });
    let units = or_abort(&mut cx, appended)?;
    charge(&mut cx, units)
}

/// Stops a read for a client before its response takes more memory than the member has for it.
fn make_room(host: &HostState, answer: &mut Vec<u8>, bytes: usize) -> Result<(), Abort> {
    let has_room = host.call.claim.as_ref().is_none_or(|claim| claim.take_for(answer, bytes));
    if has_room { Ok(()) } else { Err(StorageError::Interrupted.into()) }
}

/// Reserves room for the rest of `rows`, once the first ones, which start at `start`, show their
/// size. Growing by doubling would copy a page of a list once more.
fn reserve_for_rows(
    host: &HostState,
    answer: &mut Vec<u8>,
    start: usize,
    appended_rows: usize,
    rows: usize,
) {
    const SAMPLE_ROWS: usize = 32;
    if appended_rows == SAMPLE_ROWS {
        let expected = ((answer.len() - start) / SAMPLE_ROWS).saturating_mul(rows - SAMPLE_ROWS);
        let claim = host.call.claim.as_ref();
        let largest = claim.map_or(RESERVED_BUFFER_BYTES, |claim| claim.growing_buffer_bytes());
        let room = largest.saturating_sub(answer.len());
        answer.reserve(expected.saturating_add(expected / 4).min(room));
    }
}

fn length(mut cx: Cx, (): ()) -> wasmtime::Result<(u64,)> {
    let units = cx.data().rules().fuel_per_length_call;
    spend(&mut cx, units)?;
    let length = extend_answer(&mut cx, |_, answer| Ok(answer.len() as u64));
    Ok((or_abort(&mut cx, length)?,))
}

fn write_log(mut cx: Cx, (level, message): (abi::LogLevel, WasmStr)) -> wasmtime::Result<()> {
    charge(&mut cx, 0)?;
    if !cx.data_mut().call.count_log_line() {
        return Ok(());
    }
    let message = message.to_str(&cx)?;
    let line = &message[..message.floor_char_boundary(MACHINE_LOG_LINE_BYTES)];
    match level {
        abi::LogLevel::Debug => logging::debug!("{line}"),
        abi::LogLevel::Info => tracing::info!("{line}"),
        abi::LogLevel::Warn => tracing::warn!(target: "machine", "{line}"),
        abi::LogLevel::Error => tracing::error!(target: "machine", "{line}"),
    }
    // wasmtime tells the length only after it has validated the text.
    let units = cx.data().rules().fuel_per_log_byte * message.len() as u64;
    spend(&mut cx, units)
}

/// Runs `extend` with the response buffer taken out of the store, so that it can borrow guest
/// memory at the same time.
fn extend_answer<R>(
    cx: &mut Cx,
    extend: impl FnOnce(&Cx, &mut Vec<u8>) -> Result<R, Abort>,
) -> Result<R, Abort> {
    let Some(mut answer) = cx.data_mut().answer.take() else {
        return Err(Fault::new("it built an answer in a call that is no query").into());
    };
    let extended = extend(cx, &mut answer);
    cx.data_mut().answer = Some(answer);
    extended
}

/// Appends a protobuf varint.
pub(crate) fn put_varint(buffer: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        buffer.push(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.push(number as u8);
}
