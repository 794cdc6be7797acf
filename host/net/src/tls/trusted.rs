//! Verifies certificates by Go's rules, against CAs and directly trusted certificates.
//!
//! webpki checks the chain (see `adapted`). This module adds what Go checks and webpki does not:
//! every signer must be allowed to sign, and the trusted CA's own validity, purpose and path length
//! count too.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::{
    CertificateError as Rejection, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    SignatureScheme,
};
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext, VerifiedPath,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

use super::adapted::{Adapted, OverOriginals};
use super::names::{Reason, check_server_name, parse};
use super::protocol::SUPPORTED;

/// The trusted certificates from a CA file or from the system.
#[derive(Debug, Default)]
pub struct Authorities {
    pub(super) trusted: Vec<CertificateDer<'static>>,
    /// One for each trusted certificate, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
}

/// The role in which a certificate is presented.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Client,
    Server,
}

impl Authorities {
    /// Loads the system's trusted certificates, skipping invalid ones.
    pub fn from_system() -> Self {
        rustls_native_certs::load_native_certs().certs.into_iter().collect()
    }

    /// # Errors
    /// The certificate is not a valid trust anchor.
    pub fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let anchor = webpki::anchor_from_trusted_cert(&certificate).map_err(rejection)?;
        self.anchors.push(anchor.to_owned());
        self.trusted.push(certificate);
        Ok(())
    }

    /// The names from which a client chooses its certificate.
    pub(super) fn subjects(&self) -> Vec<DistinguishedName> {
        self.anchors.iter().map(|anchor| DistinguishedName::in_sequence(&anchor.subject)).collect()
    }

    /// Checks that a certificate is directly trusted or has a chain to a CA, and that it is valid
    /// now for this purpose. Its names are not checked.
    pub(super) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.trusted.iter().any(|trusted| trusted.as_ref() == certificate.as_ref()) {
            return check_use(&parse(certificate)?, purpose, now).map_err(rejection);
        }
        let mut adapted = vec![Adapted::end_entity(certificate).ok_or(Rejection::BadEncoding)?];
        adapted.extend(chain.iter().filter_map(|each| Adapted::intermediate(each)));
        let over_originals = |algorithm: &&'static _| OverOriginals {
            algorithm: *algorithm,
            certificates: &adapted,
        };
        let algorithms: Vec<_> = SUPPORTED.all.iter().map(over_originals).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            algorithms.iter().map(|algorithm| algorithm as _).collect();
        let chain: Vec<_> = adapted[1..].iter().map(|each| each.certificate.clone()).collect();
        let check = |path: &VerifiedPath<'_>| self.check_path(path, purpose, now);
        let end = EndEntityCert::try_from(&adapted[0].certificate).map_err(rejection)?;
        end.verify_for_usage(&algorithms, &self.anchors, &chain, now, AnyUse, None, Some(&check))
            .map(drop)
            .map_err(rejection)
    }

    /// Checks a path whose signatures and name constraints webpki has verified.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        // By address, because a renewed CA has the same anchor as the expired one.
        let index = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
        let root = &self.trusted[index.ok_or(webpki::Error::UnknownIssuer)?];
        let end = path.end_entity().der();
        check_use(&parse(&end).map_err(|_| webpki::Error::BadDer)?, purpose, now)?;
        let signers = path.intermediate_certificates().map(|each| each.der()).chain([root.clone()]);
        for (below, signer) in signers.enumerate() {
            let signer = parse(&signer).map_err(|_| webpki::Error::BadDer)?;
            check_signer(&signer, below)?;
            check_use(&signer, purpose, now)?;
        }
        Ok(())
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

/// Leaves the extended key usage to `check_use`. webpki's check ignores `anyExtendedKeyUsage`.
struct AnyUse;

impl ExtendedKeyUsageValidator for AnyUse {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// Checks that a certificate may sign, with this many intermediate CAs below it. Otherwise a
/// directly trusted user could impersonate others. A trusted CA of version 1 has no CA flag.
fn check_signer(signer: &X509Certificate<'_>, below: usize) -> Result<(), webpki::Error> {
    let usage = signer.key_usage();
    let may_sign = (signer.version() == X509Version::V1 || signer.is_ca())
        && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    let constraints = signer.basic_constraints().ok().flatten();
    match constraints.and_then(|constraints| constraints.value.path_len_constraint) {
        _ if !may_sign => Err(webpki::Error::EndEntityUsedAsCa),
        Some(max) if below > max as usize => Err(webpki::Error::PathLenConstraintViolated),
        _ => Ok(()),
    }
}

/// Checks a certificate's validity period and extended key usage.
fn check_use(
    certificate: &X509Certificate<'_>,
    purpose: Purpose,
    time: UnixTime,
) -> Result<(), webpki::Error> {
    let unix = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
    };
    let validity = certificate.validity();
    let (not_before, not_after) = (unix(validity.not_before), unix(validity.not_after));
    if time < not_before {
        return Err(webpki::Error::CertNotValidYet { time, not_before });
    }
    if time > not_after {
        return Err(webpki::Error::CertExpired { time, not_after });
    }
    let usage = certificate.extended_key_usage().map_err(|_| webpki::Error::BadDer)?;
    let Some(usage) = usage.map(|usage| usage.value) else { return Ok(()) };
    let (is_listed, required) = match purpose {
        Purpose::Client => (usage.client_auth, KeyUsage::client_auth()),
        Purpose::Server => (usage.server_auth, KeyUsage::server_auth()),
    };
    let missing = RequiredEkuNotFoundContext { required, present: Vec::new() };
    if is_listed || usage.any {
        Ok(())
    } else {
        Err(webpki::Error::RequiredEkuNotFoundContext(missing))
    }
}

/// Converts an error, so that the other side receives the matching alert.
fn rejection(error: webpki::Error) -> Error {
    use webpki::Error as Cause;
    Error::from(match error {
        Cause::BadDer | Cause::BadDerTime | Cause::TrailingData(_) => Rejection::BadEncoding,
        Cause::CertNotValidYet { time, not_before } => {
            Rejection::NotValidYetContext { time, not_before }
        }
        Cause::CertExpired { time, not_after } => Rejection::ExpiredContext { time, not_after },
        Cause::UnknownIssuer => Rejection::UnknownIssuer,
        Cause::InvalidSignatureForPublicKey => Rejection::BadSignature,
        Cause::RequiredEkuNotFoundContext(_) => Rejection::InvalidPurpose,
        Cause::UnsupportedSignatureAlgorithmContext(_) => {
            let reason = Reason("it is signed with an unsupported algorithm, such as SHA-1");
            Rejection::Other(OtherError(Arc::new(reason)))
        }
        other => Rejection::Other(OtherError(Arc::new(other))),
    })
}

/// Verifies that the holder of the certificate signed a TLS 1.2 handshake.
pub(super) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let adapted = Adapted::end_entity(certificate).ok_or(Rejection::BadEncoding)?;
    crypto::verify_tls12_signature(message, &adapted.certificate, signed, &SUPPORTED)
}

/// Verifies that the holder of the certificate signed a TLS 1.3 handshake.
pub(super) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let adapted = Adapted::end_entity(certificate).ok_or(Rejection::BadEncoding)?;
    crypto::verify_tls13_signature(message, &adapted.certificate, signed, &SUPPORTED)
}

/// Verifies server certificates.
#[derive(Debug)]
pub struct ServerVerifier {
    /// The trusted CAs. With `None`, any certificate is accepted.
    authorities: Option<Authorities>,
    checks_name: bool,
}

impl ServerVerifier {
    /// Accepts a certificate that matches the server name, and is signed by a CA or directly
    /// trusted.
    pub fn trusting(authorities: Authorities) -> ServerVerifier {
        ServerVerifier { authorities: Some(authorities), checks_name: true }
    }

    /// Like `trusting`, for a caller that identifies the server in another way than by its name.
    pub(super) fn trusting_any_name(authorities: Authorities) -> ServerVerifier {
        ServerVerifier { checks_name: false, ..Self::trusting(authorities) }
    }

    /// Accepts any certificate for any name.
    pub fn all() -> ServerVerifier {
        ServerVerifier { authorities: None, checks_name: false }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(authorities) = &self.authorities {
            authorities.verify(certificate, chain, Purpose::Server, now)?;
        }
        if self.checks_name {
            check_server_name(certificate, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SUPPORTED.supported_schemes()
    }
}
