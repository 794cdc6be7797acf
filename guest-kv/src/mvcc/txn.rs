//! Transactions (server/etcdserver/txn/txn.go).
//!
//! A transaction runs in three passes, and only the last one writes. First all compares, including
//! nested ones, are evaluated against the state before the transaction. This fixes the *path*: the
//! branch that each transaction takes. Then the operations on the path are validated. Finally they
//! are executed, which cannot fail.
//!
//! Nesting is bounded by `request::TXN_DEPTH_MAX`, and the recursive functions keep their stack
//! frames small.

use std::ops::ControlFlow;

use crate::mvcc::key_value::KeyValue;
use crate::mvcc::listing;
use crate::mvcc::range::{self, Buffer, Purpose};
use crate::mvcc::state::State;
use crate::mvcc::write::{Writer, check_put};
use crate::rejection::Rejection;
use crate::tables::Tables;
use crate::wire;
use crate::wire::request::{Compare, Op, Operand, Range, Txns};

const HEADER_FIELD: u32 = 1;
/// `revision` of a ResponseHeader.
const REVISION_FIELD: u32 = 3;
const SUCCEEDED_FIELD: u32 = 2;
const RESPONSES_FIELD: u32 = 3;
/// The response fields of a ResponseOp.
const RANGE_FIELD: u32 = 1;
const PUT_FIELD: u32 = 2;
const DELETE_RANGE_FIELD: u32 = 3;
const TXN_FIELD: u32 = 4;
/// More single keys than this count as a range, because each value may be large.
const LIGHT_OPERATIONS: usize = 8;

/// Whether a transaction can bypass the log: it has only ranges, and no nested transactions.
pub fn is_read_only(txns: &Txns<'_>) -> bool {
    let txn = txns.get(Txns::ROOT);
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op, Op::Range(_)))
}

/// Whether a read-only transaction may be served from any member's local state.
pub fn is_serializable(txns: &Txns<'_>) -> bool {
    let txn = txns.get(Txns::ROOT);
    let serializable = |op: &Op<'_>| matches!(op, Op::Range(range) if range.serializable);
    txn.success.iter().chain(&txn.failure).all(serializable)
}

/// Whether a read-only transaction may touch many rows.
pub fn is_heavy(txns: &Txns<'_>) -> bool {
    let txn = txns.get(Txns::ROOT);
    let is_range = |op: &Op<'_>| matches!(op, Op::Range(range) if !range.range_end.is_empty());
    txn.compares.iter().any(|compare| !compare.range_end.is_empty())
        || txn.success.iter().chain(&txn.failure).any(is_range)
        || txn.compares.len() + txn.success.len().max(txn.failure.len()) > LIGHT_OPERATIONS
}

/// Whether a compare reads the rows of its keys, and not only the index.
pub fn needs_rows(compare: &Compare<'_>) -> bool {
    matches!(compare.target, TARGET_VALUE | TARGET_LEASE)
}

/// Executes a transaction. Returns the response body.
pub fn execute<T: Tables>(
    writer: &mut Writer<'_, T>,
    txns: &Txns<'_>,
) -> Result<Vec<u8>, Rejection> {
    let path = check(writer.tables(), &writer.view(), txns)?;
    let mut out = Vec::new();
    let mut executor = Executor { writer, txns, path: &path };
    executor.txn(Txns::ROOT, &mut out);
    Ok(out)
}

/// Executes a read-only transaction. Returns the response body.
pub fn read<T: Tables>(tables: &T, view: &State, txns: &Txns<'_>) -> Result<Vec<u8>, Rejection> {
    let path = check(tables, view, txns)?;
    let mut out = Vec::new();
    wire::put_bool(&mut out, SUCCEEDED_FIELD, path[0]);
    for op in branch(txns, Txns::ROOT, path[0]) {
        if let Op::Range(range) = op {
            put_range_response(tables, view, range, &mut out);
        }
    }
    Ok(out)
}

/// Evaluates the compares and validates the chosen operations. Returns the path: the compare result
/// of each transaction on it, in execution order.
fn check<T: Tables>(tables: &T, view: &State, txns: &Txns<'_>) -> Result<Vec<bool>, Rejection> {
    let mut path = Vec::new();
    let checker = Checker { tables, view, txns };
    checker.find_path(Txns::ROOT, &mut path);
    checker.check_ops(Txns::ROOT, &mut &path[..])?;
    Ok(path)
}

fn branch<'t, 'r>(txns: &'t Txns<'r>, position: usize, succeeded: bool) -> &'t [Op<'r>] {
    let txn = txns.get(position);
    if succeeded { &txn.success } else { &txn.failure }
}

/// Pops the next compare result from a path.
fn pop_branch(path: &mut &[bool]) -> bool {
    match path.split_first() {
        Some((first, rest)) => {
            *path = rest;
            *first
        }
        None => false,
    }
}

/// Evaluates compares and validates operations against the state before the transaction.
struct Checker<'s, 'r, T> {
    tables: &'s T,
    view: &'s State,
    txns: &'s Txns<'r>,
}

impl<T: Tables> Checker<'_, '_, T> {
    fn find_path(&self, position: usize, path: &mut Vec<bool>) {
        let succeeded = self.txns.get(position).compares.iter().all(|compare| self.holds(compare));
        path.push(succeeded);
        for op in branch(self.txns, position, succeeded) {
            if let Op::Txn(position) = op {
                self.find_path(*position, path);
            }
        }
    }

    fn check_ops(&self, position: usize, path: &mut &[bool]) -> Result<(), Rejection> {
        for op in branch(self.txns, position, pop_branch(path)) {
            match op {
                Op::Range(range) => self.check_range(range)?,
                Op::Put(put) => check_put(self.tables, put)?,
                Op::Txn(position) => self.check_ops(*position, path)?,
                Op::DeleteRange(_) | Op::Empty | Op::TooDeep => {}
            }
        }
        Ok(())
    }

    /// Unlike a standalone range, a range in a transaction rejects negative revisions once the
    /// store has been compacted.
    fn check_range(&self, range: &Range<'_>) -> Result<(), Rejection> {
        match range.revision {
            0 => Ok(()),
            revision if revision > self.view.revision => Err(Rejection::future_revision()),
            revision if revision < self.view.compacted => Err(Rejection::compacted()),
            revision if super::skips::is_skipped(self.tables, self.view, revision) => {
                Err(Rejection::compacted())
            }
            _ => Ok(()),
        }
    }

    /// Whether a compare holds for every key of its span. If the span is empty, it is evaluated
    /// against a zeroed KeyValue, except that a value compare fails.
    #[inline(never)]
    fn holds(&self, compare: &Compare<'_>) -> bool {
        let (mut holds, mut found) = (true, false);
        let needs_row = needs_rows(compare);
        let _ = listing::visit(
            self.tables,
            self.view,
            compare.span(),
            self.view.end(),
            u32::MAX,
            &mut |_, entry| {
                found = true;
                holds = if needs_row {
                    range::row(self.tables, &entry, |row| {
                        satisfies(compare, &KeyValue::expect(row))
                    })
                } else {
                    let kv = KeyValue {
                        create_revision: entry.create_revision(),
                        mod_revision: entry.mod_revision(),
                        version: entry.version(),
                        ..KeyValue::default()
                    };
                    satisfies(compare, &kv)
                };
                if holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        );
        if found {
            holds
        } else {
            compare.target != TARGET_VALUE && satisfies(compare, &KeyValue::default())
        }
    }
}

const TARGET_VERSION: i32 = 0;
const TARGET_CREATE: i32 = 1;
const TARGET_MOD: i32 = 2;
const TARGET_VALUE: i32 = 3;
const TARGET_LEASE: i32 = 4;

const RESULT_EQUAL: i32 = 0;
const RESULT_GREATER: i32 = 1;
const RESULT_LESS: i32 = 2;
const RESULT_NOT_EQUAL: i32 = 3;

/// Evaluates a compare for one key. An operand that does not match the target counts as zero or
/// empty, an unknown target compares as equal, and an unknown operator is satisfied.
fn satisfies(compare: &Compare<'_>, kv: &KeyValue<'_>) -> bool {
    let order = match (compare.target, compare.operand) {
        (TARGET_VALUE, Operand::Value(value)) => kv.value.cmp(value),
        (TARGET_VALUE, _) => kv.value.cmp(&[]),
        (TARGET_CREATE, Operand::CreateRevision(revision)) => kv.create_revision.cmp(&revision),
        (TARGET_CREATE, _) => kv.create_revision.cmp(&0),
        (TARGET_MOD, Operand::ModRevision(revision)) => kv.mod_revision.cmp(&revision),
        (TARGET_MOD, _) => kv.mod_revision.cmp(&0),
        (TARGET_VERSION, Operand::Version(version)) => kv.version.cmp(&version),
        (TARGET_VERSION, _) => kv.version.cmp(&0),
        (TARGET_LEASE, Operand::Lease(lease)) => kv.lease.cmp(&lease),
        (TARGET_LEASE, _) => kv.lease.cmp(&0),
        _ => std::cmp::Ordering::Equal,
    };
    match compare.result {
        RESULT_EQUAL => order.is_eq(),
        RESULT_NOT_EQUAL => order.is_ne(),
        RESULT_GREATER => order.is_gt(),
        RESULT_LESS => order.is_lt(),
        _ => true,
    }
}

/// Executes a validated transaction.
struct Executor<'w, 't, 'r, T> {
    writer: &'w mut Writer<'t, T>,
    txns: &'w Txns<'r>,
    /// The rest of the path.
    path: &'w [bool],
}

impl<T: Tables> Executor<'_, '_, '_, T> {
    /// Appends `succeeded` and `responses` of a TxnResponse.
    fn txn(&mut self, position: usize, out: &mut Vec<u8>) {
        let succeeded = pop_branch(&mut self.path);
        wire::put_bool(out, SUCCEEDED_FIELD, succeeded);
        let txns = self.txns;
        for op in branch(txns, position, succeeded) {
            match op {
                Op::Txn(position) => {
                    // A nested transaction has a header, but it is empty.
                    let mut inner = Vec::new();
                    wire::put_message(&mut inner, HEADER_FIELD, &[]);
                    self.txn(*position, &mut inner);
                    put_response(out, TXN_FIELD, &inner);
                }
                op => self.leaf(op, out),
            }
        }
    }

    #[inline(never)]
    fn leaf(&mut self, op: &Op<'_>, out: &mut Vec<u8>) {
        let mut body = Vec::new();
        let field = match op {
            Op::Range(range) => {
                let mut response = header(&self.writer.view());
                self.writer.range(range, &mut response);
                return put_response(out, RANGE_FIELD, &response);
            }
            Op::Put(put) => {
                self.writer.put(put, &mut body);
                PUT_FIELD
            }
            Op::DeleteRange(delete) => {
                self.writer.delete_range(delete, &mut body);
                DELETE_RANGE_FIELD
            }
            Op::Txn(_) | Op::Empty | Op::TooDeep => return,
        };
        let mut response = header(&self.writer.view());
        response.extend_from_slice(&body);
        put_response(out, field, &response);
    }
}

/// The header of a nested response, which has only the revision.
fn header(view: &State) -> Vec<u8> {
    let mut fields = Vec::new();
    wire::put_int64(&mut fields, REVISION_FIELD, view.revision);
    let mut header = Vec::new();
    wire::put_message(&mut header, HEADER_FIELD, &fields);
    header
}

#[inline(never)]
fn put_range_response<T: Tables>(tables: &T, view: &State, range: &Range<'_>, out: &mut Vec<u8>) {
    let mut response = header(view);
    let mut buffer = Buffer::new(tables, &mut response);
    match range::range(tables, &mut buffer, view, range, Purpose::Response) {
        Ok(found) => found.append_to(&mut buffer),
        Err(rejection) => unreachable!("a validated range failed: {rejection:?}"),
    }
    put_response(out, RANGE_FIELD, &response);
}

/// Appends a ResponseOp with one field to `responses`.
fn put_response(out: &mut Vec<u8>, field: u32, response: &[u8]) {
    let length = 1 + wire::varint_length(response.len() as u64) + response.len();
    wire::put_varint(out, u64::from(RESPONSES_FIELD) << 3 | 2);
    wire::put_varint(out, length as u64);
    wire::put_message(out, field, response);
}

/// The operations that a transaction would execute, in order, with those of nested transactions in
/// their place. Fails as [`execute`] would.
pub fn operations<'t, 'r, T: Tables>(
    tables: &T,
    view: &State,
    txns: &'t Txns<'r>,
) -> Result<Vec<&'t Op<'r>>, Rejection> {
    let path = check(tables, view, txns)?;
    let mut path = &path[..];
    let mut operations = Vec::new();
    let mut open = vec![branch(txns, Txns::ROOT, pop_branch(&mut path)).iter()];
    while let Some(innermost) = open.last_mut() {
        match innermost.next() {
            Some(Op::Txn(nested)) => open.push(branch(txns, *nested, pop_branch(&mut path)).iter()),
            Some(operation) => operations.push(operation),
            None => drop(open.pop()),
        }
    }
    Ok(operations)
}
