//! Translates the settings of etcd 3.4 to 3.6 into their successors, so that the rest of the
//! configuration knows only current names. If both names are set, the current one wins.
//!
//! Enabling a feature that Instar lacks is an error on the command line, but only a warning in an environment
//! variable or a configuration file. etcd 3.6 and 3.7 make the same distinction, and it matters because the
//! sample file of etcd 3.5 has `enable-v2: true`.

use super::error::ConfigError;
use super::feature_gates;
use super::flags::{self, Effect, Flag};
use super::parse::{FlagValues, Notice, boolean, text};
use super::value::Value;

/// Sets the successors of the deprecated flags in `given`. Returns a notice for each.
pub(super) fn translate(given: &mut FlagValues) -> Vec<Notice> {
    let mut notices = Vec::new();
    for flag in flags::all() {
        if !given.is_set(flag.name) {
            continue;
        }
        let Some(value) = given.value(flag.name) else { continue };
        let (successor, is_overridden) = match flag.effect {
            Effect::Renamed(name) => (name.to_owned(), !given.set_if_unset(name, value)),
            Effect::Gate(gate) => {
                let is_on = value == Value::Boolean(true);
                let is_overridden = feature_gates::is_named(given, gate);
                if !is_overridden {
                    given.add_gates(&format!("{gate}={is_on}"));
                }
                (format!("feature-gates={gate}={is_on}"), is_overridden)
            }
            _ => continue,
        };
        notices.push(Notice::Deprecated { flag: flag.name, successor, is_overridden });
    }
    if boolean(given, "debug") {
        let is_overridden = !given.set_if_unset("log-level", Value::Text("debug".to_owned()));
        let successor = "log-level=debug".to_owned();
        notices.push(Notice::Deprecated { flag: "debug", successor, is_overridden });
    }
    if text(given, "logger") == "capnslog" {
        notices.push(Notice::WithoutEffect { flag: "logger", reason: "the format is zap's" });
    }
    notices
}

/// Checks the flags of the command line, before variables are added.
///
/// # Errors
/// A flag switches on a feature that Instar lacks.
pub(super) fn check_arguments(given: &FlagValues) -> Result<(), ConfigError> {
    let is_on = |flag: &Flag| {
        given.is_set(flag.name) && given.value(flag.name) != flag.parse(flag.default).ok()
    };
    for flag in flags::all() {
        if let Effect::OnlyDefault(reason) = flag.effect
            && is_on(flag)
        {
            return Err(ConfigError::RemovedFeature { flag: flag.name, reason });
        }
    }
    Ok(())
}

/// Checks `--discovery`. `knows_peers` is whether the member can do without it.
///
/// # Errors
/// The member depends on v2 discovery. Without it, it would form a cluster of its own.
pub(super) fn check_v2_discovery(
    given: &FlagValues,
    knows_peers: bool,
) -> Result<Option<Notice>, ConfigError> {
    if text(given, "discovery").is_empty() {
        return Ok(None);
    }
    let reason = "this member does not need v2 discovery to find its peers";
    let notice = Notice::WithoutEffect { flag: "discovery", reason };
    if knows_peers { Ok(Some(notice)) } else { Err(ConfigError::V2Discovery) }
}
