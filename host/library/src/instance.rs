//! An instance is a copy of a module under another name, which the server reads from a custom section.

use instar_config::MODULE_NAME_SECTION;
use instar_config::limits::MACHINE_NAME_BYTES;

/// The ID of a custom section in a Wasm module or component.
const CUSTOM_SECTION: u8 = 0;

// Both lengths in the section then take one byte.
const _: () = assert!(1 + MODULE_NAME_SECTION.len() + MACHINE_NAME_BYTES < 0x80);

/// The component under a name of at most `MACHINE_NAME_BYTES`.
pub fn renamed(component: &[u8], name: &str) -> Vec<u8> {
    let section = MODULE_NAME_SECTION.len();
    let header = [CUSTOM_SECTION, (1 + section + name.len()) as u8, section as u8];
    [component, &header, MODULE_NAME_SECTION.as_bytes(), name.as_bytes()].concat()
}

/// The inverse of [`renamed`]. `None` if the component is no instance of that name.
pub fn original<'c>(component: &'c [u8], name: &str) -> Option<&'c [u8]> {
    component.strip_suffix(&renamed(&[], name)[..])
}
