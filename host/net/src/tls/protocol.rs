//! Maps the configured TLS versions and cipher suites to rustls.

use std::sync::{Arc, LazyLock};

use instar_config::{TlsProtocol, TlsVersion};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

use super::keys::Keys;

/// The ALPN protocols, in order of preference.
pub(super) const HTTP: [&[u8]; 2] = [HTTP2, b"http/1.1"];
pub(super) const HTTP2: &[u8] = b"h2";

/// The signature algorithms of certificates and handshakes.
pub(super) static SUPPORTED: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);

pub(super) fn versions(protocol: &TlsProtocol) -> Vec<&'static SupportedProtocolVersion> {
    let all = [(TlsVersion::Tls13, &version::TLS13), (TlsVersion::Tls12, &version::TLS12)];
    let wanted = protocol.oldest..=protocol.newest;
    all.into_iter().filter(|(each, _)| wanted.contains(each)).map(|(_, version)| version).collect()
}

/// Makes tonic and reqwest, which take no provider as an argument, load keys as `provider` does.
pub fn install_default_provider() {
    // This fails only if an earlier call has installed it.
    drop(Arc::unwrap_or_clone(default_provider()).install_default());
}

pub(crate) fn default_provider() -> Arc<CryptoProvider> {
    provider(&TlsProtocol::default())
}

/// rustls's provider with Go's forms of keys, limited to the configured cipher suites. As in
/// etcd, the TLS 1.3 suites are always enabled.
pub(super) fn provider(protocol: &TlsProtocol) -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider { key_provider: &Keys, ..aws_lc_rs::default_provider() };
    if !protocol.cipher_suites.is_empty() {
        provider.cipher_suites.retain(|suite| {
            suite.tls13().is_some() || protocol.cipher_suites.contains(&name(suite).as_str())
        });
    }
    Arc::new(provider)
}

/// Go's name for a suite. rustls prefixes the TLS 1.3 suites differently.
pub(super) fn name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
