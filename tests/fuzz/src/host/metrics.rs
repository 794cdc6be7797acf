//! Takes the place of the server's metrics for the gRPC files.

use std::cell::Cell;

/// Adds up the bytes of a call's request messages. Responses are not fuzzed.
pub struct Call<'a>(pub &'a Cell<usize>);

pub struct SentMessages;

impl Call<'_> {
    pub fn received(&self, bytes: usize) {
        self.0.set(self.0.get() + bytes);
    }

    pub fn sent(&self, _bytes: usize) {}

    pub fn sent_messages(&self) -> SentMessages {
        SentMessages
    }
}

impl SentMessages {
    pub fn sent(&self, _bytes: usize) {}
}
