//! A public key as operators have it in a file.

use rustls::pki_types::SubjectPublicKeyInfoDer;
use x509_parser::parse_x509_certificate;
use x509_parser::pem::parse_x509_pem;

/// The bytes of a key, and how much they say of it.
pub enum PublicKey {
    /// With its algorithm.
    Info(SubjectPublicKeyInfoDer<'static>),
    /// A key for RSA without its algorithm, as PKCS #1 has it.
    Rsa(Vec<u8>),
}

impl PublicKey {
    /// Reads one in PEM, also out of a certificate, whose signature and end do not matter: the operator has put it there.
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
