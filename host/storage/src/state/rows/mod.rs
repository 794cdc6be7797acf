//! How rows are laid out in the file. `docs/on-disk-format.md` has the format.

pub(crate) mod blocks;
pub(crate) mod catalog;
pub(crate) mod chunk;
pub(crate) mod file_rows;
pub(crate) mod meta;
pub(crate) mod removals;
pub(crate) mod row_writer;
pub(crate) mod stored;
pub(crate) mod value;
