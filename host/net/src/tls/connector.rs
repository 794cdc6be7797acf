//! The client side of TLS, for connections to peers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use instar_config::{CertificateFiles, OwnCertificate, TransportSecurity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::names::Rules;
use super::reload::Watched;
use super::trusted::ServerVerifier;
use super::{CertificateError, files, protocol};

/// Opens TLS connections to peers.
#[derive(Debug)]
pub struct Connector {
    config: Watched<Arc<ClientConfig>>,
}

impl Connector {
    /// # Errors
    /// A file is missing or invalid. The system's CAs are loaded lazily, because most members never
    /// need them.
    pub fn new(security: &TransportSecurity) -> Result<Connector, CertificateError> {
        let own = security.client_certificate.clone().or_else(|| match &security.certificate {
            OwnCertificate::Files(files) => Some(files.clone()),
            // A self-signed certificate would prove nothing.
            OwnCertificate::SelfSigned(_) | OwnCertificate::None => None,
        });
        let own_files = own.iter().flat_map(|own| [own.cert.clone(), own.key.clone()]);
        let files: Vec<PathBuf> = own_files.chain(security.trusted_ca_file.clone()).collect();
        let reads_files = !files.is_empty();
        let security = security.clone();
        let config =
            Watched::new(files, move || client_config(&security, own.as_ref()).map(Arc::new));
        if reads_files {
            config.current()?;
        }
        Ok(Connector { config })
    }

    /// Performs the handshake with a peer, whose certificate must be valid for `host`.
    ///
    /// # Errors
    /// Either side rejects the other's certificate.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let config = self.config.current().map_err(io::Error::other)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(config).connect(name, stream).await
    }
}

fn client_config(
    security: &TransportSecurity,
    own: Option<&CertificateFiles>,
) -> Result<ClientConfig, CertificateError> {
    let provider = protocol::provider(&security.protocol);
    let peers = match security.certificate {
        // As in etcd, assume that the peers' certificates are self-signed too.
        OwnCertificate::SelfSigned(_) => {
            PeerVerifier { servers: ServerVerifier::all(&provider), rules: None }
        }
        _ => {
            let authorities = files::authorities(security.trusted_ca_file.as_deref())?;
            let servers = ServerVerifier::trusting(authorities, provider.clone())
                .map_err(|error| CertificateError::Authorities(error.to_string()))?;
            PeerVerifier { servers, rules: Some(Rules::names_only(security)) }
        }
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&protocol::versions(&security.protocol))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(peers));
    let mut config = match own {
        None => builder.with_no_client_auth(),
        Some(own) => {
            let (certificates, key) = (files::certificates(&own.cert)?, files::key(&own.key)?);
            builder.with_client_auth_cert(certificates, key).map_err(|error| {
                let (cert, key) = (own.cert.clone(), own.key.clone());
                CertificateError::Pair { cert, key, reason: error.to_string() }
            })?
        }
    };
    config.alpn_protocols = vec![protocol::HTTP2.to_vec()];
    Ok(config)
}

/// Verifies a peer's server certificate, and then applies the `Rules`.
#[derive(Debug)]
struct PeerVerifier {
    servers: ServerVerifier,
    /// `None` with self-signed certificates.
    rules: Option<Rules>,
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.servers.verify_server_cert(certificate, chain, name, ocsp, now)?;
        if let Some(rules) = &self.rules {
            rules.check(certificate, chain)?;
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.servers.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.servers.supported_verify_schemes()
    }
}
