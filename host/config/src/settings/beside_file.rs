//! The flags and variables that are given beside a configuration file.
//!
//! etcd ignores them all. Here, Instar's own flags apply, and win over the file. One of etcd's flags is
//! ignored as in etcd, which is unsafe if it would have protected a listener.
//!
//! Invariant: nothing beside a file stops a member that has data.

use std::ffi::OsString;

use super::error::ConfigError;
use super::flags;
use super::parse::{self, FlagValues, Notice, urls};
use super::url::Url;
use super::value::Value;

/// Instar's own flags, by the start of their names. Flags that depend on each other share an entry.
const OWN: [&str; 23] = [
    "archive-",
    "auto-defrag",
    "auto-disarm",
    "auto-finalise-delay",
    "auto-join",
    "cache-bytes",
    "client-cert-allowed-cn",
    "client-cert-allowed-uri",
    "client-cert-user-from",
    "client-limits",
    "client-threads",
    "console",
    "early-compaction",
    "leader-priority",
    "machine-cache-dir",
    "machine-upgrades",
    "memory-limit-bytes",
    "metrics-item-names",
    "metrics-tenant-names",
    "peer-cert-allowed-uri",
    "request-log",
    "require-auth",
    "zone",
];

fn is_own(flag: &str) -> bool {
    OWN.iter().any(|start| flag.starts_with(start))
}

/// Sorts the command line and the variables into the flags that `file` keeps, and notices.
pub(super) fn read(
    file: &mut FlagValues,
    mut beside: FlagValues,
    environment: Vec<(OsString, OsString)>,
    notices: &mut Vec<Notice>,
) {
    for (name, value) in environment {
        let variable = name.to_string_lossy().replace("FINALIZE", "FINALISE");
        let Some(flag) = flags::all().find(|it| it.environment_variable() == variable) else {
            continue;
        };
        match parse::environment(&mut beside, [(name, value)]) {
            // The check below needs only those of etcd's variables that are valid.
            _ if !is_own(flag.name) => {}
            Ok(used) => notices.extend(used),
            Err(error) => notices.push(Notice::Unsafe { problem: error.to_string() }),
        }
    }
    for name in beside.names().filter(|name| *name != "config-file") {
        let Some(value) = beside.value(name).filter(|it| *it != Value::Text(String::new())) else {
            continue;
        };
        if is_own(name) {
            file.beside_file.insert(name, value);
        } else if is_changed(&beside, name) && lacks_protection(file, name) {
            let problem = format!(
                "--{name} or its variable is ignored beside --config-file, and the file does not \
                 give that protection: move the setting into the file, or remove it"
            );
            notices.push(Notice::Unsafe { problem });
        } else if file.value(name) != Some(value) {
            notices.push(Notice::WithoutEffect { flag: name, reason: "--config-file replaces it" });
        }
    }
}

/// Whether a flag has another value than its default, which is false or empty unless it has one.
fn is_changed(given: &FlagValues, flag: &str) -> bool {
    let value = given.value(flag).filter(|value| *value != Value::Text(String::new()));
    value.is_some() && value != FlagValues::from_file().value(flag)
}

/// Whether one of etcd's flags protects a listener in a way in which the file does not.
fn lacks_protection(file: &FlagValues, flag: &str) -> bool {
    let (peer, listeners) = match flag.strip_prefix("peer-") {
        Some(_) => ("peer-", &["listen-peer-urls"][..]),
        None => ("", &["listen-client-urls", "listen-client-http-urls"][..]),
    };
    let has = |name: &str| is_changed(file, &format!("{peer}{name}"));
    let has_tls =
        listeners.iter().flat_map(|flag| urls(file, flag)).any(|url| Url::is_secure(&url));
    let verifies = has_tls && (has("trusted-ca-file") || has("client-cert-auth"));
    match &flag[peer.len()..] {
        "cert-file" | "key-file" | "auto-tls" => !has_tls,
        "trusted-ca-file" | "client-cert-auth" => !verifies,
        "client-crl-file" | "crl-file" => !verifies || !is_changed(file, flag),
        "client-cert-allowed-hostname" | "cert-allowed-hostname" | "cert-allowed-cn" => {
            let is_list = |name: &str| name.contains("-allowed-") && is_changed(file, name);
            let is_of_side = |name: &str| name.starts_with("peer-") != peer.is_empty();
            !verifies || !file.names().any(|name| is_list(name) && is_of_side(name))
        }
        "cipher-suites" | "tls-min-version" | "host-whitelist" | "auth-token"
        | "auth-token-ttl" => !has_tls && !is_changed(file, flag),
        _ => false,
    }
}

/// Adds Instar's own flags to the file's values. For a member with data, this leaves out the flags that
/// `check` refuses.
pub(super) fn apply(
    given: &mut FlagValues,
    has_data: bool,
    check: impl Fn(&FlagValues) -> Result<(), ConfigError>,
    notices: &mut Vec<Notice>,
) {
    let own = std::mem::take(&mut given.beside_file);
    let with = |given: &FlagValues, start: &str| {
        let mut values = given.clone();
        let chosen = own.iter().filter(|(name, _)| name.starts_with(start));
        chosen.for_each(|(name, value)| values.replace(name, value.clone()));
        values
    };
    let all = with(given, "");
    if own.is_empty() || !has_data || check(&all).is_ok() {
        *given = all;
        return;
    }
    for start in OWN.into_iter().filter(|start| own.keys().any(|name| name.starts_with(start))) {
        let more = with(given, start);
        match check(&more) {
            Ok(()) => *given = more,
            Err(error) => notices.push(Notice::Unsafe {
                problem: format!("the flags --{start}* beside --config-file do not apply: {error}"),
            }),
        }
    }
}
