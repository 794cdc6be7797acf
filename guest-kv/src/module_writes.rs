//! Puts and deletes that the host's modules append to a request (`instar.kv.Also`).
//!
//! They share the request's revision, do not appear in its response, and skip permission checks.
//! Writes appended to a lease revoke or expiry get their own revision after it.

use crate::applied::Applied;
use crate::mvcc::state::State;
use crate::mvcc::write::{Writer, check_put};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::Caller;
use crate::wire::request::{DeleteRange, Op, Put};
use crate::wire::{Content, Fields, Malformed};

/// The field number of `instar.kv.Also`, which follows the request's own fields.
const FIELD: u32 = 17;

/// The puts and deletes to run after a request.
pub struct ModuleWrites<'a>(Vec<Op<'a>>);

impl<'a> ModuleWrites<'a> {
    /// Decodes the fields that follow a request: the operations and the caller.
    pub fn parse(message: &'a [u8]) -> Result<(Self, Caller<'a>), Malformed> {
        let (mut operations, mut caller) = (Vec::new(), Caller::default());
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            if let (FIELD, Content::Bytes(operation)) = (number, content) {
                let mut fields = Fields::new(operation);
                while let Some((number, content)) = fields.next()? {
                    match (number, content) {
                        (2, Content::Bytes(message)) => {
                            let mut put = Put::default();
                            put.merge(message)?;
                            operations.push(Op::Put(put));
                        }
                        (3, Content::Bytes(message)) => {
                            let mut delete = DeleteRange::default();
                            delete.merge(message)?;
                            operations.push(Op::DeleteRange(delete));
                        }
                        _ => {}
                    }
                }
            } else if number > FIELD {
                caller.merge_field(number, content)?;
            }
        }
        Ok((ModuleWrites(operations), caller))
    }

    pub fn operations(&self) -> &[Op<'a>] {
        &self.0
    }

    /// Validates the operations against the current state, before anything is written.
    pub fn check<T: Tables>(&self, tables: &T) -> Result<(), Rejection> {
        for operation in &self.0 {
            if let Op::Put(put) = operation {
                if put.key.is_empty() {
                    return Err(Rejection::malformed());
                }
                check_put(tables, put)?;
            }
        }
        Ok(())
    }

    /// Adds the operations to a transaction, unless it has made no changes.
    pub fn write<T: Tables>(&self, writer: &mut Writer<'_, T>) {
        if !writer.has_changes() {
            return;
        }
        let mut discarded_response = Vec::new();
        for operation in &self.0 {
            match operation {
                Op::Put(put) => writer.put(put, &mut discarded_response),
                Op::DeleteRange(delete) => writer.delete_range(delete, &mut discarded_response),
                _ => {}
            }
        }
    }

    /// Runs the operations in a new revision, after a lease revoke or expiry that deleted keys.
    pub fn follow<T: Tables>(&self, tables: &mut T, before: State, applied: Applied) -> Applied {
        if self.0.is_empty() || applied.state.header_revision() == before.header_revision() {
            return applied;
        }
        let Applied { body, state, mut events } = applied;
        let mut writer = Writer::new(tables, state);
        let mut discarded_response = Vec::new();
        for operation in &self.0 {
            match operation {
                // The put may refer to a lease that has just been revoked.
                Op::Put(put) if check_put(writer.tables(), put).is_err() => {}
                Op::Put(put) => writer.put(put, &mut discarded_response),
                Op::DeleteRange(delete) => writer.delete_range(delete, &mut discarded_response),
                _ => {}
            }
        }
        let (state, new_events) = writer.finish();
        events.extend(new_events);
        Applied { body, state, events }
    }
}
