//! Prints responses in each of etcdctl's output formats.

mod deploy_plan;
mod fields;
mod format;
mod json;
mod json_object;
mod lines;
mod machines;
pub mod module_rows;
pub mod module_usage;
mod modules;
mod protobuf;
mod reply;
pub mod shadow;
mod simple;
mod stdout;
mod table;

pub use deploy_plan::text as deploy_plan;
pub use format::Format;
pub use json_object::{Object, array, string};
pub use lines::{counted, joined};
pub use machines::{digest_name, dry_run_text, migrating, own_rules};
pub use modules::{module_label, policy_name, result_json};
pub use reply::{FileHash, Health, Reply, SnapshotStatus};
pub use stdout::{line, name_text, redraw, write_out};

use crate::failure::Failure;

/// Prints to stdout in one format.
#[derive(Clone, Debug)]
pub struct Output {
    pub format: Format,
    pub hex: bool,
    /// In the `simple` format, prints values without keys.
    pub value_only: bool,
}

impl Output {
    pub fn new(format: Format, hex: bool) -> Self {
        Self { format, hex, value_only: false }
    }

    pub fn print(&self, reply: &Reply) -> Result<(), Failure> {
        let bytes = match self.format {
            Format::Simple => {
                simple::render(reply, simple::Style { hex: self.hex, value_only: self.value_only })
            }
            Format::Fields => fields::render(reply, self.hex)?.into_bytes(),
            Format::Json => json::render(reply, self.hex).into_bytes(),
            Format::Protobuf => return stdout::write_raw(&protobuf::render(reply)?),
            Format::Table => table::render(reply)?.into_bytes(),
        };
        write_out(&bytes)
    }
}
