//! The client side of TLS, for connections to peers.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use instar_config::{AllowedNames, CertificateFiles, OwnCertificate, TransportSecurity, Url};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::names::Rules;
use super::reload::Watched;
use super::trusted::ServerVerifier;
use super::{CertificateError, files, protocol};
use crate::socket::{self, Address};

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

    /// Resolves a URL, and [opens](Self::open) the first of its addresses that responds.
    ///
    /// # Errors
    /// That of the lookup, or of the first address.
    pub async fn dial(
        &self,
        url: &Url,
        source: Option<IpAddr>,
        round_trip_timeout: Duration,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        let open = |address| self.open(url, address, source, round_trip_timeout);
        let attempts = Vec::from_iter(socket::resolve(url).await?.into_iter().map(open));
        let opened = socket::first_to_connect(attempts).await;
        let no_address = || io::ErrorKind::AddrNotAvailable.into();
        opened.map_err(|errors| errors.into_iter().next().unwrap_or_else(no_address))
    }

    /// Connects to one address of a URL from the address `source`, with TLS if the scheme says so.
    ///
    /// # Errors
    /// The peer cannot be reached, or the TLS handshake fails.
    pub async fn open(
        &self,
        url: &Url,
        address: Address,
        source: Option<IpAddr>,
        round_trip_timeout: Duration,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
        let stream = timeout(round_trip_timeout, socket::connect(&address, source)).await??;
        if !url.is_secure() {
            return Ok(Either::Right(stream));
        }
        // TLS 1.2 takes two round trips.
        let handshake = timeout(round_trip_timeout * 2, self.connect(server_name(url), stream));
        Ok(Either::Left(handshake.await??))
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

/// Whether a handshake has failed because the server does not offer HTTP/2.
pub fn lacks_http2(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::AlertReceived(rustls::AlertDescription::NoApplicationProtocol)))
}

/// The name that the peer's certificate must have: the host without an IPv6 zone. For a Unix socket
/// it is the file name without a port, so `localhost` for `unixs://localhost:2380`.
fn server_name(url: &Url) -> &str {
    let file = url.socket_path().and_then(|path| path.file_name()?.to_str());
    let (name, end) = file.map_or((url.host(), '%'), |file| (file, ':'));
    name.split(end).next().filter(|name| !name.is_empty()).unwrap_or("localhost")
}

fn client_config(
    security: &TransportSecurity,
    own: Option<&CertificateFiles>,
) -> Result<ClientConfig, CertificateError> {
    let provider = protocol::provider(&security.protocol);
    let peers = match security.certificate {
        // As in etcd, assume that the peers' certificates are self-signed too.
        OwnCertificate::SelfSigned(_) => {
            PeerVerifier { servers: ServerVerifier::all(), rules: None }
        }
        _ => {
            let authorities = files::authorities(security.trusted_ca_file.as_deref())?;
            let servers = match security.allowed_names {
                AllowedNames::Uris(_) => ServerVerifier::trusting_any_name(authorities),
                _ => ServerVerifier::trusting(authorities),
            };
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
            let identity = files::identity(own)?;
            builder.with_client_auth_cert(identity.chain, identity.key)?
        }
    };
    config.alpn_protocols = vec![protocol::HTTP2.to_vec()];
    Ok(config)
}

/// Verifies a peer's server certificate, and then applies the `Rules`.
#[derive(Debug)]
struct PeerVerifier {
    servers: ServerVerifier,
    /// The rules that the peer's certificate must meet. `None` with self-signed certificates.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_name_is_the_host_or_the_socket_file() {
        for (url, name) in [
            ("https://etcd-0.etcd:2380", "etcd-0.etcd"),
            ("https://[fe80::1%25eth0]:2380", "fe80::1"),
            ("https://:2380", "localhost"),
            ("unixs://localhost:2380", "localhost"),
            ("unixs:///run/etcd/m1.example", "m1.example"),
        ] {
            assert_eq!(server_name(&Url::parse(url).expect("a URL")), name);
        }
    }
}
