//! `--ephemeral`: the defaults of a server for test suites, and the flags that contradict it.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;

use super::error::ConfigError;
use super::parse::{FlagValues, boolean, urls};
use super::url::Url;
use super::value::Value;
use super::{Config, InitialCluster, flags};

/// What the name of an ephemeral server's data directory begins with.
const PREFIX: &str = "instar-ephemeral-";
const ANY_PORT: &str = "http://127.0.0.1:0";

/// They name data to keep, or other members.
const EXCLUDED: [&str; 9] = [
    "data-dir",
    "wal-dir",
    "archive-url",
    "initial-cluster",
    "initial-cluster-state",
    "auto-join",
    "force-new-cluster",
    "discovery-srv",
    "discovery-endpoints",
];

/// Each flag of advertised URLs, and the flag of the URLs that are bound for them.
const ADVERTISED: [(&str, &str); 2] = [
    ("advertise-client-urls", "listen-client-urls"),
    ("initial-advertise-peer-urls", "listen-peer-urls"),
];

/// Whether `--ephemeral` gives its data directories such a name.
pub fn is_ephemeral_name(name: &str) -> bool {
    let is_unique = |rest: &str| rest.len() == 16 && rest.bytes().all(|it| it.is_ascii_hexdigit());
    name.strip_prefix(PREFIX).is_some_and(is_unique)
}

/// If `--ephemeral` is set, fills in the flags that it implies.
pub(super) fn imply(given: &mut FlagValues) -> Result<(), ConfigError> {
    if !boolean(given, "ephemeral") {
        return Ok(());
    }
    if let Some(flag) = EXCLUDED.into_iter().find(|flag| given.is_set(flag)) {
        return Err(ConfigError::NotEphemeral(flag));
    }
    // The printed URL could be that of a real server.
    let is_alone =
        |(advertised, listened): &(&str, &str)| given.is_set(advertised) && !given.is_set(listened);
    if let Some((advertised, listened)) = ADVERTISED.into_iter().find(is_alone) {
        return Err(ConfigError::EphemeralUrl { advertised, listened });
    }
    let unique = RandomState::new().hash_one(std::process::id());
    let directory = std::env::temp_dir().join(format!("{PREFIX}{unique:016x}"));
    for (name, text) in [
        ("data-dir", directory.to_string_lossy().as_ref()),
        ("name", "ephemeral"),
        ("unsafe-no-fsync", "true"),
        ("log-level", "warn"),
        ("listen-client-urls", ANY_PORT),
        ("listen-peer-urls", ANY_PORT),
    ] {
        let value = flags::find(name).and_then(|flag| flag.parse(text).ok());
        given.set_if_unset(name, value.expect("the flag exists, and the text is valid"));
    }
    for (advertised, listened) in ADVERTISED {
        given.set_if_unset(advertised, Value::Urls(urls(given, listened)));
    }
    Ok(())
}

impl Config {
    /// Replaces port 0 in an ephemeral server's advertised URLs by the ports that it has bound.
    pub fn advertise_bound_ports(&mut self, clients: &[SocketAddr], peers: &[SocketAddr]) {
        fill_ports(&mut self.advertise_client_urls, clients);
        fill_ports(&mut self.advertise_peer_urls, peers);
        let InitialCluster { members, .. } = &mut self.initial_cluster;
        members.iter_mut().for_each(|member| fill_ports(&mut member.peer_urls, peers));
    }
}

fn fill_ports(urls: &mut [Url], bound: &[SocketAddr]) {
    for url in urls {
        let Some(start) = url.as_str().strip_suffix(":0") else { continue };
        let host = url.bind_address().map(|address| address.ip());
        let address = bound.iter().find(|it| Some(it.ip()) == host).or(bound.first());
        let filled = address.and_then(|it| Url::parse(&format!("{start}:{}", it.port())).ok());
        *url = filled.unwrap_or_else(|| url.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Invocation;

    fn config(more: &[&str]) -> Result<Config, ConfigError> {
        let arguments = ["--ephemeral"].iter().chain(more).map(Into::into);
        match Config::from_args_and_environment(arguments, [])? {
            Invocation::Serve(config) => Ok(*config),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn bound_ports_are_advertised_and_given_ones_kept() {
        let address = |port| [SocketAddr::from(([127, 0, 0, 1], port))];
        for (flags, client) in [
            (&[][..], "http://127.0.0.1:7"),
            (&["--listen-client-urls=http://localhost:9"], "http://localhost:9"),
        ] {
            let mut config = config(flags).unwrap();
            config.advertise_bound_ports(&address(7), &address(8));
            assert_eq!(config.advertise_client_urls[0].as_str(), client);
            assert_eq!(config.initial_cluster.members[0].peer_urls[0].port(), 8);
            assert!(config.is_ephemeral && config.unsafe_no_fsync);
        }
        assert_ne!(config(&[]).unwrap().data_dir, config(&[]).unwrap().data_dir);
    }

    #[test]
    fn url_of_another_server_is_not_advertised() {
        let rejected = config(&["--advertise-client-urls=http://localhost:2379"]);
        assert!(matches!(rejected, Err(ConfigError::EphemeralUrl { .. })), "{rejected:?}");
    }

    #[test]
    fn given_data_directory_is_rejected_instead_of_deleted() {
        assert_eq!(config(&["--data-dir=mine"]), Err(ConfigError::NotEphemeral("data-dir")));
        assert_eq!(config(&["--config-file=mine"]), Err(ConfigError::NotEphemeral("config-file")));
        assert!(!is_ephemeral_name("instar-ephemeral-mine"));
        assert!(EXCLUDED.iter().all(|name| flags::find(name).is_some()));
    }
}
