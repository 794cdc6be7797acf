//! What a successful command returns to the dispatcher.

use crate::mvcc::state::State;
use crate::mvcc::write::Writer;
use crate::tables::Tables;
use crate::types::Row;

/// The effects of a successful command.
pub struct Applied {
    pub body: Vec<u8>,
    pub state: State,
    pub events: Vec<Row>,
}

impl Applied {
    pub fn new<T: Tables>(body: Vec<u8>, writer: Writer<'_, T>) -> Self {
        let body = writer.response(body);
        let (state, events) = writer.finish();
        Applied { body, state, events }
    }
}
