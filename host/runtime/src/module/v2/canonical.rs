//! Moves values in and out of guest memory in the canonical ABI.
//!
//! wasmtime does this only for components, whose memory the host cannot reset. Every write by the
//! host goes through [`Guest::write`], which keeps the dirty map complete.

use std::sync::Arc;

use wasmtime::{Error, Result, StoreContextMut};

use super::instrument::BLOCK_BYTES;
use super::state::{Call, Handles, State};
use crate::module::types::KeyValue;
use crate::sandbox::{Metered, charge, spend};
use crate::{Fault, LocalFailure, QueryError};

/// The size of a `key-value` record.
const KEY_VALUE_BYTES: usize = 48;

/// Ends the call. `instance::classify` recovers the reason.
pub(super) fn abort(reason: impl Into<QueryError>) -> Error {
    Error::new(reason.into())
}

fn out_of_bounds() -> Error {
    abort(Fault::new("it passed an address outside its memory"))
}

/// A list or string in guest memory: its address, and its length in elements.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span(pub u32, pub u32);

/// The bytes of a record or of a list of records. Each field is aligned to its size.
#[derive(Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    pub fn align(mut self, alignment: usize) -> Self {
        self.0.resize(self.0.len().next_multiple_of(alignment), 0);
        self
    }

    /// The case of a variant, result or option, followed by padding up to its payload.
    pub fn case(self, case: u8, payload_alignment: usize) -> Self {
        self.align(payload_alignment).u8(case).align(payload_alignment)
    }

    pub fn u8(self, value: u8) -> Self {
        self.field(&[value])
    }

    pub fn u16(self, value: u16) -> Self {
        self.field(&value.to_le_bytes())
    }

    pub fn u32(self, value: u32) -> Self {
        self.field(&value.to_le_bytes())
    }

    pub fn u64(self, value: u64) -> Self {
        self.field(&value.to_le_bytes())
    }

    pub fn span(self, Span(address, length): Span) -> Self {
        self.u32(address).u32(length)
    }

    /// Room for the payload of a case that has a smaller one.
    pub fn skip(mut self, bytes: usize) -> Self {
        self.0.resize(self.0.len() + bytes, 0);
        self
    }

    fn field(mut self, bytes: &[u8]) -> Self {
        self = self.align(bytes.len());
        self.0.extend_from_slice(bytes);
        self
    }
}

/// An instance during a call.
pub(super) struct Guest<'a> {
    pub cx: StoreContextMut<'a, State>,
    handles: Arc<Handles>,
}

impl<'a> Guest<'a> {
    pub fn new(cx: StoreContextMut<'a, State>) -> Result<Self> {
        let handles = cx.data().handles.clone().ok_or_else(|| abort(LocalFailure::Broken))?;
        Ok(Guest { cx, handles })
    }

    pub fn call(&mut self) -> &mut Call {
        &mut self.cx.data_mut().call
    }

    /// Charges for a call of an import, plus `units`.
    pub fn charge(&mut self, units: u64) -> Result<()> {
        charge(&mut self.cx, units)
    }

    pub fn spend(&mut self, units: u64) -> Result<()> {
        spend(&mut self.cx, units)
    }

    pub fn fuel(&mut self) -> Result<u64> {
        State::fuel(&mut self.cx)
    }

    pub fn bytes(&self, Span(address, length): Span) -> Result<&[u8]> {
        let memory = &self.handles.memory.data(&self.cx)[..self.cx.data().memory_bytes];
        let from_address = memory.get(address as usize..);
        from_address.and_then(|it| it.get(..length as usize)).ok_or_else(out_of_bounds)
    }

    /// Copies an argument out of the guest, and charges for its length first.
    pub fn argument(&mut self, span: Span) -> Result<Vec<u8>> {
        self.spend(span.1.into())?;
        Ok(self.bytes(span)?.to_vec())
    }

    /// Copies a result out of the guest. `what` names it in the fault if it exceeds `limit` bytes.
    pub fn result(&self, span: Span, what: &str, limit: usize) -> Result<Vec<u8>> {
        if span.1 as usize > limit {
            let reason = format!("its {what} has {} bytes, and the limit is {limit}", span.1);
            return Err(abort(Fault::new(reason)));
        }
        Ok(self.bytes(span)?.to_vec())
    }

    /// Like [`Self::result`], for a string. Invalid UTF-8 is replaced, because Go's strings may
    /// hold any bytes, such as those of a client's key.
    pub fn text(&self, span: Span, what: &str, limit: usize) -> Result<String> {
        let mut text = String::from_utf8_lossy(&self.result(span, what, limit)?).into_owned();
        text.truncate(text.floor_char_boundary(limit));
        Ok(text)
    }

    fn array_at<const N: usize>(&self, address: u32, offset: u32) -> Result<[u8; N]> {
        let address = address.checked_add(offset).ok_or_else(out_of_bounds)?;
        self.bytes(Span(address, N as u32))?.try_into().map_err(|_| out_of_bounds())
    }

    pub fn u8_at(&self, address: u32, offset: u32) -> Result<u8> {
        self.array_at(address, offset).map(u8::from_le_bytes)
    }

    pub fn u32_at(&self, address: u32, offset: u32) -> Result<u32> {
        self.array_at(address, offset).map(u32::from_le_bytes)
    }

    pub fn u64_at(&self, address: u32, offset: u32) -> Result<u64> {
        self.array_at(address, offset).map(u64::from_le_bytes)
    }

    pub fn span_at(&self, address: u32, offset: u32) -> Result<Span> {
        let both = self.u64_at(address, offset)?;
        Ok(Span(both as u32, (both >> 32) as u32))
    }

    pub fn write(&mut self, address: u32, bytes: &[u8]) -> Result<()> {
        let (start, end) = (address as usize, address as usize + bytes.len());
        let (memory, state) = self.handles.memory.data_and_store_mut(&mut self.cx);
        let target = memory[..state.memory_bytes].get_mut(start..end);
        target.ok_or_else(out_of_bounds)?.copy_from_slice(bytes);
        // The map covers the largest memory.
        let map = self.handles.dirty_map.data_mut(&mut self.cx);
        map[start / BLOCK_BYTES..end.div_ceil(BLOCK_BYTES)].fill(1);
        Ok(())
    }

    pub fn store(&mut self, address: u32, record: Record) -> Result<()> {
        self.write(address, &record.0)
    }

    /// Copies bytes into memory that the guest allocates.
    pub fn list(&mut self, bytes: &[u8]) -> Result<Span> {
        Ok(Span(self.allocate(bytes, 1)?, bytes.len() as u32))
    }

    /// Copies a list of records. `add` appends one, including its trailing padding.
    pub fn records<T>(
        &mut self,
        items: &[T],
        alignment: u32,
        add: impl Fn(&mut Self, Record, &T) -> Result<Record>,
    ) -> Result<Span> {
        let all = items.iter().try_fold(Record::default(), |all, item| add(self, all, item))?;
        Ok(Span(self.allocate(&all.0, alignment)?, items.len() as u32))
    }

    /// Appends a `key-value`.
    pub fn key_value(&mut self, record: Record, kv: &KeyValue) -> Result<Record> {
        let record = record.align(8).span(self.list(&kv.key)?).span(self.list(&kv.value)?);
        Ok(record.u64(kv.create_revision).u64(kv.mod_revision).u64(kv.version).u64(kv.lease as u64))
    }

    /// Appends an `option<key-value>`.
    pub fn optional_key_value(&mut self, record: Record, kv: Option<&KeyValue>) -> Result<Record> {
        match kv {
            Some(kv) => self.key_value(record.case(1, 8), kv),
            None => Ok(record.case(0, 8).skip(KEY_VALUE_BYTES)),
        }
    }

    fn allocate(&mut self, bytes: &[u8], alignment: u32) -> Result<u32> {
        if bytes.is_empty() {
            // Guests need an address that is aligned and not null.
            return Ok(alignment);
        }
        // Nested calls would put host frames on the stack, whose size differs between builds.
        if std::mem::replace(&mut self.call().is_allocating, true) {
            return Err(abort(Fault::new("its `cabi_realloc` called an import that allocates")));
        }
        let length = u32::try_from(bytes.len()).map_err(|_| out_of_bounds())?;
        let address = self.handles.realloc.call(&mut self.cx, (0, 0, alignment, length))?;
        self.call().is_allocating = false;
        self.write(address, bytes)?;
        Ok(address)
    }
}
