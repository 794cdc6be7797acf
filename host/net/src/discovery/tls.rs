//! Client TLS for gRPC connections: the trusted CAs, and the client certificate.

use std::io;
use std::sync::Arc;

use instar_config::ClientTls;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};

use crate::tls::{Authorities, PairError, ServerVerifier, check_pair, install_default_provider};

/// Why the client TLS flags are invalid.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompleteKeyPair { key: String, cert: String },
    #[error("open {path}: {error}")]
    File { path: String, error: io::Error },
    #[error(transparent)]
    Pair(#[from] PairError),
}

/// A client's TLS configuration.
#[derive(Clone, Debug)]
pub struct Tls {
    config: ClientTlsConfig,
    servers: Arc<ServerVerifier>,
}

impl Tls {
    /// Builds the configuration from flags. Returns `None` for plaintext.
    pub fn read(flags: &ClientTls) -> Result<Option<Self>, TlsError> {
        let texts = [&flags.cert, &flags.key, &flags.cacert, &flags.server_name];
        let is_wanted = flags.skip_verify || texts.iter().any(|text| !text.is_empty());
        if flags.insecure_transport && !is_wanted {
            Ok(None)
        } else {
            Self::from_flags(flags).map(Some)
        }
    }

    /// The default configuration, for `https://` endpoints without TLS flags.
    pub fn by_default() -> Result<Self, TlsError> {
        Self::from_flags(&ClientTls::default())
    }

    fn from_flags(flags: &ClientTls) -> Result<Self, TlsError> {
        install_default_provider();
        let mut config = ClientTlsConfig::new();
        match (flags.cert.as_str(), flags.key.as_str()) {
            ("", "") => {}
            ("", _) | (_, "") => {
                let (key, cert) = (flags.key.clone(), flags.cert.clone());
                return Err(TlsError::IncompleteKeyPair { key, cert });
            }
            (cert, key) => config = config.identity(identity(cert, key)?),
        }
        if !flags.server_name.is_empty() {
            config = config.domain_name(&flags.server_name);
        }
        let authorities = match flags.cacert.as_str() {
            "" => None,
            path => Some(file(path)?),
        };
        let servers = match (flags.skip_verify, authorities) {
            (true, _) => ServerVerifier::all(),
            (false, None) => ServerVerifier::trusting(Authorities::from_system()),
            // Skip certificates that cannot be parsed.
            (false, Some(file)) => {
                ServerVerifier::trusting(CertificateDer::pem_slice_iter(&file).flatten().collect())
            }
        };
        Ok(Self { config, servers: Arc::new(servers) })
    }

    pub fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, tonic::transport::Error> {
        endpoint.tls_config_with_verifier(self.config.clone(), self.servers.clone())
    }
}

fn identity(cert: &str, key: &str) -> Result<Identity, TlsError> {
    let (cert, key) = (file(cert)?, file(key)?);
    let certificate = CertificateDer::from_pem_slice(&cert).map_err(|_| PairError::Certificate)?;
    check_pair(&certificate, &PrivateKeyDer::from_pem_slice(&key).map_err(|_| PairError::Key)?)?;
    Ok(Identity::from_pem(cert, key))
}

fn file(path: &str) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}
