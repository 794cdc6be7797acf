//! The settings of the web console.

use super::parse::{FlagValues, boolean, text, urls};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleConfig {
    pub mode: ConsoleMode,
    pub read_only: bool,
    /// The hosts of the advertised client URLs, and the names in `--host-whitelist`. A wildcard
    /// there does not apply to the console.
    pub host_names: Vec<String>,
}

/// The client listeners that serve the console.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsoleMode {
    /// Those that are bound to a loopback address.
    Auto,
    On,
    Off,
}

impl ConsoleConfig {
    pub(super) fn read(given: &FlagValues) -> ConsoleConfig {
        let (advertised, listed) =
            (urls(given, "advertise-client-urls"), text(given, "host-whitelist"));
        let names = advertised.iter().map(|url| url.host()).chain(listed.split(','));
        let names = names.filter(|name| !["", "*"].contains(name));
        ConsoleConfig {
            mode: match text(given, "console").as_str() {
                "on" => ConsoleMode::On,
                "off" => ConsoleMode::Off,
                _ => ConsoleMode::Auto,
            },
            read_only: boolean(given, "console-read-only"),
            host_names: names.map(str::to_owned).collect(),
        }
    }
}
