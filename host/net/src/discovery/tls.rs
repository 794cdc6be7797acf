//! Client TLS for gRPC connections: the trusted CAs, and the client certificate.

use std::io;
use std::sync::Arc;

use instar_config::ClientTls;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use thiserror::Error;
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};

use crate::tls::{Authorities, ServerVerifier};

/// Why the client TLS flags are invalid.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    IncompleteKeyPair { key: String, cert: String },
    #[error("open {path}: {error}")]
    File { path: String, error: io::Error },
}

/// A client's TLS configuration.
#[derive(Clone, Debug)]
pub struct Tls {
    config: ClientTlsConfig,
    /// The server certificate verifier. `None` if there are no usable CAs.
    servers: Option<Arc<dyn ServerCertVerifier>>,
}

impl Tls {
    /// Builds the configuration from flags. Returns `None` for plaintext.
    pub fn read(flags: &ClientTls) -> Result<Option<Self>, TlsError> {
        let texts = [&flags.cert, &flags.key, &flags.cacert, &flags.server_name];
        let is_wanted = flags.skip_verify || texts.iter().any(|text| !text.is_empty());
        match flags.insecure_transport && !is_wanted {
            true => Ok(None),
            false => Self::from_flags(flags).map(Some),
        }
    }

    /// The default configuration, for `https://` endpoints without TLS flags.
    pub fn by_default() -> Result<Self, TlsError> {
        Self::from_flags(&ClientTls::default())
    }

    fn from_flags(flags: &ClientTls) -> Result<Self, TlsError> {
        let mut config = ClientTlsConfig::new();
        match (flags.cert.as_str(), flags.key.as_str()) {
            ("", "") => {}
            ("", _) | (_, "") => {
                let (key, cert) = (flags.key.clone(), flags.cert.clone());
                return Err(TlsError::IncompleteKeyPair { key, cert });
            }
            (cert, key) => config = config.identity(Identity::from_pem(file(cert)?, file(key)?)),
        }
        if !flags.server_name.is_empty() {
            config = config.domain_name(&flags.server_name);
        }
        let authorities = match flags.cacert.as_str() {
            "" => None,
            path => Some(file(path)?),
        };
        let provider = crypto::ring::default_provider();
        let servers = match flags.skip_verify {
            true => Some(ServerVerifier::all(&provider)),
            false => {
                let trusted = match authorities {
                    None => Authorities::from_system(),
                    // Skip certificates that cannot be parsed.
                    Some(file) => CertificateDer::pem_slice_iter(&file).flatten().collect(),
                };
                ServerVerifier::trusting(trusted, provider.into()).ok()
            }
        };
        let servers = servers.map(|servers| Arc::new(servers) as _);
        Ok(Self { config, servers })
    }

    pub fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, tonic::transport::Error> {
        let config = self.config.clone();
        match &self.servers {
            Some(servers) => endpoint.tls_config_with_verifier(config, servers.clone()),
            None => endpoint.tls_config(config),
        }
    }
}

fn file(path: &str) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}
