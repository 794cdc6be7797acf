//! `--as`: gives a copy of a module another name, in a custom section that the server reads.

use instar_config::limits::MACHINE_NAME_BYTES;

use crate::command_line::Invocation;
use crate::failure::Failure;

/// The value of `--as`, if it is given.
pub(super) fn name(invocation: &Invocation) -> Result<Option<String>, Failure> {
    let name = invocation.text("as");
    let is_valid = (1..=MACHINE_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    if !invocation.is_given("as") {
        return Ok(None);
    }
    if !is_valid {
        return Err(Failure::arguments(format!(
            "invalid --as {name:?}: expected 1 to {MACHINE_NAME_BYTES} printable ASCII characters, \
             without spaces or slashes"
        )));
    }
    Ok(Some(name))
}
