//! The command tables of `etcdctl`, `etcdutl` and `instarctl`: names, flags, help and handlers.

mod common;
mod etcdctl;
mod etcdutl;
mod instarctl;
mod machine;
mod module;
mod production;
mod recovery;
mod tenant;
#[cfg(test)]
mod tests;

use crate::command_line::Command;

/// Returns the root command for the name that the binary was invoked by.
pub fn named(name: &str) -> &'static Command {
    match name {
        "etcdctl" => &etcdctl::ROOT,
        "etcdutl" => &etcdutl::ROOT,
        _ => &instarctl::ROOT,
    }
}
