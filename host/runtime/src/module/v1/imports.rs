//! Host functions that a version 1 module imports. Every call is charged fuel for the host's work.

use wasmtime::StoreContextMut;
use wasmtime::component::Linker;

use super::abi::{KeyRecord, KeyRefusal, RowRecord, RowRefusal};
use crate::engine::fuel::{PER_ROW_READ, PER_ROW_WRITTEN};
use crate::limits::MODULE_MEMORY_BYTES;
use crate::module::log::{Level, Lines};
use crate::module::session::Session;
use crate::sandbox::{self, CallState, StoreData, charge, spend};
use crate::{Budget, QueryError};

pub(super) const INTERFACES: [&str; 3] = ["kv", "store", "log"];

/// The fully qualified name of an interface.
pub(super) fn interface(name: &str) -> String {
    format!("instar:module/{name}@1.0.0")
}

/// The data of an instance's store.
#[repr(C)]
pub(crate) struct ModuleState {
    call: CallState,
    pub(super) session: Session,
    pub(super) lines: Lines,
}

impl ModuleState {
    pub(super) fn new(session: Session, fuel: u64) -> Self {
        let call = CallState::new(Budget { fuel, memory_bytes: MODULE_MEMORY_BYTES });
        ModuleState { call, session, lines: Lines::default() }
    }
}

impl StoreData for ModuleState {
    fn call_state(&mut self) -> &mut CallState {
        &mut self.call
    }
}

type Cx<'a> = StoreContextMut<'a, ModuleState>;

/// Adds the three module interfaces to `linker`.
pub(crate) fn add_to_linker(linker: &mut Linker<ModuleState>) -> wasmtime::Result<()> {
    let mut kv = linker.instance(&interface("kv"))?;
    kv.func_wrap("get", get)?;
    kv.func_wrap("range", range)?;
    kv.func_wrap("put", |cx: Cx, (key, value, lease): (Vec<u8>, Vec<u8>, i64)| {
        write_key(cx, key, Some((value, lease)))
    })?;
    kv.func_wrap("delete", |cx: Cx, (key,): (Vec<u8>,)| write_key(cx, key, None))?;
    let mut store = linker.instance(&interface("store"))?;
    store.func_wrap("get", stored)?;
    store.func_wrap("scan", stored_rows)?;
    store.func_wrap("put", |cx: Cx, (key, value): (Vec<u8>, Vec<u8>)| {
        write_row(cx, key, Some(value))
    })?;
    store.func_wrap("delete", |cx: Cx, (key,): (Vec<u8>,)| write_row(cx, key, None))?;
    linker.instance(&interface("log"))?.func_wrap("write", write_log)
}

type KeyResult<T> = wasmtime::Result<(Result<T, KeyRefusal>,)>;

/// On an error, aborts the call. A read that the state machine rejects is a fault.
fn or_abort<T>(cx: &mut Cx, result: Result<T, QueryError>) -> wasmtime::Result<T> {
    sandbox::or_abort(cx, result.map_err(|error| error.into_failure().into()))
}

/// Charges up front for an import call with `bytes` of arguments, and returns the remaining fuel.
fn begin(cx: &mut Cx, bytes: usize) -> wasmtime::Result<u64> {
    charge(cx, bytes as u64)?;
    Ok(cx.data().call.fuel_left())
}

fn get(mut cx: Cx, (key,): (Vec<u8>,)) -> KeyResult<Option<KeyRecord>> {
    let fuel = begin(&mut cx, key.len())?;
    let got = cx.data_mut().session.get(&key, fuel);
    let (got, used) = or_abort(&mut cx, got)?;
    spend(&mut cx, used)?;
    Ok((got.map(|kv| kv.map(KeyRecord::from)).map_err(Into::into),))
}

fn range(mut cx: Cx, (start, end, limit): (Vec<u8>, Vec<u8>, u32)) -> KeyResult<Vec<KeyRecord>> {
    let fuel = begin(&mut cx, start.len() + end.len())?;
    let got = cx.data_mut().session.range(&start, &end, limit, false, fuel);
    let (got, used) = or_abort(&mut cx, got)?;
    spend(&mut cx, used)?;
    Ok((got.map(|found| found.into_iter().map(KeyRecord::from).collect()).map_err(Into::into),))
}

fn write_key(mut cx: Cx, key: Vec<u8>, value: Option<(Vec<u8>, i64)>) -> KeyResult<()> {
    let bytes = key.len() + value.as_ref().map_or(0, |(value, _)| value.len());
    charge(&mut cx, PER_ROW_WRITTEN + bytes as u64)?;
    let written = cx.data_mut().session.write_key(key, value);
    Ok((or_abort(&mut cx, written)?.map_err(Into::into),))
}

fn stored(mut cx: Cx, (key,): (Vec<u8>,)) -> wasmtime::Result<(Option<Vec<u8>>,)> {
    begin(&mut cx, key.len())?;
    let row = cx.data_mut().session.stored(&key);
    let row = or_abort(&mut cx, row)?;
    spend(&mut cx, PER_ROW_READ + row.as_ref().map_or(0, |row| row.len() as u64))?;
    Ok((row.map(|row| row.to_vec()),))
}

fn stored_rows(
    mut cx: Cx,
    (start, end, limit): (Vec<u8>, Vec<u8>, u32),
) -> wasmtime::Result<(Vec<RowRecord>,)> {
    let fuel = begin(&mut cx, start.len() + end.len())?;
    let rows = cx.data_mut().session.stored_rows(&start, &end, limit, false, fuel);
    let (rows, used) = or_abort(&mut cx, rows)?;
    spend(&mut cx, used)?;
    let record = |(key, value): (bytes::Bytes, bytes::Bytes)| RowRecord {
        key: key.to_vec(),
        value: value.to_vec(),
    };
    Ok((rows.into_iter().map(record).collect(),))
}

fn write_row(
    mut cx: Cx,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
) -> wasmtime::Result<(Result<(), RowRefusal>,)> {
    let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
    charge(&mut cx, PER_ROW_WRITTEN + bytes as u64)?;
    let written = cx.data_mut().session.write_row(key, value);
    Ok((or_abort(&mut cx, written)?.map_err(Into::into),))
}

fn write_log(mut cx: Cx, (level, message): (Level, String)) -> wasmtime::Result<()> {
    charge(&mut cx, message.len() as u64)?;
    cx.data_mut().lines.push(level, &message);
    Ok(())
}
