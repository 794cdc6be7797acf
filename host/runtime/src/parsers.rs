//! Exposes the parsers of guests' data to the fuzz targets in `tests/fuzz`.

pub use super::machine::codec::{Change, CountAt, Decoder, EndedEntry};
pub use super::machine::outcome::{UncheckedOutcome, accept};
pub use super::module::bare::{BareEngines, BareModule};
