//! Detects certificates that the TLS libraries cannot use, so that startup can name the cause. A
//! failed handshake would only report a bad signature, on another member.

use rustls::pki_types::alg_id;
use thiserror::Error;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_POLICY_CONSTRAINTS;
use x509_parser::public_key::PublicKey;

use super::der;
use super::protocol::SUPPORTED;

/// The sizes of RSA keys that the cryptography library supports.
const RSA_MIN_BITS: usize = 2_048;
const RSA_MAX_BITS: usize = 8_192;

/// What a certificate has that is not supported.
#[derive(Debug, Error)]
pub enum Unsupported {
    #[error(
        "an RSA key of {bits} bits, but only {RSA_MIN_BITS} to {RSA_MAX_BITS} bits are supported"
    )]
    RsaSize { bits: usize },
    #[error("a key that is not RSA, Ed25519, or ECDSA on P-256, P-384 or P-521")]
    KeyType,
    #[error("a critical policyConstraints extension, which is not supported")]
    PolicyConstraints,
}

/// Checks a certificate that is presented in a handshake.
pub(super) fn check_presented(certificate: &X509Certificate<'_>) -> Result<(), Unsupported> {
    let mut critical = certificate.iter_extensions().filter(|extension| extension.critical);
    if critical.any(|extension| extension.oid == OID_X509_EXT_POLICY_CONSTRAINTS) {
        Err(Unsupported::PolicyConstraints)
    } else {
        check_key(certificate)
    }
}

/// Checks only the key, which is enough for a trusted certificate: its extensions need not be
/// understood.
pub(super) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Unsupported> {
    let key = certificate.public_key();
    let kind = der::elements(key.raw).and_then(|parts| der::contents(parts.first()?));
    let mut known = SUPPORTED.all.iter().map(|each| each.public_key_alg_id());
    match (known.find(|known| Some(known.as_ref()) == kind), key.parsed()) {
        (None, _) => Err(Unsupported::KeyType),
        (Some(kind), Ok(PublicKey::RSA(rsa))) if kind == alg_id::RSA_ENCRYPTION => {
            let zeros = rsa.modulus.iter().take_while(|byte| **byte == 0).count();
            let first = rsa.modulus.get(zeros).map_or(0, |byte| byte.leading_zeros() as usize);
            let bits = 8 * (rsa.modulus.len() - zeros) - first;
            if (RSA_MIN_BITS..=RSA_MAX_BITS).contains(&bits) {
                Ok(())
            } else {
                Err(Unsupported::RsaSize { bits })
            }
        }
        _ => Ok(()),
    }
}
