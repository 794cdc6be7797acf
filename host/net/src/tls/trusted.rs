//! Whom one trusts, and certificates that need nobody's signature, for they are trusted themselves.
//!
//! Whoever signs for himself, with `openssl req -x509`, shows a certificate that may sign others as well. webpki takes such
//! a one for nobody's own; etcd does, and so many servers have one.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, VerifierBuilderError};
use rustls::{
    CertificateError as Refusal, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::names::parse;

/// The certificates of a file of authorities, or of the system's.
#[derive(Debug)]
pub struct Authorities {
    pub(super) trusted: RootCertStore,
    /// Those of them who may sign for others. webpki lets all do so: a user who is trusted himself could make others of his own.
    signers: RootCertStore,
}

impl Default for Authorities {
    fn default() -> Self {
        Self { trusted: RootCertStore::empty(), signers: RootCertStore::empty() }
    }
}

impl Authorities {
    /// Whom the system trusts. What cannot be read there is left out: it is nobody's fault here.
    pub fn of_system() -> Self {
        rustls_native_certs::load_native_certs().certs.into_iter().collect()
    }

    /// # Errors
    /// It is no certificate that could be trusted.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        if parse(&certificate).is_ok_and(|parsed| may_sign(&parsed)) {
            self.signers.add(certificate.clone())?;
        }
        self.trusted.add(certificate)
    }

    /// None if there are only such as may not sign for others.
    pub(super) fn signers(&self) -> Option<Arc<RootCertStore>> {
        let is_nobody = self.signers.is_empty() && !self.trusted.is_empty();
        (!is_nobody).then(|| Arc::new(self.signers.clone()))
    }
}

/// Leaves out what could not be trusted.
impl FromIterator<CertificateDer<'static>> for Authorities {
    fn from_iter<I: IntoIterator<Item = CertificateDer<'static>>>(certificates: I) -> Self {
        let mut authorities = Self::default();
        for certificate in certificates {
            drop(authorities.add(certificate));
        }
        authorities
    }
}

/// By Go's rules. Version 1 has no room to say that one is an authority.
pub(super) fn may_sign(authority: &X509Certificate<'_>) -> bool {
    let usage = authority.key_usage();
    (authority.version() == X509Version::V1 || authority.is_ca())
        && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// What a certificate is shown for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    Client,
    Server(&'a ServerName<'a>),
}

/// Whether a certificate that is one of the authorities' is good for this, now. None if it is not one of theirs.
pub(super) fn check(
    authorities: &Authorities,
    certificate: &CertificateDer<'_>,
    purpose: Purpose<'_>,
    now: UnixTime,
) -> Option<Result<(), Error>> {
    let mut shown = RootCertStore::empty();
    shown.add(certificate.clone().into_owned()).ok()?;
    let is_trusted = shown.roots.iter().all(|shown| authorities.trusted.roots.contains(shown));
    is_trusted.then(|| is_good(certificate, purpose, now))
}

/// Whether a certificate, whose signature is another question, is good for this, now.
pub(super) fn is_good(
    certificate: &CertificateDer<'_>,
    purpose: Purpose<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let parsed = parse(certificate)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let validity = parsed.validity();
    if now < validity.not_before.timestamp() {
        return Err(Refusal::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() {
        return Err(Refusal::Expired.into());
    }
    let usage = parsed.extended_key_usage().map_err(|_| Refusal::BadEncoding)?;
    let is_for_this = usage.is_none_or(|usage| {
        usage.value.any
            || match purpose {
                Purpose::Client => usage.value.client_auth,
                Purpose::Server(_) => usage.value.server_auth,
            }
    });
    if !is_for_this {
        return Err(Refusal::InvalidPurpose.into());
    }
    match purpose {
        Purpose::Client => Ok(()),
        Purpose::Server(name) => {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
        }
    }
}

/// Believes servers that have the key of the certificate that they show, if that is good enough.
#[derive(Debug)]
pub struct Servers {
    /// Who says so of a certificate; none where each is good.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Trusted {
    authorities: Authorities,
    /// None if nobody may sign.
    signatures: Option<Arc<WebPkiServerVerifier>>,
}

impl Servers {
    /// Those with a certificate for their name, signed by an authority, or trusted itself.
    ///
    /// # Errors
    /// There is no authority.
    pub fn known_to(
        authorities: Authorities,
        provider: Arc<CryptoProvider>,
    ) -> Result<Servers, VerifierBuilderError> {
        let algorithms = provider.signature_verification_algorithms;
        let signatures = authorities
            .signers()
            .map(|signers| WebPkiServerVerifier::builder_with_provider(signers, provider).build());
        let trusted = Trusted { signatures: signatures.transpose()?, authorities };
        Ok(Servers { trusted: Some(trusted), algorithms })
    }

    /// Any at all, under any name.
    pub fn all(provider: &CryptoProvider) -> Servers {
        Servers { trusted: None, algorithms: provider.signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Servers {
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
            (None, None) => Err(Refusal::UnknownIssuer.into()),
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
