//! Writes that are not in the file yet: those of the batch that is being applied (`table_writes`, `spill`,
//! `writes`), and those that are committed (`write_buffer`).

pub(crate) mod buffered_rows;
pub(crate) mod layers;
pub(crate) mod spill;
pub(crate) mod table_writes;
pub(crate) mod write_buffer;
pub(crate) mod writes;
