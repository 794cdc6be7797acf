//! Client TLS for gRPC connections: the trusted CAs, and the client certificate.

use std::sync::Arc;
use std::{fmt, io};

use instar_config::ClientTls;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};

use crate::tls::{
    Authorities, PairError, ServerVerifier, check_pair, default_provider, install_default_provider,
};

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
#[derive(Clone)]
pub struct Tls {
    config: ClientTlsConfig,
    servers: Arc<ServerVerifier>,
    /// The parts of `config` that tonic does not give back.
    own: Option<Arc<KeyPair>>,
    server_name: String,
}

/// A client's certificate chain and private key, in PEM.
struct KeyPair {
    cert: Vec<u8>,
    key: Vec<u8>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("servers", &self.servers).finish_non_exhaustive()
    }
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
        let mut own = None;
        match (flags.cert.as_str(), flags.key.as_str()) {
            ("", "") => {}
            ("", _) | (_, "") => {
                let (key, cert) = (flags.key.clone(), flags.cert.clone());
                return Err(TlsError::IncompleteKeyPair { key, cert });
            }
            (cert, key) => {
                let pair = key_pair(cert, key)?;
                config = config.identity(Identity::from_pem(&pair.cert, &pair.key));
                own = Some(Arc::new(pair));
            }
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
        Ok(Self { config, servers: Arc::new(servers), own, server_name: flags.server_name.clone() })
    }

    /// Whether the client has a certificate of its own.
    pub fn has_certificate(&self) -> bool {
        self.own.is_some()
    }

    pub fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, tonic::transport::Error> {
        endpoint.tls_config_with_verifier(self.config.clone(), self.servers.clone())
    }

    /// Performs the handshake for an HTTP/1 request, which a member serves before it serves gRPC.
    pub async fn secure_http1<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let builder = ClientConfig::builder_with_provider(default_provider())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(self.servers.clone());
        let config = match &self.own {
            None => builder.with_no_client_auth(),
            Some(own) => {
                let chain = CertificateDer::pem_slice_iter(&own.cert).flatten().collect();
                let key = PrivateKeyDer::from_pem_slice(&own.key).map_err(io::Error::other)?;
                builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?
            }
        };
        let name = if self.server_name.is_empty() { host } else { &self.server_name };
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

fn key_pair(cert: &str, key: &str) -> Result<KeyPair, TlsError> {
    let (cert, key) = (file(cert)?, file(key)?);
    let certificate = CertificateDer::from_pem_slice(&cert).map_err(|_| PairError::Certificate)?;
    check_pair(&certificate, &PrivateKeyDer::from_pem_slice(&key).map_err(|_| PairError::Key)?)?;
    Ok(KeyPair { cert, key })
}

fn file(path: &str) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::File { path: path.to_owned(), error })
}
