//! Clients' certificates of X.509 version 1, which webpki does not read.
//!
//! `openssl x509 -req` makes them up to OpenSSL 3.1 if it is given no extensions, and etcd takes them. They have no room to
//! say what they are for. So one counts if an authority has signed it, with nobody in between, and signs nothing itself
//! unless it is trusted.

use std::path::Path;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError as Refusal, DigitallySignedStruct, Error, RootCertStore};
use x509_parser::asn1_rs::{Any, FromDer, Oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::names::parse;
use super::trusted::{self, Purpose, is_good};
use super::{CertificateError, files};

/// Believes clients that show such a certificate. Asked about one of another version, it says nothing.
#[derive(Debug)]
pub(super) struct Version1 {
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Version1 {
    /// Without a file nobody is believed: whom the system trusts signs no such certificates.
    pub(super) fn new(
        trusted_ca_file: Option<&Path>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Version1, CertificateError> {
        let authorities = trusted_ca_file.map_or(Ok(Vec::new()), files::certificates)?;
        Ok(Version1 { authorities, algorithms })
    }

    /// Whether a certificate is signed by an authority, and good for a client now.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let parsed = read(certificate)?;
        let mut authorities = self.authorities.iter().filter(|each| may_sign(each, now));
        Some(match authorities.any(|authority| self.has_signed(authority, &parsed)) {
            true => is_good(certificate, Purpose::Client, now),
            false => Err(Refusal::UnknownIssuer.into()),
        })
    }

    fn has_signed(&self, authority: &CertificateDer<'_>, parsed: &X509Certificate<'_>) -> bool {
        let Ok(authority) = parse(authority) else { return false };
        let (whole, algorithm) = (&parsed.tbs_certificate, &parsed.signature_algorithm);
        let named = self.algorithms.all.iter().filter(|each| {
            Oid::from_der(&each.signature_alg_id()).is_ok_and(|(_, id)| id == algorithm.algorithm)
        });
        authority.subject().as_raw() == parsed.issuer().as_raw()
            && whole.signature == *algorithm
            && is_signed(whole.as_ref(), &parsed.signature_value.data, &authority, named)
    }

    /// Whether the client has the certificate's key, by TLS 1.2, for which rustls wants a certificate that it can read.
    pub(super) fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let parsed = read(certificate)?;
        let named = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let named = named.flat_map(|(_, algorithms)| *algorithms);
        Some(match is_signed(message, signed.signature(), &parsed, named) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(Refusal::BadSignature.into()),
        })
    }

    /// The same by TLS 1.3.
    pub(super) fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let parsed = read(certificate)?;
        let key = parsed.public_key().raw.into();
        Some(verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms))
    }
}

/// None if it is of another version.
fn read<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let parsed = parse(certificate).ok()?;
    // webpki does read authorities of version 1, and strictly: nothing of later versions is in them, and nothing behind.
    let is_whole = RootCertStore::empty().add(certificate.clone()).is_ok();
    (parsed.version() == X509Version::V1 && is_whole).then_some(parsed)
}

/// Whether who is trusted may sign for clients now. Whoever may do so for some names only may not: these
/// certificates have none that could be checked.
fn may_sign(authority: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok(parsed) = parse(authority) else { return false };
    let is_free = parsed.name_constraints().is_ok_and(|names| names.is_none());
    trusted::may_sign(&parsed) && is_free && is_good(authority, Purpose::Client, now).is_ok()
}

/// Whether a message is signed with the key of this certificate, by one of these algorithms.
fn is_signed<'a>(
    message: &[u8],
    signature: &[u8],
    signer: &X509Certificate<'_>,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
) -> bool {
    let key = signer.public_key();
    let kind = Any::from_der(key.raw).and_then(|(_, key)| Any::from_der(key.data));
    let Ok((_, kind)) = kind else { return false };
    algorithms.any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == kind.data
            && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
    })
}
