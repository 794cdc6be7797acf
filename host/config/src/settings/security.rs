//! The TLS flags for clients and peers. Files are only named here, not read.

use std::path::{Path, PathBuf};

use super::HttpConfig;
use super::error::ConfigError;
use super::parse::{FlagValues, Notice, boolean, path, text, unsigned32};
use super::url::Url;

/// The supported cipher suites, by their Go names.
pub const CIPHER_SUITES: [&str; 9] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    // As in etcd, the TLS 1.3 suites are always enabled.
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
];

/// Go's other suites, which lack AEAD or forward secrecy. Hardening guides list some of them.
const SKIPPED_CIPHER_SUITES: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// The TLS settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    pub clients: TransportSecurity,
    pub peers: TransportSecurity,
}

/// The TLS settings of one side (clients or peers), for URLs that use TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransportSecurity {
    pub certificate: OwnCertificate,
    /// The certificate for outgoing connections, if it differs from `certificate`.
    pub client_certificate: Option<CertificateFiles>,
    /// The CAs that sign the other side's certificates. `None` uses the system's.
    pub trusted_ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate.
    pub authenticates_clients: bool,
    pub crl_file: Option<PathBuf>,
    pub allowed_names: AllowedNames,
    /// The names of a client's certificate that can name its user, in order of preference.
    pub user_names: Vec<NameKind>,
    /// Whether a client's certificate must match its source address.
    pub checks_addresses: bool,
    pub protocol: TlsProtocol,
}

/// This member's certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum OwnCertificate {
    #[default]
    None,
    Files(CertificateFiles),
    /// A generated, self-signed certificate, which is not verified.
    SelfSigned(SelfSigned),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelfSigned {
    /// Where it is stored.
    pub directory: PathBuf,
    /// Its subject alternative names.
    pub hosts: Vec<String>,
    pub validity_years: u32,
}

/// The names of which a certificate must have one, in addition to a trusted signature.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum AllowedNames {
    #[default]
    Any,
    CommonNames(Vec<String>),
    Hostnames(Vec<String>),
    /// A URI that ends with `/*` matches every URI below it.
    Uris(Vec<String>),
}

/// A kind of name in a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameKind {
    CommonName,
    Uri,
    Dns,
}

/// The allowed TLS versions and cipher suites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsProtocol {
    pub oldest: TlsVersion,
    pub newest: TlsVersion,
    /// A subset of `CIPHER_SUITES`. Empty allows all.
    pub cipher_suites: Vec<&'static str>,
    /// The configured suites that are not supported.
    pub skipped_suites: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

impl Default for TlsProtocol {
    fn default() -> TlsProtocol {
        TlsProtocol {
            oldest: TlsVersion::Tls12,
            newest: TlsVersion::Tls13,
            cipher_suites: Vec::new(),
            skipped_suites: Vec::new(),
        }
    }
}

/// The listen URLs, by side.
pub(super) struct ListenUrls<'a> {
    clients: Vec<&'a Url>,
    metrics: &'a [Url],
    peers: Vec<&'a Url>,
}

impl<'a> ListenUrls<'a> {
    pub(super) fn new(
        clients: &'a [Url],
        http: &'a HttpConfig,
        peers: &'a [Url],
    ) -> ListenUrls<'a> {
        ListenUrls {
            clients: clients.iter().chain(&http.listen_http_urls).collect(),
            metrics: &http.listen_metrics_urls,
            peers: peers.iter().collect(),
        }
    }
}

impl Security {
    /// Self-signed certificates are placed in `data_dir`.
    pub(super) fn read(
        given: &FlagValues,
        listen_urls: &ListenUrls<'_>,
        data_dir: &Path,
        notices: &mut Vec<Notice>,
    ) -> Result<Security, ConfigError> {
        let security = Security {
            clients: TransportSecurity {
                client_certificate: client_certificate(given, notices),
                certificate: own_certificate(given, "", &listen_urls.clients, data_dir)?,
                crl_file: path(given, "client-crl-file"),
                allowed_names: allowed_names(given, "client")?,
                user_names: user_names(given)?,
                ..TransportSecurity::read(given, "")?
            },
            peers: TransportSecurity {
                certificate: own_certificate(given, "peer-", &listen_urls.peers, data_dir)?,
                client_certificate: files(given, "peer-client-cert-file", "peer-client-key-file")?,
                crl_file: path(given, "peer-crl-file"),
                allowed_names: allowed_names(given, "peer")?,
                // An allowed URI identifies a peer instead of its address.
                checks_addresses: !boolean(given, "peer-skip-client-san-verification")
                    && list(given, "peer-cert-allowed-uri").is_empty(),
                ..TransportSecurity::read(given, "peer-")?
            },
        };
        security.check(listen_urls)?;
        security.check_identities()?;
        Ok(security)
    }

    /// Rejects rules for certificates that no caller would be asked for.
    fn check_identities(&self) -> Result<(), ConfigError> {
        let has_uris = |it: &TransportSecurity| matches!(it.allowed_names, AllowedNames::Uris(_));
        let names_users = self.clients.user_names != [NameKind::CommonName];
        let rules = [
            ("client-cert-allowed-uri", "", &self.clients, has_uris(&self.clients)),
            ("client-cert-user-from", "", &self.clients, names_users),
            ("peer-cert-allowed-uri", "peer-", &self.peers, has_uris(&self.peers)),
        ];
        match rules.into_iter().find(|(.., side, is_set)| *is_set && !side.authenticates_clients) {
            Some((flag, prefix, ..)) => Err(ConfigError::NoCertificateToCheck { flag, prefix }),
            None => Ok(()),
        }
    }

    /// Rejects TLS URLs on a side that has no certificate.
    fn check(&self, listen_urls: &ListenUrls<'_>) -> Result<(), ConfigError> {
        let secure =
            |urls: &[&Url]| urls.iter().find(|url| url.is_secure()).map(ToString::to_string);
        let has_certificate = |side: &TransportSecurity| side.certificate != OwnCertificate::None;
        match (secure(&listen_urls.clients), secure(&listen_urls.peers)) {
            (Some(url), _) if !has_certificate(&self.clients) => {
                Err(ConfigError::NoClientCertificate(url))
            }
            (_, Some(url)) if !has_certificate(&self.peers) => {
                Err(ConfigError::NoPeerCertificate(url))
            }
            _ if !has_certificate(&self.clients)
                && listen_urls.metrics.iter().any(Url::is_secure) =>
            {
                Err(ConfigError::NoMetricsCertificate)
            }
            _ => Ok(()),
        }
    }

    /// Warns about plaintext URLs on a side that has a certificate, as etcd does, or a list of
    /// allowed names, about client certificates without a CA, and about skipped cipher suites.
    pub(super) fn notices(&self, listen_urls: &ListenUrls<'_>) -> Vec<Notice> {
        let sides = [
            ("client", &self.clients, &listen_urls.clients),
            ("peer", &self.peers, &listen_urls.peers),
        ];
        let mut notices = Vec::new();
        for (side, security, urls) in sides {
            if security.authenticates_clients && security.trusted_ca_file.is_none() {
                let prefix = if side == "peer" { "peer-" } else { "" };
                let problem = format!(
                    "--{prefix}client-cert-auth without --{prefix}trusted-ca-file accepts a \
                     certificate from any of the system's CAs: name your CA in that flag"
                );
                notices.push(Notice::Unsafe { problem });
            }
            for url in urls.iter().filter(|url| !url.is_secure()).map(ToString::to_string) {
                if security.certificate != OwnCertificate::None {
                    notices.push(Notice::Insecure { side, url: url.clone() });
                }
                let kind = match security.allowed_names {
                    AllowedNames::Any => continue,
                    AllowedNames::CommonNames(_) => "cn",
                    AllowedNames::Hostnames(_) => "hostname",
                    AllowedNames::Uris(_) => "uri",
                };
                let flag = format!("{side}-cert-allowed-{kind}");
                notices.push(Notice::Unprotected { flag, url });
            }
        }
        let suites = self.clients.protocol.skipped_suites.join(",");
        if !suites.is_empty() {
            notices.push(Notice::SkippedCipherSuites { suites });
        }
        notices
    }
}

impl TransportSecurity {
    /// Reads the flags that both sides have, which differ only in their prefix.
    fn read(given: &FlagValues, prefix: &'static str) -> Result<TransportSecurity, ConfigError> {
        let trusted_ca_file = path(given, &format!("{prefix}trusted-ca-file"));
        let is_wanted = boolean(given, &format!("{prefix}client-cert-auth"));
        Ok(TransportSecurity {
            authenticates_clients: is_wanted || trusted_ca_file.is_some(),
            trusted_ca_file,
            protocol: TlsProtocol::read(given)?,
            ..TransportSecurity::default()
        })
    }
}

fn own_certificate(
    given: &FlagValues,
    prefix: &'static str,
    listen_urls: &[&Url],
    data_dir: &Path,
) -> Result<OwnCertificate, ConfigError> {
    let flag = |name: &str| format!("{prefix}{name}");
    if let Some(files) = files(given, &flag("cert-file"), &flag("key-file"))? {
        return Ok(OwnCertificate::Files(files));
    }
    if !boolean(given, &flag("auto-tls")) {
        return Ok(OwnCertificate::None);
    }
    if boolean(given, &flag("client-cert-auth")) || path(given, &flag("trusted-ca-file")).is_some()
    {
        return Err(ConfigError::SelfSignedAuthority { prefix });
    }
    let side = if prefix.is_empty() { "client" } else { "peer" };
    let hosts = listen_urls.iter().map(|url| url.host().to_owned()).filter(|host| !host.is_empty());
    Ok(OwnCertificate::SelfSigned(SelfSigned {
        directory: data_dir.join("fixtures").join(side),
        hosts: hosts.collect(),
        validity_years: unsigned32(given, "self-signed-cert-validity").max(1),
    }))
}

/// The certificate to present at the client URLs of other members. Half a pair is only a warning,
/// because the releases that ignore these flags start with it.
fn client_certificate(given: &FlagValues, notices: &mut Vec<Notice>) -> Option<CertificateFiles> {
    let (cert, key) = ("client-cert-file", "client-key-file");
    files(given, cert, key).unwrap_or_else(|_| {
        let flag = if path(given, cert).is_some() { cert } else { key };
        let reason = "give both --client-cert-file and --client-key-file";
        notices.push(Notice::WithoutEffect { flag, reason });
        None
    })
}

/// Reads a certificate and key pair. Both flags must be set, or neither.
fn files(
    given: &FlagValues,
    cert_flag: &str,
    key_flag: &str,
) -> Result<Option<CertificateFiles>, ConfigError> {
    match (path(given, cert_flag), path(given, key_flag)) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => Ok(Some(CertificateFiles { cert, key })),
        (cert, key) => Err(ConfigError::IncompleteKeyPair {
            cert: cert.unwrap_or_default(),
            key: key.unwrap_or_default(),
            flags: format!("--{cert_flag} and --{key_flag}"),
        }),
    }
}

fn list(given: &FlagValues, flag: &str) -> Vec<String> {
    let text = text(given, flag);
    text.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

fn allowed_names(given: &FlagValues, side: &'static str) -> Result<AllowedNames, ConfigError> {
    let common_names = list(given, &format!("{side}-cert-allowed-cn"));
    let hostnames = list(given, &format!("{side}-cert-allowed-hostname"));
    let uris = list(given, &format!("{side}-cert-allowed-uri"));
    if let Some(uri) = uris.iter().find(|uri| !is_uri_pattern(uri)) {
        return Err(ConfigError::AllowedUri { side, uri: uri.clone() });
    }
    match (common_names.is_empty(), hostnames.is_empty()) {
        (true, true) if uris.is_empty() => Ok(AllowedNames::Any),
        (true, true) => Ok(AllowedNames::Uris(uris)),
        _ if !uris.is_empty() => Err(ConfigError::AllowedUrisAndNames(side)),
        (false, true) => Ok(AllowedNames::CommonNames(common_names)),
        (true, false) => Ok(AllowedNames::Hostnames(hostnames)),
        (false, false) => Err(ConfigError::AllowedNames { side, common_names, hostnames }),
    }
}

fn is_uri_pattern(pattern: &str) -> bool {
    let uri = pattern.strip_suffix("/*").unwrap_or(pattern);
    let has_parts = |(scheme, rest): (&str, &str)| !scheme.is_empty() && !rest.is_empty();
    !uri.contains(['*', ' ']) && !uri.ends_with(":/") && uri.split_once(':').is_some_and(has_parts)
}

fn user_names(given: &FlagValues) -> Result<Vec<NameKind>, ConfigError> {
    let text = text(given, "client-cert-user-from");
    let kind = |name| match name {
        "cn" => Ok(NameKind::CommonName),
        "uri" => Ok(NameKind::Uri),
        "dns" => Ok(NameKind::Dns),
        _ => Err(ConfigError::UserFrom(text.clone())),
    };
    text.split(',').map(kind).collect()
}

impl TlsProtocol {
    fn read(given: &FlagValues) -> Result<TlsProtocol, ConfigError> {
        let version = |flag: &'static str, default| match text(given, flag).as_str() {
            "" => Ok(default),
            "TLS1.2" => Ok(TlsVersion::Tls12),
            "TLS1.3" => Ok(TlsVersion::Tls13),
            other => Err(ConfigError::TlsVersion { flag, version: other.to_owned() }),
        };
        let oldest = version("tls-min-version", TlsVersion::Tls12)?;
        let newest = version("tls-max-version", TlsVersion::Tls13)?;
        if oldest > newest {
            return Err(ConfigError::TlsVersions);
        }
        let suites = list(given, "cipher-suites");
        if oldest == TlsVersion::Tls13 && !suites.is_empty() {
            return Err(ConfigError::FixedCipherSuites);
        }
        let (skipped_suites, suites): (Vec<_>, Vec<_>) =
            suites.into_iter().partition(|name| SKIPPED_CIPHER_SUITES.contains(&name.as_str()));
        if suites.is_empty() && !skipped_suites.is_empty() {
            return Err(ConfigError::NoCipherSuite);
        }
        let cipher_suites = suites.into_iter().map(cipher_suite).collect::<Result<_, _>>()?;
        Ok(TlsProtocol { oldest, newest, cipher_suites, skipped_suites })
    }
}

/// Looks up a cipher suite. The two ChaCha20 suites of TLS 1.2 also have a name without the hash.
fn cipher_suite(name: String) -> Result<&'static str, ConfigError> {
    let is_named = |known: &&&str| {
        **known == name
            || name.ends_with("POLY1305") && known.strip_suffix("_SHA256") == Some(name.as_str())
    };
    CIPHER_SUITES.iter().find(is_named).copied().ok_or(ConfigError::CipherSuite(name))
}
