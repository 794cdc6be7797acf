//! `--as`: gives a copy of a module another name, in a custom section that the server reads.

use bytes::Bytes;
use instar_config::MODULE_NAME_SECTION;
use instar_config::limits::MACHINE_NAME_BYTES;

use crate::command_line::Invocation;
use crate::failure::Failure;

/// The ID of a custom section in a Wasm module or component.
const CUSTOM_SECTION: u8 = 0;

// Both lengths in the section then take one byte.
const _: () = assert!(1 + MODULE_NAME_SECTION.len() + MACHINE_NAME_BYTES < 0x80);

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

/// The component under a name that [`name`] has returned.
pub(super) fn renamed(component: &[u8], name: &str) -> Bytes {
    let section = MODULE_NAME_SECTION.len();
    let header = [CUSTOM_SECTION, (1 + section + name.len()) as u8, section as u8];
    [component, &header, MODULE_NAME_SECTION.as_bytes(), name.as_bytes()].concat().into()
}
