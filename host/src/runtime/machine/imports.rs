//! What a machine can reach: the interfaces of the contract, on top of [`HostState`].
//!
//! Arguments are read where they lie, in the guest's memory; only results are copied. Every call is charged for what
//! it makes the host do. Whatever breaks a rule ends the call.

use std::ops::ControlFlow;

use instar_config::limits::{ANSWER_BYTES, LOG_LINES_PER_CALL, MACHINE_LOG_LINE_BYTES, PAGE_BYTES};
use instar_config::logging;
use instar_storage::StorageError;
use wasmtime::component::{Linker, WasmList, WasmStr};
use wasmtime::{Engine, StoreContextMut};

use super::abi;
use super::apply_instance::next_batch;
use super::codec::{Change, Packed};
use super::host_state::{Ended, HostState, Source, Writable, Written, check_key, check_value};
use super::instance::Behind;
use super::outcome::Claim;
use super::wit_version::Contract;
use crate::runtime::engine::fuel::{PER_IMPORT, PER_ROW_READ, PER_ROW_WRITTEN};
use crate::runtime::{Fault, LocalFailure};

type Cx<'a> = StoreContextMut<'a, HostState>;
type List = WasmList<u8>;

impl From<StorageError> for Ended {
    fn from(error: StorageError) -> Self {
        Ended::Local(LocalFailure::Storage(error))
    }
}

/// Whether an instance is there to apply entries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applies {
    /// It may wait for more of them, so its calls are asynchronous.
    Yes,
    No,
}

/// Offers the interfaces under their names, of all versions of the contract.
pub(crate) fn linker(engine: &Engine, applies: Applies) -> wasmtime::Result<Linker<HostState>> {
    let mut linker = Linker::new(engine);
    for contract in Contract::ALL {
        add(&mut linker, contract, applies)?;
    }
    Ok(linker)
}

fn add(
    linker: &mut Linker<HostState>,
    contract: Contract,
    applies: Applies,
) -> wasmtime::Result<()> {
    let interface = |name| contract.interface(name);
    let mut tables = linker.instance(&interface("tables"))?;
    tables.func_wrap("get", get)?;
    tables.func_wrap("scan", scan)?;
    tables.func_wrap("count", count)?;
    tables.func_wrap("put", put)?;
    tables.func_wrap("delete", delete)?;
    tables.func_wrap("delete-range", delete_range)?;
    if contract != Contract::V1 {
        tables.func_wrap("write", write)?;
        let mut entries = linker.instance(&interface("entries"))?;
        match applies {
            Applies::Yes => {
                entries.func_wrap_async("next", |cx, ended| Box::new(next(cx, ended)))?;
                entries.func_wrap_async("begin", |cx, ()| Box::new(begin(cx)))?;
            }
            Applies::No => {
                entries.func_wrap("next", none_ended)?;
                entries.func_wrap("begin", none_begun)?;
            }
        }
        entries.func_wrap("end", end)?;
    }
    let mut answer = linker.instance(&interface("answer"))?;
    answer.func_wrap("append", append)?;
    answer.func_wrap("append-rows", append_rows)?;
    answer.func_wrap("length", length)?;
    linker.instance(&interface("log"))?.func_wrap("write", write_log)
}

fn get(mut cx: Cx, (table, key): (u32, List)) -> wasmtime::Result<(Option<Vec<u8>>,)> {
    let row = (|| {
        let (host, key) = (cx.data(), key.as_le_slice(&cx));
        host.kind(table)?;
        check_key(key)?;
        let mut row = None;
        host.tables()?.get(table, key, &mut |value| row = Some(value.to_vec()))?;
        Ok(row)
    })();
    let row = settle(&mut cx, row)?;
    charge(&mut cx, row.as_ref().map_or(0, |row| PER_ROW_READ + row.len() as u64))?;
    Ok((row,))
}

fn scan(
    mut cx: Cx,
    (table, start, end, limit, reverse): (u32, List, List, u32, bool),
) -> wasmtime::Result<(abi::Page,)> {
    let page = (|| {
        let (host, start, end) = (cx.data(), start.as_le_slice(&cx), end.as_le_slice(&cx));
        host.kind(table)?;
        let limit = if limit == 0 { u32::MAX } else { limit };
        let (mut rows, mut count, mut more) = (Vec::new(), 0, false);
        host.tables()?.scan(table, start, end, reverse, &mut |key, value| {
            if count == limit || rows.len() > PAGE_BYTES {
                more = true;
                return ControlFlow::Break(());
            }
            count += 1;
            for part in [key, value] {
                // Both are within limits that are far below 4 GiB.
                rows.extend_from_slice(&(part.len() as u32).to_le_bytes());
                rows.extend_from_slice(part);
            }
            ControlFlow::Continue(())
        })?;
        Ok((abi::Page { rows, more }, u64::from(count)))
    })();
    let (page, count) = settle(&mut cx, page)?;
    charge(&mut cx, count * PER_ROW_READ + page.rows.len() as u64)?;
    Ok((page,))
}

fn count(mut cx: Cx, (table, start, end): (u32, List, List)) -> wasmtime::Result<(u64,)> {
    let rows = (|| {
        let host = cx.data();
        host.kind(table)?;
        let (start, end) = (start.as_le_slice(&cx), end.as_le_slice(&cx));
        Ok(host.tables()?.count(table, start, end)?)
    })();
    let rows = settle(&mut cx, rows)?;
    charge(&mut cx, rows.saturating_mul(PER_ROW_READ))?;
    Ok((rows,))
}

fn put(mut cx: Cx, (table, key, value): (u32, List, List)) -> wasmtime::Result<()> {
    let units = writing(&mut cx, |cx, tables| {
        tables.change(table, key.as_le_slice(cx), Some(value.as_le_slice(cx)))
    })?;
    charge(&mut cx, units)
}

fn delete(mut cx: Cx, (table, key): (u32, List)) -> wasmtime::Result<()> {
    let units = writing(&mut cx, |cx, tables| tables.change(table, key.as_le_slice(cx), None))?;
    charge(&mut cx, units)
}

fn delete_range(mut cx: Cx, (table, start, end): (u32, List, List)) -> wasmtime::Result<(u64,)> {
    let rows = writing(&mut cx, |cx, tables| {
        tables.delete_range(table, start.as_le_slice(cx), end.as_le_slice(cx))
    })?;
    charge(&mut cx, rows.saturating_mul(PER_ROW_WRITTEN))?;
    Ok((rows,))
}

fn write(mut cx: Cx, (changes,): (List,)) -> wasmtime::Result<()> {
    let units = write_changes(&mut cx, &changes)?;
    charge(&mut cx, units)
}

/// Writes packed changes. Returns what that costs, besides the call.
fn write_changes(cx: &mut Cx, changes: &List) -> wasmtime::Result<u64> {
    writing(cx, |cx, tables| tables.change_all(Packed::new(changes.as_le_slice(cx))))
}

async fn next(
    mut cx: Cx<'_>,
    (changes, outcome): (List, abi::Outcome),
) -> wasmtime::Result<(abi::Entry,)> {
    let units = write_changes(&mut cx, &changes)?;
    charge(&mut cx, units)?;
    let ended = cx.data_mut().end_entry(outcome.into()).map_err(Ended::from);
    settle(&mut cx, ended)?;
    Ok((begun(&mut cx, |host| Ok(host.work.begin())).await?,))
}

async fn begin(mut cx: Cx<'_>) -> wasmtime::Result<(Vec<u8>,)> {
    Ok((begun(&mut cx, HostState::begin_entries).await?,))
}

/// What is to begin next; waits for it.
async fn begun<T>(
    cx: &mut Cx<'_>,
    begin: fn(&mut HostState) -> Result<Option<T>, Fault>,
) -> wasmtime::Result<T> {
    loop {
        let begun = begin(cx.data_mut()).map_err(Ended::from);
        let begun = settle(cx, begun)?;
        renew_budget(cx)?;
        match begun {
            Some(begun) => return Ok(begun),
            None => next_batch(cx.data_mut()).await,
        }
    }
}

fn none_ended(cx: Cx, _: (List, abi::Outcome)) -> wasmtime::Result<(abi::Entry,)> {
    none_to_apply(cx)
}

fn none_begun(cx: Cx, (): ()) -> wasmtime::Result<(Vec<u8>,)> {
    none_to_apply(cx)
}

fn none_to_apply<T>(mut cx: Cx) -> wasmtime::Result<T> {
    settle(&mut cx, Err(Fault::new("it asked for entries in a call that applies none").into()))
}

fn end(mut cx: Cx, (outcomes,): (List,)) -> wasmtime::Result<()> {
    charge(&mut cx, 0)?;
    let mut left = outcomes.len();
    while left > 0 {
        let (claim, units) = writing(&mut cx, |cx, tables| {
            let all = outcomes.as_le_slice(cx);
            let mut rest = Packed::new(&all[all.len() - left..]);
            let (claim, units) = tables.end(&mut rest)?;
            left = rest.len();
            Ok((claim, units))
        })?;
        spend(&mut cx, units)?;
        let ended = cx.data_mut().end_entry(claim).map_err(Ended::from);
        settle(&mut cx, ended)?;
    }
    Ok(())
}

/// Gives entries that have begun the means of a call.
fn renew_budget(cx: &mut Cx) -> wasmtime::Result<()> {
    let used = cx.data().budget.fuel.saturating_sub(cx.get_fuel()?);
    let host = cx.data_mut();
    host.fuel_used += used;
    let fuel = host.budget.fuel;
    cx.set_fuel(fuel)
}

/// Lets `write` write while it reads the guest's memory, which the store owns as it owns the tables.
fn writing<R>(
    cx: &mut Cx,
    write: impl FnOnce(&Cx, &mut Writing<'_>) -> Result<R, Ended>,
) -> wasmtime::Result<R> {
    let taken = cx.data_mut().take_writable().map_err(Ended::from);
    let mut tables = settle(cx, taken)?;
    let host = cx.data();
    let mut writing = Writing { host, tables: &mut tables, written: host.written };
    let result = write(cx, &mut writing);
    let written = writing.written;
    let host = cx.data_mut();
    host.source = Source::Writable(tables);
    host.written = written;
    settle(cx, result)
}

/// Tables that were taken out of the store, and the rules for writing to them.
struct Writing<'a> {
    host: &'a HostState,
    tables: &'a mut Writable,
    written: Written,
}

impl Writing<'_> {
    /// Puts a row, or removes it if there is no value. Returns what that costs, besides the call.
    fn change(&mut self, table: u32, key: &[u8], value: Option<&[u8]>) -> Result<u64, Ended> {
        self.host.check_writable(self.tables, table)?;
        check_key(key)?;
        match value {
            Some(value) => {
                check_value(value)?;
                self.tables.put(table, key, value)?;
            }
            None => self.tables.delete(table, key)?,
        }
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        self.written.add(1, bytes)?;
        Ok(PER_ROW_WRITTEN + bytes as u64)
    }

    /// Makes packed changes. Returns what they cost.
    fn change_all(&mut self, mut changes: Packed<'_>) -> Result<u64, Ended> {
        let mut units = 0;
        while !changes.is_empty() {
            let none = || Fault::new("it wrote a list of changes that is none");
            let Change { table, key, value } = changes.change().ok_or_else(none)?;
            units += self.change(table, key, value)?;
        }
        Ok(units)
    }

    /// Reads what came of the next entry, and makes its changes. Returns what the machine says of it, and what they cost.
    fn end(&mut self, outcomes: &mut Packed<'_>) -> Result<(Claim, u64), Ended> {
        let next = self.host.work.under_way.front().map(|entry| entry.index);
        let none = || Fault::new("it ended entries with a list that is none");
        let ended = outcomes.ended().ok_or_else(none)?;
        if next != Some(ended.index) {
            return Err(Fault::new("it ended an entry that was not the next one").into());
        }
        Ok((ended.claim, self.change_all(ended.changes)?))
    }

    fn delete_range(&mut self, table: u32, start: &[u8], end: &[u8]) -> Result<u64, Ended> {
        self.host.check_writable(self.tables, table)?;
        let rows = self.tables.delete_range(table, start, end)?;
        self.written.add(rows, 0)?;
        Ok(rows)
    }
}

fn append(mut cx: Cx, (bytes,): (List,)) -> wasmtime::Result<()> {
    let appended = extend_answer(&mut cx, |cx, answer| {
        let bytes = bytes.as_le_slice(cx);
        if answer.len() + bytes.len() > ANSWER_BYTES {
            return Err(too_long().into());
        }
        answer.extend_from_slice(bytes);
        Ok(())
    });
    settle(&mut cx, appended)?;
    charge(&mut cx, bytes.len() as u64)
}

fn append_rows(
    mut cx: Cx,
    (table, keys, key_length, field): (u32, List, u32, u32),
) -> wasmtime::Result<()> {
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
        let mut fits = true;
        let found = tables.get_many(table, keys, key_length, &mut |value| {
            fits &= answer.len() + value.len() <= ANSWER_BYTES;
            if fits {
                put_varint(answer, u64::from(field) << 3 | 2);
                put_varint(answer, value.len() as u64);
                answer.extend_from_slice(value);
            }
        })?;
        if !found {
            return Err(Fault::new("it named a row that does not exist").into());
        }
        if !fits {
            return Err(too_long().into());
        }
        let rows = (keys.len() / key_length) as u64;
        Ok(rows * PER_ROW_READ + (answer.len() - before) as u64)
    });
    let units = settle(&mut cx, appended)?;
    charge(&mut cx, units)
}

fn length(mut cx: Cx, (): ()) -> wasmtime::Result<(u64,)> {
    let length = extend_answer(&mut cx, |_, answer| Ok(answer.len() as u64));
    Ok((settle(&mut cx, length)?,))
}

fn write_log(mut cx: Cx, (level, message): (abi::LogLevel, WasmStr)) -> wasmtime::Result<()> {
    charge(&mut cx, 0)?;
    cx.data_mut().log_lines += 1;
    if cx.data().log_lines > LOG_LINES_PER_CALL {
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
    Ok(())
}

/// Lets `extend` append to the answer while it reads the guest's memory.
fn extend_answer<R>(
    cx: &mut Cx,
    extend: impl FnOnce(&Cx, &mut Vec<u8>) -> Result<R, Ended>,
) -> Result<R, Ended> {
    let Some(mut answer) = cx.data_mut().answer.take() else {
        return Err(Fault::new("it built an answer in a call that is no query").into());
    };
    let extended = extend(cx, &mut answer);
    cx.data_mut().answer = Some(answer);
    extended
}

fn too_long() -> Fault {
    Fault::new(format!("its answer is longer than {ANSWER_BYTES} bytes"))
}

/// A number as protobuf has it.
pub(crate) fn put_varint(buffer: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        buffer.push(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.push(number as u8);
}

/// Ends the call if there is no result, and leaves the reason with the host.
pub(crate) fn settle<R, S: Behind>(
    cx: &mut StoreContextMut<'_, S>,
    result: Result<R, Ended>,
) -> wasmtime::Result<R> {
    result.map_err(|ended| {
        cx.data_mut().host().ended = Some(ended);
        wasmtime::Error::msg("the host ends the call")
    })
}

/// Charges a call of an import, and `units` of fuel for what it did.
pub(crate) fn charge<S>(cx: &mut StoreContextMut<'_, S>, units: u64) -> wasmtime::Result<()> {
    spend(cx, PER_IMPORT.saturating_add(units))
}

/// Charges `units` of fuel, and no more.
pub(crate) fn spend<S>(cx: &mut StoreContextMut<'_, S>, units: u64) -> wasmtime::Result<()> {
    match cx.get_fuel()?.checked_sub(units) {
        Some(left) => cx.set_fuel(left),
        None => Err(wasmtime::Trap::OutOfFuel.into()),
    }
}
