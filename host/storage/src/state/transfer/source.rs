//! Encodes a view for a transfer, from its start or from where an earlier attempt ended.
//!
//! Invariant: one `Source` always gives the same bytes, so the bytes after a `Position` continue those of any
//! earlier attempt.

use std::convert::Infallible;
use std::io::Write;
use std::ops::ControlFlow;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::state::copies::position::Position;
use crate::state::copies::snapshot::{self, Version, WriteError};
use crate::state::rows::chunk::{ROW_HEAD_BYTES, encode_row};
use crate::state::rows::value::Value;
use crate::state::views::view::View;
use crate::{StateFormat, StorageError, TableKind, TableSpec, Tables};

/// The disk space that a receiver needs for a snapshot: the state is somewhat larger.
pub fn needed_bytes(size_bytes: u64) -> u64 {
    size_bytes.saturating_add(size_bytes / 4)
}

/// A view, and the form in which it is sent.
pub struct Source {
    view: Arc<View>,
    form: Form,
    size_bytes: u64,
}

enum Form {
    /// The version that every release reads. A transfer cannot resume.
    SinglePass,
    /// Version 4, with these tables.
    Resumable(Vec<TableSpec>),
}

impl Source {
    /// For a receiver that may be of an earlier release.
    pub fn single_pass(view: Arc<View>) -> Result<Self, StorageError> {
        Ok(Self { size_bytes: snapshot::size(&view)?, view, form: Form::SinglePass })
    }

    /// For a receiver that reads version 4, and has `room_bytes` of disk space. The derived tables are left
    /// out if they are incomplete or would not fit, and the receiver then rebuilds them.
    pub fn resumable(view: Arc<View>, room_bytes: u64) -> Result<Self, StorageError> {
        if view.applied_state().format < StateFormat::V3 {
            return Self::single_pass(view);
        }
        let mut tables = view.durable_tables();
        let stored = view.stored_totals()?;
        let mut rows_bytes = stored.rows * ROW_HEAD_BYTES as u64 + stored.bytes;
        let derived = view.complete_derived_tables();
        let mut derived_bytes = view.size().derived_bytes;
        for table in &derived {
            derived_bytes += view.count(table.id, &[], &[])? * ROW_HEAD_BYTES as u64;
        }
        if !derived.is_empty() && needed_bytes(rows_bytes + derived_bytes) <= room_bytes {
            rows_bytes += derived_bytes;
            tables.extend(derived);
            tables.sort_by_key(|table| table.id);
        }
        let head = snapshot::head(Version::Resumable, view.applied_state(), &tables);
        let framing_bytes = head.len() + snapshot::end(Xxh3::new(), &head, 0).len();
        let size_bytes = framing_bytes as u64 + rows_bytes;
        Ok(Self { view, form: Form::Resumable(tables), size_bytes })
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn is_resumable(&self) -> bool {
        matches!(self.form, Form::Resumable(_))
    }

    /// The exact length of the whole snapshot.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Writes the bytes after `from`, or all of them, in small writes. Flushes `sink`.
    ///
    /// # Panics
    /// There is a position, and the source is not resumable.
    pub fn write_to(
        &self,
        from: Option<&Position>,
        sink: &mut impl Write,
    ) -> Result<(), WriteError> {
        let Form::Resumable(tables) = &self.form else {
            assert!(from.is_none(), "this snapshot cannot resume");
            return snapshot::write_to(&self.view, sink);
        };
        let head = snapshot::head(Version::Resumable, self.view.applied_state(), tables);
        if from.is_none() {
            sink.write_all(&head)?;
        }
        let mut position = from.cloned().unwrap_or_default();
        for table in tables {
            let start = match from {
                Some(from) if table.id < from.table => continue,
                // The smallest key after the last one that was received.
                Some(from) if table.id == from.table => [&from.key[..], &[0]].concat(),
                _ => Vec::new(),
            };
            self.write_table(table, &start, &mut position, sink)?;
        }
        sink.write_all(&snapshot::end(position.checksum_of_rows(), &head, position.rows))?;
        Ok(sink.flush()?)
    }

    /// Writes the rows from the key `start` on, and adds them to the count and the checksum of `position`.
    fn write_table(
        &self,
        table: &TableSpec,
        start: &[u8],
        position: &mut Position,
        sink: &mut impl Write,
    ) -> Result<(), WriteError> {
        let mut row = Vec::new();
        let mut written = Ok(());
        let mut write = |key: &[u8], value: Value<'_>| {
            row.clear();
            let Ok(()) = encode_row(table.id, key, value, |part| {
                row.extend_from_slice(part);
                Ok::<(), Infallible>(())
            });
            position.chain(&row);
            position.rows += 1;
            written = sink.write_all(&row);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        match table.kind {
            TableKind::Durable => self.view.scan_stored(table.id, start, &mut write)?,
            TableKind::Derived => {
                let visit = &mut |key: &[u8], value: &[u8]| write(key, Value::plain(value));
                self.view.scan(table.id, start, &[], false, visit)?;
            }
        }
        Ok(written?)
    }
}
