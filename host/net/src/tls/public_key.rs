//! Reads a public key from a PEM file.

use rustls::pki_types::SubjectPublicKeyInfoDer;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::parse_x509_pem;

/// A DER-encoded public key.
pub enum PublicKey {
    /// A `SubjectPublicKeyInfo`, which names its algorithm.
    Info(SubjectPublicKeyInfoDer<'static>),
    /// A PKCS #1 RSA key, without an algorithm identifier.
    Rsa(Vec<u8>),
}

impl PublicKey {
    /// Parses a PEM key or certificate. A certificate's signature and expiry are not checked,
    /// because the operator supplied it.
    pub fn from_pem(text: &[u8]) -> Option<PublicKey> {
        let (_, block) = parse_x509_pem(text).ok()?;
        Some(match block.label.as_str() {
            "CERTIFICATE" => {
                let (_, certificate) = parse_x509_certificate(&block.contents).ok()?;
                Self::Info(certificate.public_key().raw.to_vec().into())
            }
            "RSA PUBLIC KEY" => Self::Rsa(block.contents),
            _ => Self::Info(block.contents.into()),
        })
    }
}
