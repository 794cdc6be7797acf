//! Public result types that the modules below the crate root produce.

use crate::tables::Table;

/// Identifies a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub table: Table,
    pub key: Vec<u8>,
}

/// The status of an incremental task: a cursor to resume from, or done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    More(Vec<u8>),
    Done,
}
