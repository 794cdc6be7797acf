//! Maps the configured TLS versions and cipher suites to rustls.

use std::sync::Arc;

use instar_config::{TlsProtocol, TlsVersion};
use rustls::crypto::{CryptoProvider, ring};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

use super::algorithms::SUPPORTED;
use super::keys::Keys;

/// The ALPN protocols, in order of preference.
pub(super) const HTTP: [&[u8]; 2] = [HTTP2, b"http/1.1"];
pub(super) const HTTP2: &[u8] = b"h2";

pub(super) fn versions(protocol: &TlsProtocol) -> Vec<&'static SupportedProtocolVersion> {
    let all = [(TlsVersion::Tls13, &version::TLS13), (TlsVersion::Tls12, &version::TLS12)];
    let wanted = protocol.oldest..=protocol.newest;
    all.into_iter().filter(|(each, _)| wanted.contains(each)).map(|(_, version)| version).collect()
}

/// Makes tonic and reqwest, which take no provider as an argument, use the keys and algorithms of
/// `provider`.
pub fn install_default_provider() {
    // This fails only if an earlier call has installed it.
    drop(Arc::unwrap_or_clone(provider(&TlsProtocol::default())).install_default());
}

/// The ring provider with more keys and algorithms, limited to the configured cipher suites. As in
/// etcd, the TLS 1.3 suites are always enabled.
#[expect(deprecated, reason = "ring has no post-quantum key exchange: see docs/tls.md")]
pub(super) fn provider(protocol: &TlsProtocol) -> Arc<CryptoProvider> {
    let mut provider = CryptoProvider {
        signature_verification_algorithms: SUPPORTED,
        key_provider: &Keys,
        ..ring::default_provider()
    };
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
