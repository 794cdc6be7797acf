//! TLS as the flags want it: how this member is served by it (`Acceptor`), and how it reaches its peers (`Connector`).
//!
//! - Everything is made of files. Whoever replaces them need not restart the member: when a connection begins, it is
//!   looked whether they have changed. What cannot be used then is told in the log, and what there was before stays.
//! - Connections that are there already go on as they are.
//! - A handshake has a limit of time, and is its own connection's affair: nobody else waits for it.

mod acceptor;
mod connector;
mod files;
mod names;
mod protocol;
mod public_key;
mod reload;
mod self_signed;
mod stream;
#[cfg(test)]
mod tests;
mod trusted;
mod x509_v1;

use std::io;
use std::path::PathBuf;

use thiserror::Error;

pub use acceptor::Acceptor;
pub use connector::Connector;
pub use public_key::PublicKey;
pub use stream::ServerStream;
pub use trusted::{Authorities, Servers};

/// Why connections cannot be secured as the flags say. The sentences begin as Go's.
#[derive(Debug, Error)]
pub enum CertificateError {
    #[error("open {path}: {error}; the flags for TLS have to name files that this server may read")]
    File { path: PathBuf, error: io::Error },
    #[error("{path} has no certificate that can be used ({reason}); it has to be a PEM file")]
    Certificate { path: PathBuf, reason: String },
    #[error("{path} has no private key that can be used ({reason}); it has to be a PEM file")]
    Key { path: PathBuf, reason: String },
    #[error("{path} is no list of revoked certificates ({reason}); it has to be DER or PEM")]
    RevocationList { path: PathBuf, reason: String },
    #[error(
        "the certificate {cert} and the key {key} cannot be used together ({reason}); renew them both"
    )]
    Pair { cert: PathBuf, key: PathBuf, reason: String },
    #[error("there is nobody who could sign certificates ({0}); name their file as trusted CA")]
    Authorities(String),
    #[error("cannot generate a certificate for this member in {directory}: {reason}")]
    SelfSigned { directory: PathBuf, reason: String },
    #[error("TLS cannot be set up as the flags say: {0}")]
    Protocol(#[from] rustls::Error),
}
