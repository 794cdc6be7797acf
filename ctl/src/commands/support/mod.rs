//! HEADER

pub(crate) mod interrupts;
pub(crate) mod plain_http;
pub(crate) mod progress;
pub(crate) mod words;
