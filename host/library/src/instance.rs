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

/// Whether these bytes are only what [`renamed`] appends.
pub(crate) fn is_name_section(bytes: &[u8]) -> bool {
    let name = bytes.get(renamed(&[], "").len()..).and_then(|name| str::from_utf8(name).ok());
    name.is_some_and(|name| name.len() <= MACHINE_NAME_BYTES && renamed(&[], name) == bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LIBRARY, is_standard};

    #[test]
    fn only_a_name_may_be_added_to_a_standard_module() {
        let component = LIBRARY[0].component;
        let instance = renamed(component, "mail");
        assert!(is_standard(component) && is_standard(&instance));
        for other in [&component[1..], &[component, &[1, 0]].concat(), &renamed(&instance, "a")] {
            assert!(!is_standard(other));
        }
    }
}
