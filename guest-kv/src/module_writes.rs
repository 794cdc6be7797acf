//! Puts and deletes that the host's modules append to a request (`instar.kv.Also`).
//!
//! They share the request's revision, do not appear in its response, and skip permission checks.
//! Writes appended to a lease revoke or expiry get their own revision after it.
//!
//! The host also names the keys that modules attach to leases (`instar.kv.ModuleLeases`), whether those puts
//! are appended or are the request's own.

use crate::applied::Applied;
use crate::auth::permission;
use crate::mvcc::state::State;
use crate::mvcc::write::{Writer, check_put};
use crate::mvcc::{attachments, holders};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire::auth::Caller;
use crate::wire::request::{DeleteRange, Op, Put};
use crate::wire::{Content, Fields, Malformed};

/// The field number of `instar.kv.Also`, which follows the request's own fields.
const FIELD: u32 = 17;
/// That of `instar.kv.ModuleLeases`.
const LEASES_FIELD: u32 = 20;

/// What modules add to a request.
pub struct ModuleWrites<'a> {
    /// The puts and deletes to run after it.
    operations: Vec<Op<'a>>,
    leases: Vec<UsedLease<'a>>,
}

/// instar.kv.ModuleLeases.Lease.
#[derive(Default)]
struct UsedLease<'a> {
    id: i64,
    keys: Vec<&'a [u8]>,
    holder: &'a str,
}

impl<'a> UsedLease<'a> {
    fn parse(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut lease = UsedLease::default();
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            match (number, content) {
                (1, content) => content.int64(&mut lease.id),
                (2, Content::Bytes(key)) => lease.keys.push(key),
                (3, Content::Bytes(user)) => {
                    lease.holder = str::from_utf8(user).map_err(|_| Malformed)?;
                }
                _ => {}
            }
        }
        Ok(lease)
    }
}

impl<'a> ModuleWrites<'a> {
    /// Decodes the fields that follow a request: the operations and the caller.
    pub fn parse(message: &'a [u8]) -> Result<(Self, Caller<'a>), Malformed> {
        let (mut operations, mut caller) = (Vec::new(), Caller::default());
        let mut leases = Vec::new();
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
            } else if let (LEASES_FIELD, Content::Bytes(lease)) = (number, content) {
                leases.push(UsedLease::parse(lease)?);
            } else if number > FIELD {
                caller.merge_field(number, content)?;
            }
        }
        Ok((ModuleWrites { operations, leases }, caller))
    }

    pub fn operations(&self) -> &[Op<'a>] {
        &self.operations
    }

    /// Validates the operations against the current state, before anything is written.
    pub fn check<T: Tables>(&self, tables: &T) -> Result<(), Rejection> {
        for operation in &self.operations {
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
        for operation in &self.operations {
            match operation {
                Op::Put(put) => writer.put(put, &mut discarded_response),
                Op::DeleteRange(delete) => writer.delete_range(delete, &mut discarded_response),
                _ => {}
            }
        }
    }

    /// Records the keys that modules have attached to leases, once the request has been executed.
    pub fn record_leases<T: Tables>(&self, tables: &mut T) {
        for UsedLease { id, keys, holder } in &self.leases {
            let mut has_attached = false;
            for key in keys {
                if attachments::is_attached(tables, *id, key) {
                    holders::add_module_key(tables, *id, key);
                    has_attached = true;
                }
            }
            if has_attached {
                permission::add_holder(tables, *id, holder);
            }
        }
    }

    /// Runs the operations in a new revision, after a lease revoke or expiry that deleted keys.
    pub fn follow<T: Tables>(&self, tables: &mut T, before: State, applied: Applied) -> Applied {
        if self.operations.is_empty() || applied.state.header_revision() == before.header_revision()
        {
            return applied;
        }
        let Applied { body, state, mut events } = applied;
        let mut writer = Writer::new(tables, state);
        let mut discarded_response = Vec::new();
        for operation in &self.operations {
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
