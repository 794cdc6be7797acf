//! Parses the arguments that the `archive` commands share.

use crate::command_line::Invocation;
use crate::failure::Failure;
use crate::output::Format;

pub fn arguments<const N: usize>(invocation: &Invocation) -> Result<[String; N], Failure> {
    let name = invocation.name();
    let usage = invocation.command.arguments;
    let wrong = |_| Failure::arguments(format!("usage: {name} {usage}"));
    invocation.arguments.clone().try_into().map_err(wrong)
}

pub fn is_json(invocation: &Invocation) -> Result<bool, Failure> {
    match Format::parse(&invocation.text("write-out"))? {
        format @ (Format::Fields | Format::Protobuf) => Err(format.unsupported()),
        format => Ok(format == Format::Json),
    }
}
