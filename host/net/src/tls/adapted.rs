//! Adapts certificates that Go accepts and webpki rejects for their form.
//!
//! webpki builds and checks the chain, on copies of the certificates. A copy differs from its original only
//! in these ways, none of which gives the holder an additional name or permission:
//!
//! - Version 1 becomes version 3 without extensions, so it is not a CA. Up to OpenSSL 3.1,
//!   `openssl x509 -req` produces version 1.
//! - Certificate policies are left out, since no policy is required. webpki rejects critical ones.
//!   `policyConstraints`, which could require one, stays.
//! - The end-entity certificate loses its CA flag, which `openssl req -x509` sets by default.
//! - A start of validity before 1970, such as Go's zero time, becomes 1970.
//!
//! Invariant: a signature is always verified over the original bytes (`OverOriginals`).

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use super::der::{self, SEQUENCE};

/// The tags of the optional first and last fields of a certificate.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const VERSION_3: &[u8] = &[VERSION, 3, 2, 1, 2];
const VERSION_1_FIELDS: usize = 6;
/// The position of the validity period among the fields of version 3.
const VALIDITY: usize = 4;
const YEAR_1970: &[u8] = b"\x17\x0d700101000000Z";

/// The last numbers of the extensions' identifiers, which start with 2.5.29.
const BASIC_CONSTRAINTS: u8 = 19;
const CERTIFICATE_POLICIES: u8 = 32;
const POLICY_MAPPINGS: u8 = 33;
const INHIBIT_ANY_POLICY: u8 = 54;

/// A copy of a certificate that webpki can parse.
#[derive(Debug)]
pub(super) struct Adapted<'a> {
    pub(super) certificate: CertificateDer<'static>,
    /// The part that the signature covers, in the copy and in the original.
    signed: Vec<u8>,
    original: &'a [u8],
}

impl<'a> Adapted<'a> {
    /// Returns `None` if the certificate is malformed.
    pub(super) fn end_entity(certificate: &'a [u8]) -> Option<Self> {
        let omitted =
            [BASIC_CONSTRAINTS, CERTIFICATE_POLICIES, POLICY_MAPPINGS, INHIBIT_ANY_POLICY];
        Self::without(certificate, &omitted)
    }

    /// Returns `None` if the certificate is malformed.
    pub(super) fn intermediate(certificate: &'a [u8]) -> Option<Self> {
        Self::without(certificate, &[CERTIFICATE_POLICIES, POLICY_MAPPINGS, INHIBIT_ANY_POLICY])
    }

    fn without(certificate: &'a [u8], omitted: &[u8]) -> Option<Self> {
        let [original, algorithm, signature] = der::elements(certificate)?[..] else { return None };
        let mut fields = der::elements(original)?;
        if fields.len() == VERSION_1_FIELDS && fields[0][0] != VERSION {
            fields.insert(0, VERSION_3);
        }
        let validity = since_1970(fields.get(VALIDITY)?)?;
        fields[VALIDITY] = &validity;
        let extensions = match fields.pop_if(|last| last[0] == EXTENSIONS) {
            Some(extensions) => extensions_without(extensions, omitted)?,
            None => Vec::new(),
        };
        fields.push(&extensions);
        // Keep the tags, so that webpki still checks them.
        let signed = der::join(original[0], &fields);
        let certificate = der::join(certificate[0], &[&signed, algorithm, signature]).into();
        Some(Self { certificate, signed, original })
    }
}

fn since_1970(validity: &[u8]) -> Option<Vec<u8>> {
    let [start, end] = der::elements(validity)?[..] else { return None };
    let is_earlier = match start {
        // A UTCTime has two digits for the years from 1950, and a GeneralizedTime has four.
        [0x17, _, decade, ..] => matches!(decade, b'5' | b'6'),
        [0x18, _, time @ ..] => time < &b"1970"[..],
        _ => false,
    };
    Some(der::join(validity[0], &[if is_earlier { YEAR_1970 } else { start }, end]))
}

fn extensions_without(field: &[u8], omitted: &[u8]) -> Option<Vec<u8>> {
    let mut extensions = der::elements(der::contents(field)?)?;
    extensions.retain(|extension| match der::contents(extension) {
        Some([6, 3, 0x55, 0x1d, id, ..]) => !omitted.contains(id),
        _ => true,
    });
    Some(der::join(EXTENSIONS, &[&der::join(SEQUENCE, &extensions)]))
}

/// An algorithm that is given the signed part of a copy, and verifies that of its original.
#[derive(Debug)]
pub(super) struct OverOriginals<'a> {
    pub(super) algorithm: &'static dyn SignatureVerificationAlgorithm,
    pub(super) certificates: &'a [Adapted<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginals<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Two originals with the same copy make the same claims, so the first one will do.
        let adapted = self.certificates.iter().find(|adapted| adapted.signed == signed);
        self.algorithm.verify_signature(key, adapted.ok_or(InvalidSignature)?.original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
