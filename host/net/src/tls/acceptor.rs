//! The server side of TLS.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Once, Weak};

use instar_config::{
    AllowedNames, CertificateFiles, NameKind, OwnCertificate, TlsVersion, TransportSecurity,
    logging,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::names::{Rules, check_address, name_of};
use super::protocol::SUPPORTED;
use super::reload::Watched;
use super::revocation::{Revocation, Revoked};
use super::stream::Secured;
use super::trusted::{self, Purpose};
use super::{Authorities, CertificateError, ServerStream, files, protocol, self_signed};
use crate::limits;

/// Accepts TLS connections from clients or from peers.
#[derive(Debug)]
pub struct Acceptor {
    config: Watched<Arc<ServerConfig>>,
    /// `client` or `peer`, for the log.
    endpoint: &'static str,
    checks_addresses: bool,
    user_names: Vec<NameKind>,
    allowed_names: AllowedNames,
    /// `None` without a revocation list.
    revoked: Option<Revoked>,
    /// Starts the task that reloads the list.
    reloading: Once,
}

impl Acceptor {
    /// Returns `None` if no certificate is configured.
    ///
    /// # Errors
    /// A file is missing or invalid.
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
        let (checks_addresses, user_names) =
            (security.checks_addresses, security.user_names.clone());
        let allowed_names = security.allowed_names.clone();
        let revoked = security.crl_file.is_some().then(Revoked::default);
        let (security, published) = (security.clone(), revoked.clone());
        let build = move || server_config(&security, &own, published.as_ref()).map(Arc::new);
        let config = Watched::new(files, build);
        config.current()?;
        Ok(Some(Arc::new(Acceptor {
            config,
            endpoint,
            checks_addresses,
            user_names,
            allowed_names,
            revoked,
            reloading: Once::new(),
        })))
    }

    /// The user that the client's certificate names, if it presented one.
    pub fn user_name<S>(&self, stream: &ServerStream<S>) -> Option<String> {
        let ServerStream::Secured(stream) = stream else { return None };
        let certificate = stream.tls.get_ref().1.peer_certificates()?.first()?;
        name_of(certificate, &self.user_names, &self.allowed_names)
    }

    /// Performs the handshake with a connection from `remote`. On failure, logs the error and
    /// returns `None`.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        stream: S,
        remote: Option<SocketAddr>,
    ) -> Option<ServerStream<S>> {
        if self.revoked.is_some() {
            self.reloading.call_once(|| drop(tokio::spawn(reload_regularly(Arc::downgrade(self)))));
        }
        let error = match self.handshake(stream, remote).await {
            Ok(stream) => return Some(ServerStream::Secured(stream)),
            Err(error) => error,
        };
        let remote = remote.map_or_else(String::new, |remote| remote.to_string());
        let endpoint = self.endpoint;
        // TCP health checks close the connection at once, so log those only at `debug`.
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
    ) -> io::Result<Box<Secured<S>>> {
        let config = self.config.current().map_err(io::Error::other)?;
        let handshake = timeout(limits::TLS_HANDSHAKE, TlsAcceptor::from(config).accept(stream));
        let tls = handshake.await??;
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default();
        let revocation =
            self.revoked.as_ref().map_or(Revocation::Impossible, |it| Revocation::of(chain, it));
        let stream = Box::new(Secured { tls, revocation });
        let presented = stream.tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        if let (true, Some(presented), Some(remote)) = (self.checks_addresses, presented, remote) {
            // The certificate is trusted, so its lookups get the time that the resolver allows.
            check_address(presented, remote.ip().to_canonical()).await.map_err(io::Error::other)?;
        }
        Ok(stream)
    }
}

/// A revocation must reach the open connections even if no new one makes the acceptor look at its files.
async fn reload_regularly(acceptor: Weak<Acceptor>) {
    // Once the files have been loaded, a failure to reload them is logged and not returned.
    while acceptor.upgrade().is_some_and(|acceptor| acceptor.config.current().is_ok()) {
        sleep(limits::REVOCATION_LIST_INTERVAL).await;
    }
}

/// Publishes the revocation list in `revoked`.
fn server_config(
    security: &TransportSecurity,
    own: &CertificateFiles,
    revoked: Option<&Revoked>,
) -> Result<ServerConfig, CertificateError> {
    let provider = protocol::provider(&security.protocol);
    let identity = files::identity(own)?;
    let fits = |suite: &rustls::SupportedCipherSuite| match suite.tls13() {
        Some(_) => security.protocol.newest == TlsVersion::Tls13,
        None => suite.usable_for_signature_algorithm(identity.algorithm),
    };
    if !provider.cipher_suites.iter().any(fits) {
        return Err(CertificateError::CipherSuites(identity.algorithm));
    }
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&protocol::versions(&security.protocol))?;
    let builder = if security.authenticates_clients {
        let authorities = files::authorities(security.trusted_ca_file.as_deref())?;
        let (subjects, rules) = (authorities.subjects(), Rules::read(security)?);
        if let Some(revoked) = revoked {
            revoked.send_replace(rules.revoked.clone());
        }
        builder.with_client_cert_verifier(Arc::new(ClientVerifier { authorities, subjects, rules }))
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_single_cert(identity.chain, identity.key)?;
    config.alpn_protocols = protocol::HTTP.map(<[u8]>::to_vec).to_vec();
    // Disable session resumption, so that every connection is checked for revocation. Go's clients
    // do not resume anyway.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Accepts a client certificate that is signed by a CA or directly trusted, and that passes the
/// `Rules`.
#[derive(Debug)]
struct ClientVerifier {
    authorities: Authorities,
    subjects: Vec<DistinguishedName>,
    rules: Rules,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.verify(certificate, chain, Purpose::Client, now)?;
        self.rules.check(certificate, chain)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        trusted::verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        trusted::verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SUPPORTED.supported_schemes()
    }
}
