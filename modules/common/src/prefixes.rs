//! The query with which the host checks a configuration against the module's grants.

use instar_sdk::{Page, Rejection};
use serde::Serialize;

/// The host runs this query before it activates or configures a module.
pub const PREFIXES_QUERY: &str = "instar.prefixes";

/// A prefix in a configuration.
#[derive(Serialize)]
pub struct Prefix {
    setting: String,
    prefix: String,
    /// Whether all keys under it must be granted. Otherwise some are enough.
    whole: bool,
    /// Whether all keys under it are the module's own. `instarctl undo` leaves those alone.
    written: bool,
}

impl Prefix {
    /// The prefix of the entry at position `at` of a list of rules.
    pub fn of_rule(list: &str, at: usize, prefix: &str) -> Prefix {
        let setting = format!("{list}[{at}].prefix");
        Prefix { setting, prefix: prefix.to_owned(), whole: false, written: false }
    }

    /// A prefix under which the module writes.
    pub fn written(setting: &str, prefix: &str) -> Prefix {
        Prefix {
            setting: setting.to_owned(),
            prefix: prefix.to_owned(),
            whole: true,
            written: true,
        }
    }
}

/// The response to [`PREFIXES_QUERY`].
pub fn prefixes(all: &[Prefix]) -> Result<Page, Rejection> {
    #[derive(Serialize)]
    struct Response<'a> {
        #[serde(rename = "instar.prefixes")]
        all: &'a [Prefix],
    }
    Page::json(&Response { all })
}
