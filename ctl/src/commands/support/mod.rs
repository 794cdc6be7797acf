//! Helpers shared by several groups of commands.

pub mod bulk;
pub mod child_process;
pub mod confirm;
pub mod interrupts;
pub mod long_operation;
pub mod moment;
pub mod paged_delete;
pub mod past_events;
pub mod progress;
pub mod project;
pub mod remote;
pub mod replayer;
pub mod revision_times;
pub mod revisions;
pub mod server_config;
pub mod size;
pub mod text_table;
pub mod watch_stream;
pub mod words;
pub mod work_directory;
