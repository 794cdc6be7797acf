//! The transactions that write the file, and the threads that run them.

pub(crate) mod compressed;
pub(crate) mod file_writer;
pub(crate) mod job_queue;
pub(crate) mod saved_derived;
