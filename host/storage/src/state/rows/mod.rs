//! How rows are laid out in the file.
//!
//! The file has these redb tables. Each item gives a table and a key, and then the value. Numbers are little-endian
//! unless stated otherwise, and a string is a 4-byte length followed by that many bytes.
//!
//! - `durable-N`, under a row's key: the row's value, or a pointer to it. N is the table's number, in decimal.
//! - `instar`, under `mark`: the applied state. Its version is the format of the file.
//! - `instar`, under `rows_bytes`: the total size of the keys and values of all durable rows (8 bytes), reported as
//!   `db_size_in_use`.
//! - `instar`, under `peak_bytes`: the highest `rows_bytes` of this file (8 bytes), reported as `db_size`. May be
//!   absent.
//! - `instar`, under `tables`: the number (4 bytes) and name (a string) of every durable table. Present if the file was
//!   built from a snapshot, or has tables that the first state machine does not have.
//! - `instar`, under `blocks`: from format 2 on, the marker (8 bytes), the number of the open block (8), its used bytes
//!   (2), and 1 if the file held 16 MiB of rows when its format last changed, otherwise 0. Format 3 adds by how much
//!   compression shortens a snapshot (8).
//! - `instar`, under `derived`: from format 2 on, the header of the saved derived tables.
//! - `blocks`, under a block number (8 bytes, big-endian): from format 2 on, parts of large values.
//! - `blocks-unused`, under a block number: from format 2 on, the bytes of that block whose values were deleted (4
//!   bytes).
//! - `derived`, under a record number (8 bytes, big-endian): from format 2 on, a record of the saved derived tables, or
//!   a pointer to it.
//! - `removals`, under a record number (8 bytes, big-endian): from format 4 on, the keys of deleted rows, or a pointer
//!   to them.

pub(crate) mod blocks;
pub(crate) mod catalog;
pub(crate) mod checkpointed;
pub(crate) mod chunk;
pub(crate) mod file_rows;
pub(crate) mod meta;
pub(crate) mod removals;
pub(crate) mod row_writer;
pub(crate) mod stored;
pub(crate) mod value;
