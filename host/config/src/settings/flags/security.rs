//! etcd's TLS flags for clients and peers.

use Kind::{Boolean, Text, Unsigned64};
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
        "Server certificate for https:// and unixs:// client URLs: a PEM file with the \
         certificate followed by its chain. All TLS files are reloaded when they change; \
         only a revocation affects existing connections.",
    ),
    security("key-file", Text, "", "The private key of --cert-file, a PEM file."),
    security(
        "client-cert-file",
        Text,
        "",
        "Certificate that this member presents to etcd while it forwards calls during a \
         take-over, if it differs from --cert-file. The gateway needs none, because it calls the \
         server in-process.",
    ),
    security("client-key-file", Text, "", "The private key of --client-cert-file, a PEM file."),
    security(
        "client-cert-auth",
        Boolean,
        "false",
        "Require clients to present a certificate signed by a CA in --trusted-ca-file, which \
         must be set too.",
    ),
    security(
        "trusted-ca-file",
        Text,
        "",
        "PEM file with the CAs that sign client certificates. Implies --client-cert-auth.",
    ),
    security(
        "client-crl-file",
        Text,
        "",
        "Certificate revocation list (DER or PEM). Clients with a revoked certificate in their \
         chain are rejected. The list's signature is not checked.",
    ),
    security(
        "client-cert-allowed-hostname",
        Text,
        "",
        "Comma-separated host names and IP addresses. A client certificate must be valid for one \
         of them.",
    ),
    security(
        "client-cert-allowed-cn",
        Text,
        "",
        "Comma-separated common names. A client certificate must have one of them. Cannot be \
         combined with --client-cert-allowed-hostname. etcd has this setting only in its \
         configuration file.",
    ),
    security(
        "client-cert-allowed-uri",
        Text,
        "",
        "Comma-separated URIs, such as SPIFFE IDs. A client certificate must have one of them as a \
         subject alternative name. A URI that ends with /* allows all below it. Cannot be \
         combined with the other lists of allowed names.",
    ),
    security(
        "client-cert-user-from",
        Text,
        "cn",
        "The part of a client certificate that names the user: 'cn' for the common name, or 'uri' \
         or 'dns' for the first subject alternative name of that kind, or the first one that a \
         list of allowed names has. With several parts, the first that the certificate has counts.",
    ),
    security(
        "auto-tls",
        Boolean,
        "false",
        "If --cert-file is not set, serve clients with a self-signed certificate, stored in \
         fixtures/client in the data directory. Traffic is encrypted, but the server is not \
         authenticated.",
    ),
    security(
        "peer-cert-file",
        Text,
        "",
        "Certificate for peer connections, both incoming and outgoing: a PEM file, like \
         --cert-file.",
    ),
    security("peer-key-file", Text, "", "The private key of --peer-cert-file, a PEM file."),
    security(
        "peer-client-cert-auth",
        Boolean,
        "false",
        "Require connecting peers to present a certificate signed by a CA in \
         --peer-trusted-ca-file, which must be set too.",
    ),
    security(
        "peer-client-cert-file",
        Text,
        "",
        "Certificate for outgoing peer connections, if it differs from --peer-cert-file.",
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
        "PEM file with the CAs that sign peer certificates, for both incoming and outgoing \
         connections. Implies --peer-client-cert-auth.",
    ),
    security(
        "peer-crl-file",
        Text,
        "",
        "Certificate revocation list for incoming peer connections, like --client-crl-file.",
    ),
    security(
        "peer-cert-allowed-cn",
        Text,
        "",
        "Comma-separated common names. A peer's certificate must have one of them, on both \
         incoming and outgoing connections.",
    ),
    security(
        "peer-cert-allowed-hostname",
        Text,
        "",
        "Comma-separated host names and IP addresses. A peer's certificate must be valid for one \
         of them. Cannot be combined with --peer-cert-allowed-cn.",
    ),
    security(
        "peer-cert-allowed-uri",
        Text,
        "",
        "Like --client-cert-allowed-uri, for both incoming and outgoing peer connections. The URI \
         then identifies a peer, so its certificate need not name the host that was dialled.",
    ),
    security(
        "peer-auto-tls",
        Boolean,
        "false",
        "If --peer-cert-file is not set, use a self-signed certificate for peers, stored in \
         fixtures/peer in the data directory, and do not verify theirs. Traffic is encrypted, \
         but peers are not authenticated: this prevents eavesdropping, not impersonation.",
    ),
    security(
        "self-signed-cert-validity",
        Unsigned64,
        "1",
        "Validity (in years) of the certificates of --auto-tls and --peer-auto-tls. To renew \
         them, remove them and restart.",
    ),
    security(
        "cipher-suites",
        Text,
        "",
        "Comma-separated cipher suites for TLS1.2. Empty enables all supported suites. The \
         TLS1.3 suites are always enabled. Suites without AEAD or forward secrecy are skipped \
         with a warning.",
    ),
    security("tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3."),
    security(
        "tls-max-version",
        Text,
        "",
        "Maximum TLS version: TLS1.2 or TLS1.3. Empty selects the newest supported version.",
    ),
    flag(
        "peer-skip-client-san-verification",
        Features,
        Boolean,
        "false",
        "Do not check that a connecting peer's certificate matches its source address. By \
         default it must match, unless the certificate lists no host names or IP addresses.",
    ),
];
