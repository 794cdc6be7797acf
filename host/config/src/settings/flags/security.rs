//! etcd's flags for TLS, towards clients and towards peers.

use Kind::{Boolean, Text, Unsigned32};
use Section::{Features, Security};

use super::{Flag, Kind, Section, flag};

const fn security(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    flag(name, Security, kind, default, help)
}

pub(super) static FLAGS: &[Flag] = &[
    security(
        "cert-file",
        Text,
        "",
        "The certificate that clients are served with where a URL is https:// or unixs://: a PEM file, with what leads to its authority behind it. It is read again when it has changed, as all files here are; a connection keeps what it began with.",
    ),
    security("key-file", Text, "", "The private key of --cert-file, a PEM file."),
    security(
        "client-cert-auth",
        Boolean,
        "false",
        "Have clients show a certificate. Who may sign it, --trusted-ca-file says, or else the system.",
    ),
    security(
        "trusted-ca-file",
        Text,
        "",
        "Certificates that may sign those of clients, a PEM file. With it clients have to show one, as with --client-cert-auth.",
    ),
    security(
        "client-crl-file",
        Text,
        "",
        "A list of revoked certificates (DER or PEM). Clients that have one of them in their chain are turned away, whoever has signed the list.",
    ),
    security(
        "client-cert-allowed-hostname",
        Text,
        "",
        "Host names and IP addresses, separated by commas: a client's certificate has to be valid for one of them.",
    ),
    security(
        "client-cert-allowed-cn",
        Text,
        "",
        "Common names, separated by commas: a client's certificate has to have one of them. Not together with --client-cert-allowed-hostname. Instar's own flag: etcd has it in its configuration file only.",
    ),
    security(
        "auto-tls",
        Boolean,
        "false",
        "Without --cert-file, serve clients with a certificate that the member makes for itself, in the data directory under fixtures/client. It secures the connection and proves nothing.",
    ),
    security(
        "peer-cert-file",
        Text,
        "",
        "The certificate that this member serves other members with, and shows them where it connects to them: a PEM file, like --cert-file.",
    ),
    security("peer-key-file", Text, "", "The private key of --peer-cert-file, a PEM file."),
    security(
        "peer-client-cert-auth",
        Boolean,
        "false",
        "Have members that connect to this one show a certificate. Who may sign it, --peer-trusted-ca-file says, or else the system.",
    ),
    security(
        "peer-client-cert-file",
        Text,
        "",
        "What this member shows others where it connects to them, if it is not --peer-cert-file.",
    ),
    security(
        "peer-client-key-file",
        Text,
        "",
        "The private key of --peer-client-cert-file, a PEM file.",
    ),
    security(
        "peer-trusted-ca-file",
        Text,
        "",
        "Certificates that may sign those of other members, whoever has connected to whom: a PEM file. With it they have to show one, as with --peer-client-cert-auth.",
    ),
    security(
        "peer-crl-file",
        Text,
        "",
        "A list of revoked certificates, like --client-crl-file, for members that connect to this one.",
    ),
    security(
        "peer-cert-allowed-cn",
        Text,
        "",
        "Common names, separated by commas: another member's certificate has to have one of them, whoever has connected to whom.",
    ),
    security(
        "peer-cert-allowed-hostname",
        Text,
        "",
        "Host names and IP addresses, separated by commas: another member's certificate has to be valid for one of them. Not together with --peer-cert-allowed-cn.",
    ),
    security(
        "peer-auto-tls",
        Boolean,
        "false",
        "Without --peer-cert-file, serve other members with a certificate that the member makes for itself, in the data directory under fixtures/peer, and believe theirs. It keeps listeners out, and no impostors.",
    ),
    security(
        "self-signed-cert-validity",
        Unsigned32,
        "1",
        "For how many years the certificates of --auto-tls and --peer-auto-tls are valid. To have new ones made, remove them and start again.",
    ),
    security(
        "cipher-suites",
        Text,
        "",
        "Cipher suites for TLS1.2, separated by commas; all that there are if it is empty. Those of TLS1.3 are always on.",
    ),
    security("tls-min-version", Text, "TLS1.2", "The oldest TLS that is spoken: TLS1.2 or TLS1.3."),
    security(
        "tls-max-version",
        Text,
        "",
        "The newest TLS that is spoken: TLS1.2 or TLS1.3; the newest that there is if it is empty.",
    ),
    flag(
        "peer-skip-client-san-verification",
        Features,
        Boolean,
        "false",
        "Do not look whether the certificate of a member that connects to this one is for the address that it comes from. Without this flag it has to be, unless it names no hosts and addresses at all.",
    ),
];
