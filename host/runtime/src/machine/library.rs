//! Detects the version of the `guest-kv` library with which a state machine was built.

use instar_config::machine_library::UNRECORDED;
use wasmtime::wasmparser::{Parser, Payload};

use crate::Description;
use crate::engine::validate::is_name;

/// The custom section in which `export_machine!` records the version.
const SECTION: &str = "instar-library";
/// A message of every library from before that record.
const UNRECORDED_MARK: &[u8] = b"the machine's state is corrupt: ";

/// `None` for a built-in state machine, and for one that does not use the library.
pub(super) fn of(
    component: &[u8],
    description: &Description,
    may_be_older: bool,
) -> Option<String> {
    let may_be_older =
        may_be_older && !proto::is_built_in(&description.version, description.schema_version);
    let mut library = None;
    for payload in Parser::new(0).parse_all(component).map_while(Result::ok) {
        match payload {
            Payload::CustomSection(section) if section.name() == SECTION => {
                return String::from_utf8(section.data().to_vec()).ok().filter(|it| is_name(it));
            }
            Payload::DataSection(section) if may_be_older => {
                let segments = section.into_iter().map_while(Result::ok);
                if segments
                    .flat_map(|it| it.data.windows(UNRECORDED_MARK.len()))
                    .any(|it| it == UNRECORDED_MARK)
                {
                    library = Some(UNRECORDED.to_owned());
                }
            }
            _ => {}
        }
    }
    library
}
