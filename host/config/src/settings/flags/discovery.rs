//! etcd's flags by which a new member finds the others.

use Kind::{Boolean, Duration, Text};
use Section::Clustering;

use super::{Flag, Kind, Section, flag};

pub(super) static FLAGS: &[Flag] = &[
    flag(
        "discovery-srv",
        Clustering,
        Text,
        "",
        "Find the members of a new cluster in DNS, in place of --initial-cluster: the domain whose SRV records `_etcd-server-ssl._tcp` (for members with TLS) and `_etcd-server._tcp` name all of them, this one with the address that --initial-advertise-peer-urls has. A member that has data ignores it.",
    ),
    flag(
        "discovery-srv-name",
        Clustering,
        Text,
        "",
        "Tells several clusters of one domain apart: with `blue` the records are those of `_etcd-server-ssl-blue._tcp` and `_etcd-server-blue._tcp`.",
    ),
    flag(
        "discovery-token",
        Clustering,
        Text,
        "",
        "Find the members of a new cluster through a running one, in place of --initial-cluster: each enters itself there below the key `/_etcd/registry/TOKEN`, and waits until all have. How many they are, the key `/_etcd/registry/TOKEN/_config/size` says, which has to be put first. The token serves one cluster only, and is its --initial-cluster-token. A member that has data ignores it.",
    ),
    flag(
        "discovery-endpoints",
        Clustering,
        Text,
        "",
        "Where clients reach that running cluster, separated by commas.",
    ),
    flag(
        "discovery-dial-timeout",
        Clustering,
        Duration,
        "2s",
        "How long a connection to it may take.",
    ),
    flag(
        "discovery-request-timeout",
        Clustering,
        Duration,
        "5s",
        "How long a request to it may take. What fails is tried again, after longer and longer pauses.",
    ),
    flag(
        "discovery-keepalive-time",
        Clustering,
        Duration,
        "2s",
        "Time after which it is asked whether it is still there; less than 10s is taken for 10s, as by etcd's clients.",
    ),
    flag(
        "discovery-keepalive-timeout",
        Clustering,
        Duration,
        "6s",
        "Time that it has to answer that.",
    ),
    flag(
        "discovery-insecure-transport",
        Clustering,
        Boolean,
        "true",
        "Connect to it without TLS where an endpoint has no scheme, and no certificate is given.",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        Clustering,
        Boolean,
        "false",
        "Do not verify its certificate (for tests only).",
    ),
    flag(
        "discovery-cert",
        Clustering,
        Text,
        "",
        "The file with the certificate that this member shows it.",
    ),
    flag("discovery-key", Clustering, Text, "", "The file with the private key of that."),
    flag(
        "discovery-cacert",
        Clustering,
        Text,
        "",
        "The file with the certificates that its own has to come from. By default those that the system believes.",
    ),
    flag(
        "discovery-user",
        Clustering,
        Text,
        "",
        "The user as whom this member speaks to that cluster: name, or name:password.",
    ),
    flag(
        "discovery-password",
        Clustering,
        Text,
        "",
        "That user's password, where --discovery-user does not have it.",
    ),
];
