//! The server's side of TLS.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use instar_config::{CertificateFiles, OwnCertificate, TransportSecurity, limits, logging};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{
    CertificateError as Refusal, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::names::{Rules, check_address};
use super::reload::Watched;
use super::trusted::{self, Purpose};
use super::x509_v1::Version1;
use super::{Authorities, CertificateError, ServerStream, files, protocol, self_signed};

/// Secures the connections that one side makes to this member.
#[derive(Debug)]
pub struct Acceptor {
    config: Watched<Arc<ServerConfig>>,
    /// Who connects, for the log: `client` or `peer`.
    endpoint: &'static str,
    checks_addresses: bool,
}

impl Acceptor {
    /// None if there is no certificate to be served with.
    ///
    /// # Errors
    /// Files that cannot be used.
    pub fn new(
        security: &TransportSecurity,
        endpoint: &'static str,
    ) -> Result<Option<Arc<Acceptor>>, CertificateError> {
        let own = match &security.certificate {
            OwnCertificate::None => return Ok(None),
            OwnCertificate::Files(files) => files.clone(),
            OwnCertificate::SelfSigned(wanted) => self_signed::files(wanted)?,
        };
        let others = [&security.trusted_ca_file, &security.crl_file].into_iter().flatten().cloned();
        let files: Vec<PathBuf> =
            [own.cert.clone(), own.key.clone()].into_iter().chain(others).collect();
        let checks_addresses = security.checks_addresses;
        let security = security.clone();
        let config = Watched::new(files, move || server_config(&security, &own).map(Arc::new));
        config.current()?;
        Ok(Some(Arc::new(Acceptor { config, endpoint, checks_addresses })))
    }

    /// Shakes hands with whoever has connected from `remote`. None if that fails, which the log is told.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
    ) -> Option<ServerStream<S>> {
        let handshake = timeout(limits::TLS_HANDSHAKE, self.handshake(stream, remote));
        let error = match handshake.await {
            Ok(Ok(stream)) => return Some(ServerStream::Secured(stream)),
            Ok(Err(error)) => error,
            Err(_) => io::ErrorKind::TimedOut.into(),
        };
        let remote = remote.map_or_else(String::new, |remote| remote.to_string());
        let endpoint = self.endpoint;
        // Whoever only looks whether somebody listens is no news.
        if error.kind() == io::ErrorKind::UnexpectedEof {
            logging::debug!("remote-addr" = remote, %error, "rejected connection on {endpoint} endpoint");
        } else {
            tracing::warn!("remote-addr" = remote, %error, "rejected connection on {endpoint} endpoint");
        }
        None
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        remote: Option<SocketAddr>,
    ) -> io::Result<Box<TlsStream<S>>> {
        let config = self.config.current().map_err(io::Error::other)?;
        let stream = Box::new(TlsAcceptor::from(config).accept(stream).await?);
        let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        if let (true, Some(shown), Some(remote)) = (self.checks_addresses, shown, remote) {
            check_address(shown, remote.ip().to_canonical()).await.map_err(io::Error::other)?;
        }
        Ok(stream)
    }
}

fn server_config(
    security: &TransportSecurity,
    own: &CertificateFiles,
) -> Result<ServerConfig, CertificateError> {
    let provider = protocol::provider(&security.protocol);
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&protocol::versions(&security.protocol))?;
    let builder = match security.authenticates_clients {
        false => builder.with_no_client_auth(),
        true => {
            let file = security.trusted_ca_file.as_deref();
            let algorithms = provider.signature_verification_algorithms;
            let authorities = files::authorities(file)?;
            let signatures = authorities.signers().map(|signers| {
                WebPkiClientVerifier::builder_with_provider(signers, provider)
                    .build()
                    .map_err(|error| CertificateError::Authorities(error.to_string()))
            });
            builder.with_client_cert_verifier(Arc::new(Clients {
                subjects: authorities.trusted.subjects(),
                authorities,
                signatures: signatures.transpose()?,
                version1: Version1::new(file, algorithms)?,
                rules: Rules::read(security)?,
                algorithms,
            }))
        }
    };
    let (certificates, key) = (files::certificates(&own.cert)?, files::key(&own.key)?);
    let mut config = builder.with_single_cert(certificates, key).map_err(|error| {
        let (cert, key) = (own.cert.clone(), own.key.clone());
        CertificateError::Pair { cert, key, reason: error.to_string() }
    })?;
    config.alpn_protocols = protocol::HTTP.map(<[u8]>::to_vec).to_vec();
    // Whoever comes again shows his certificate again: it may have been revoked. Go's clients do so anyway.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Lets in whose certificate is signed, or trusted itself, and by the rules.
#[derive(Debug)]
struct Clients {
    authorities: Authorities,
    subjects: Vec<DistinguishedName>,
    /// None if nobody may sign.
    signatures: Option<Arc<dyn ClientCertVerifier>>,
    version1: Version1,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Version 1 comes first: it has to be signed even where it is trusted itself.
        let checked = self
            .version1
            .check(certificate, now)
            .or_else(|| trusted::check(&self.authorities, certificate, Purpose::Client, now));
        let verified = match (checked, &self.signatures) {
            (Some(checked), _) => checked.map(|()| ClientCertVerified::assertion())?,
            (None, Some(signatures)) => signatures.verify_client_cert(certificate, chain, now)?,
            (None, None) => return Err(Refusal::UnknownIssuer.into()),
        };
        self.rules.check(certificate, chain)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.version1.verify_tls12_signature(message, certificate, signed).unwrap_or_else(|| {
            crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.version1.verify_tls13_signature(message, certificate, signed).unwrap_or_else(|| {
            crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
