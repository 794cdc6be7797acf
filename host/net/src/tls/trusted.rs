//! Trusted certificates: CAs, and end-entity certificates that are trusted directly.
//!
//! `openssl req -x509` produces a self-signed certificate with the CA flag. webpki rejects that as
//! an end-entity certificate, but etcd accepts it, and many servers use one.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, VerifierBuilderError};
use rustls::{
    CertificateError as Rejection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::names::parse;

/// The trusted certificates from a CA file or from the system.
#[derive(Debug)]
pub struct Authorities {
    pub(super) trusted: RootCertStore,
    /// The subset that may sign other certificates. webpki would let any trusted certificate sign,
    /// so a directly trusted user could impersonate others.
    signers: RootCertStore,
}

impl Default for Authorities {
    fn default() -> Self {
        Self { trusted: RootCertStore::empty(), signers: RootCertStore::empty() }
    }
}

impl Authorities {
    /// Loads the system's trusted certificates, skipping invalid ones.
    pub fn from_system() -> Self {
        rustls_native_certs::load_native_certs().certs.into_iter().collect()
    }

    /// # Errors
    /// The certificate is not a valid trust anchor.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        if parse(&certificate).is_ok_and(|parsed| may_sign(&parsed)) {
            self.signers.add(certificate.clone())?;
        }
        self.trusted.add(certificate)
    }

    /// The CAs. Returns `None` if there are trusted certificates, but none of them may sign.
    pub(super) fn signers(&self) -> Option<Arc<RootCertStore>> {
        let has_no_signer = self.signers.is_empty() && !self.trusted.is_empty();
        (!has_no_signer).then(|| Arc::new(self.signers.clone()))
    }
}

/// Skips invalid certificates.
impl FromIterator<CertificateDer<'static>> for Authorities {
    fn from_iter<I: IntoIterator<Item = CertificateDer<'static>>>(certificates: I) -> Self {
        let mut authorities = Self::default();
        for certificate in certificates {
            drop(authorities.add(certificate));
        }
        authorities
    }
}

/// Whether a certificate may sign, by Go's rules. Version 1 has no CA flag.
pub(super) fn may_sign(authority: &X509Certificate<'_>) -> bool {
    let usage = authority.key_usage();
    (authority.version() == X509Version::V1 || authority.is_ca())
        && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// The role in which a certificate is presented.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    Client,
    Server(&'a ServerName<'a>),
}

/// Validates a directly trusted certificate. Returns `None` if it is not directly trusted.
pub(super) fn check(
    authorities: &Authorities,
    certificate: &CertificateDer<'_>,
    purpose: Purpose<'_>,
    now: UnixTime,
) -> Option<Result<(), Error>> {
    let mut presented = RootCertStore::empty();
    presented.add(certificate.clone().into_owned()).ok()?;
    let is_trusted =
        presented.roots.iter().all(|presented| authorities.trusted.roots.contains(presented));
    is_trusted.then(|| check_validity(certificate, purpose, now))
}

/// Checks a certificate's validity period, purpose and server name, but not its signature.
pub(super) fn check_validity(
    certificate: &CertificateDer<'_>,
    purpose: Purpose<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let parsed = parse(certificate)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(Rejection::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(Rejection::Expired.into());
    }
    let usage = parsed.extended_key_usage().map_err(|_| Rejection::BadEncoding)?;
    let has_purpose = usage.is_none_or(|usage| {
        usage.value.any
            || match purpose {
                Purpose::Client => usage.value.client_auth,
                Purpose::Server(_) => usage.value.server_auth,
            }
    });
    if !has_purpose {
        return Err(Rejection::InvalidPurpose.into());
    }
    match purpose {
        Purpose::Client => Ok(()),
        Purpose::Server(name) => {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
        }
    }
}

/// Verifies server certificates.
#[derive(Debug)]
pub struct ServerVerifier {
    /// `None` accepts any certificate.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Trusted {
    authorities: Authorities,
    /// `None` if no trusted certificate is a CA.
    signatures: Option<Arc<WebPkiServerVerifier>>,
}

impl ServerVerifier {
    /// Accepts a certificate that matches the server name, and is signed by a CA or directly
    /// trusted.
    ///
    /// # Errors
    /// There are no trusted certificates.
    pub fn trusting(
        authorities: Authorities,
        provider: Arc<CryptoProvider>,
    ) -> Result<ServerVerifier, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let signatures = authorities
            .signers()
            .map(|signers| WebPkiServerVerifier::builder_with_provider(signers, provider).build());
        let trusted = Trusted { signatures: signatures.transpose()?, authorities };
        Ok(ServerVerifier { trusted: Some(trusted), algorithms })
    }

    /// Accepts any certificate for any name.
    pub fn all(provider: &CryptoProvider) -> ServerVerifier {
        ServerVerifier { trusted: None, algorithms: provider.signature_verification_algorithms }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Trusted { authorities, signatures }) = &self.trusted else {
            return Ok(ServerCertVerified::assertion());
        };
        match (check(authorities, certificate, Purpose::Server(name), now), signatures) {
            (Some(checked), _) => checked.map(|()| ServerCertVerified::assertion()),
            (None, Some(signatures)) => {
                signatures.verify_server_cert(certificate, chain, name, ocsp, now)
            }
            (None, None) => Err(Rejection::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
