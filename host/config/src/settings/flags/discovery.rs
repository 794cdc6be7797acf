//! etcd's discovery flags.

use Kind::{Boolean, Duration, Text};
use Section::Clustering;

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "discovery-srv",
        Clustering,
        Text,
        "",
        "Discover the members of a new cluster in DNS instead of using --initial-cluster. The \
         SRV records `_etcd-server-ssl._tcp` (TLS) and `_etcd-server._tcp` of this domain must \
         list all members, including this one's --initial-advertise-peer-urls. Ignored if the \
         member has data.",
    ),
    flag(
        "discovery-srv-name",
        Clustering,
        Text,
        "",
        "Suffix that distinguishes clusters in one domain. With `blue`, the records are \
         `_etcd-server-ssl-blue._tcp` and `_etcd-server-blue._tcp`.",
    ),
    flag(
        "discovery-token",
        Clustering,
        Text,
        "",
        "Discover the members of a new cluster through a running cluster (the discovery service) \
         instead of using --initial-cluster. Each member registers under \
         `/_etcd/registry/TOKEN`, and waits for the others. First put the cluster size in \
         `/_etcd/registry/TOKEN/_config/size`. A token is valid for one cluster only, and \
         replaces --initial-cluster-token. Ignored if the member has data.",
    ),
    flag(
        "discovery-endpoints",
        Clustering,
        Text,
        "",
        "Comma-separated client endpoints of the discovery service.",
    ),
    flag(
        "discovery-dial-timeout",
        Clustering,
        Duration,
        "2s",
        "Timeout for connecting to the discovery service.",
    ),
    flag(
        "discovery-request-timeout",
        Clustering,
        Duration,
        "5s",
        "Timeout for a request to the discovery service. Failed requests are retried with \
         backoff.",
    ),
    flag(
        "discovery-keepalive-time",
        Clustering,
        Duration,
        "2s",
        "Idle time after which the discovery service is pinged. As in etcd's clients, the \
         minimum is 10s.",
    ),
    flag(
        "discovery-keepalive-timeout",
        Clustering,
        Duration,
        "6s",
        "Time to wait for the discovery service to respond to a ping.",
    ),
    flag(
        "discovery-insecure-transport",
        Clustering,
        Boolean,
        "true",
        "Connect to the discovery service without TLS if an endpoint has no scheme and no \
         certificate is set.",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        Clustering,
        Boolean,
        "false",
        "Do not verify the discovery service's certificate (for tests only).",
    ),
    flag(
        "discovery-cert",
        Clustering,
        Text,
        "",
        "Client certificate file to present to the discovery service.",
    ),
    flag("discovery-key", Clustering, Text, "", "Private key file for --discovery-cert."),
    flag(
        "discovery-cacert",
        Clustering,
        Text,
        "",
        "CA file for verifying the discovery service's certificate. By default the system's CAs \
         are used.",
    ),
    flag(
        "discovery-user",
        Clustering,
        Text,
        "",
        "User for authenticating to the discovery service: name, or name:password.",
    ),
    flag(
        "discovery-password",
        Clustering,
        Text,
        "",
        "Password for the discovery service, if --discovery-user does not include it.",
    ),
];
