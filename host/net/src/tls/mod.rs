//! TLS for incoming connections (`Acceptor`) and for connections to peers (`Connector`).
//!
//! - Certificate files can be replaced without a restart: each new connection checks them for
//!   changes. If the new files are invalid, the error is logged and the previous ones stay in use.
//! - Existing connections are not affected by a reload.
//! - Each handshake has a timeout, and does not block other connections.

mod acceptor;
mod adapted;
mod connector;
mod der;
mod expiry;
mod files;
mod keys;
mod names;
mod protocol;
mod public_key;
mod reload;
mod revocation;
mod self_check;
mod self_signed;
mod stream;
#[cfg(test)]
mod tests;
mod trusted;
mod unsupported;

use std::io;
use std::path::PathBuf;

pub use acceptor::Acceptor;
pub use connector::{Connector, lacks_http2};
pub use expiry::CertificateFile;
pub use keys::PairError;
pub(crate) use keys::check_pair;
pub(crate) use protocol::default_provider;
pub use protocol::install_default_provider;
pub use public_key::PublicKey;
pub use self_check::check_peer_certificates;
pub use stream::ServerStream;
use thiserror::Error;
pub use trusted::{Authorities, ServerVerifier};
pub use unsupported::Unsupported;

/// Why TLS cannot be set up. The messages start like Go's.
#[derive(Debug, Error)]
pub enum CertificateError {
    #[error("open {path}: {error}; the TLS flags must name files that this server can read")]
    File { path: PathBuf, error: io::Error },
    #[error("{path} has no usable certificate ({reason}); it must be a PEM file")]
    Certificate { path: PathBuf, reason: String },
    #[error("{path} has no usable private key ({reason}); it must be a PEM file")]
    Key { path: PathBuf, reason: String },
    #[error("{path} is not a certificate revocation list ({reason}); it must be DER or PEM")]
    RevocationList { path: PathBuf, reason: String },
    #[error(
        "the certificate {cert} and the key {key} cannot be used together ({reason}); renew them both"
    )]
    Pair { cert: PathBuf, key: PathBuf, reason: PairError },
    #[error("{path} cannot be used: the certificate {subject:?} has {reason}; replace it")]
    Unsupported { path: PathBuf, subject: String, reason: Unsupported },
    #[error(
        "no supported suite in --cipher-suites works with the {0:?} key of this member; add one, \
         or allow TLS1.3"
    )]
    CipherSuites(rustls::SignatureAlgorithm),
    #[error(
        "no usable CA certificates (the system has none); set --trusted-ca-file or \
         --peer-trusted-ca-file"
    )]
    Authorities,
    #[error("cannot generate a certificate for this member in {directory}: {reason}")]
    SelfSigned { directory: PathBuf, reason: String },
    #[error("invalid TLS settings: {0}")]
    Protocol(#[from] rustls::Error),
}
