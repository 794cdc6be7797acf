//! X.509 version 1 client certificates, which webpki does not parse.
//!
//! Up to OpenSSL 3.1, `openssl x509 -req` produces them if no extensions are given, and etcd
//! accepts them. They cannot state a key usage. One is therefore accepted only if a trusted CA
//! signed it directly, and it may sign others only if it is itself trusted.

use std::path::Path;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError as Rejection, DigitallySignedStruct, Error, RootCertStore};
use x509_parser::asn1_rs::{Any, FromDer, Oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use super::names::parse;
use super::trusted::{self, Purpose, check_validity};
use super::{CertificateError, files};

/// Verifies version 1 client certificates. Its methods return `None` for other versions.
#[derive(Debug)]
pub(super) struct Version1 {
    authorities: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Version1 {
    /// Without a CA file every such certificate is rejected: public CAs do not issue them.
    pub(super) fn new(
        trusted_ca_file: Option<&Path>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Version1, CertificateError> {
        let authorities = trusted_ca_file.map_or(Ok(Vec::new()), files::certificates)?;
        Ok(Version1 { authorities, algorithms })
    }

    /// Checks that a CA signed the certificate, and that it is currently valid for a client.
    pub(super) fn check(
        &self,
        certificate: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let parsed = read(certificate)?;
        let mut authorities = self.authorities.iter().filter(|each| may_sign(each, now));
        Some(match authorities.any(|authority| self.has_signed(authority, &parsed)) {
            true => check_validity(certificate, Purpose::Client, now),
            false => Err(Rejection::UnknownIssuer.into()),
        })
    }

    fn has_signed(&self, authority: &CertificateDer<'_>, parsed: &X509Certificate<'_>) -> bool {
        let Ok(authority) = parse(authority) else { return false };
        let (tbs, algorithm) = (&parsed.tbs_certificate, &parsed.signature_algorithm);
        let named = self.algorithms.all.iter().filter(|each| {
            Oid::from_der(&each.signature_alg_id()).is_ok_and(|(_, id)| id == algorithm.algorithm)
        });
        authority.subject().as_raw() == parsed.issuer().as_raw()
            && tbs.signature == *algorithm
            && is_signed(tbs.as_ref(), &parsed.signature_value.data, &authority, named)
    }

    /// Verifies the TLS 1.2 handshake signature. rustls's own function needs a certificate that it
    /// can parse.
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
            false => Err(Rejection::BadSignature.into()),
        })
    }

    /// Verifies the TLS 1.3 handshake signature.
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

/// Parses a version 1 certificate. Returns `None` for other versions.
fn read<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let parsed = parse(certificate).ok()?;
    // webpki parses version 1 trust anchors strictly: it rejects later fields and trailing data.
    let is_well_formed = RootCertStore::empty().add(certificate.clone()).is_ok();
    (parsed.version() == X509Version::V1 && is_well_formed).then_some(parsed)
}

/// Whether a trusted certificate may currently sign client certificates. A name-constrained CA may
/// not, because version 1 certificates have no alternative names to check.
fn may_sign(authority: &CertificateDer<'_>, now: UnixTime) -> bool {
    let Ok(parsed) = parse(authority) else { return false };
    let is_unconstrained = parsed.name_constraints().is_ok_and(|names| names.is_none());
    trusted::may_sign(&parsed)
        && is_unconstrained
        && check_validity(authority, Purpose::Client, now).is_ok()
}

/// Whether the signer's key signed the message with one of these algorithms.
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
