//! Diagnoses an endpoint whose gRPC calls fail, since their error is usually just a timeout.
//!
//! It makes a few HTTP/1 requests, which etcd and Instar answer alike. It sends no password or token.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::StatusCode;
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use crate::failure::{Cause, Failure};
use crate::http_client;
use crate::settings::{Settings, authority, is_socket};

/// How long the search for a hint may delay an error.
const HINT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why an endpoint cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("is unreachable ({0})")]
    Unreachable(String),
    #[error("accepts connections, but does not respond")]
    Silent,
    #[error("requires TLS")]
    RequiresTls,
    #[error("does not use TLS")]
    LacksTls,
    #[error("has a certificate from a CA that this client does not trust")]
    UnknownAuthority,
    #[error("has a certificate that this client rejects ({0})")]
    InvalidCertificate(String),
    #[error("requires a client certificate")]
    RequiresCertificate,
    #[error("rejects the client certificate ({0})")]
    RejectsCertificate(String),
    #[error("is a peer port")]
    PeerPort,
    #[error("has no leader")]
    NoLeader,
}

impl Fault {
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => {
                "start the server, check --endpoints, or look for a firewall in between"
            }
            Self::Silent => "if it is a member, it is frozen or overloaded: see its host and log",
            Self::RequiresTls => "write the endpoint with https://, and pass its CA in --cacert",
            Self::LacksTls => "write the endpoint with http://",
            Self::UnknownAuthority => "pass that CA's certificate in --cacert",
            Self::InvalidCertificate(_) => {
                "connect with a host name that the certificate lists, or renew the server's \
                 certificate"
            }
            Self::RequiresCertificate => "pass --cert and --key",
            Self::RejectsCertificate(_) => {
                "--cert must be valid, and signed by a CA in the server's --trusted-ca-file"
            }
            Self::PeerPort => "use the member's client port, by default 2379",
            Self::NoLeader => {
                "without a quorum it serves no requests: start a majority of the members, and check \
                 that they can reach each other"
            }
        }
    }
}

/// If an error may come from something other than a member's API, replaces its hint with one about
/// the first of the endpoints that has a fault other than being unreachable.
pub async fn explain(failure: Failure, settings: &Settings) -> Failure {
    let causes = [Cause::Deadline, Cause::NoConnection, Cause::Http2Error, Cause::NotGrpc];
    let is_lost = matches!(failure.grpc_code, Some(Code::Unavailable | Code::Cancelled));
    if !is_lost && !causes.contains(&failure.cause) {
        return failure;
    }
    let endpoints = &settings.endpoints;
    let faults = join_all(endpoints.iter().map(|it| examine(settings, it, HINT_TIMEOUT))).await;
    for (endpoint, fault) in endpoints.iter().zip(faults) {
        if let Some(fault) = fault.filter(|it| !matches!(it, Fault::Unreachable(_))) {
            let hint = format!("{endpoint} {fault}: {}", fault.advice());
            return Failure { hint, lacks_leader: fault == Fault::NoLeader, ..failure };
        }
    }
    failure
}

/// A hint for a request that waits, if its endpoint has no leader.
pub async fn lack_of_leader(settings: &Settings, endpoint: &str) -> Option<String> {
    let fault = examine(settings, endpoint, HINT_TIMEOUT).await?;
    (fault == Fault::NoLeader).then(|| format!("{endpoint} {fault}: {}", fault.advice()))
}

/// `None` if no fault is found in time.
pub async fn examine(settings: &Settings, endpoint: &str, timeout: Duration) -> Option<Fault> {
    if is_socket(endpoint) {
        return None;
    }
    let deadline = Instant::now() + timeout;
    if let Err(fault) = contact(settings, endpoint, timeout).await {
        return Some(fault);
    }
    let get = async |path| {
        let response = http_client::get(settings, endpoint, path);
        timeout_at(deadline, response).await.ok()?.ok()
    };
    let health = get("/health").await?;
    if Cause::of_text(health.body()) == Cause::NoLeader {
        Some(Fault::NoLeader)
    } else if health.status() == StatusCode::NOT_FOUND
        && get("/version").await?.body().contains("etcdserver")
    {
        Some(Fault::PeerPort)
    } else {
        None
    }
}

/// Checks that the server at a URL answers a request that costs it nothing.
pub async fn contact(settings: &Settings, url: &str, timeout: Duration) -> Result<(), Fault> {
    let deadline = Instant::now() + timeout;
    // The kernel of a frozen server still accepts connections.
    match timeout_at(deadline, tokio::net::TcpStream::connect(authority(url))).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err(unreachable(&error)),
        Err(_) => return Err(Fault::Unreachable("timed out".to_owned())),
    }
    let response = http_client::get(settings, url, "/");
    let error = match timeout_at(deadline, response).await.map_err(|_| Fault::Silent)? {
        // Go's server answers in plaintext that it wants TLS.
        Ok(response) if Cause::of_text(response.body()) == Cause::TlsRequired => {
            io::Error::other("it wants TLS")
        }
        Ok(_) => return Ok(()),
        Err(error) => error,
    };
    if settings.is_secure(url) {
        let has_certificate = settings.tls.as_ref().is_some_and(|tls| tls.has_certificate());
        return Err(tls_fault(&error, has_certificate).unwrap_or_else(|| unreachable(&error)));
    }
    let secure = format!("https://{}", authority(url));
    match timeout_at(deadline, http_client::connect(settings, &secure)).await {
        Ok(Ok(_)) => Err(Fault::RequiresTls),
        Ok(Err(tls)) if tls_fault(&tls, false).is_some_and(|it| it != Fault::LacksTls) => {
            Err(Fault::RequiresTls)
        }
        _ => Err(unreachable(&error)),
    }
}

fn unreachable(error: &io::Error) -> Fault {
    Fault::Unreachable(crate::go::io_error(error))
}

/// Classifies an error of rustls. `None` for any other.
fn tls_fault(error: &io::Error, has_certificate: bool) -> Option<Fault> {
    let text = error.to_string();
    let detail = text.split_once(": ").map_or("", |(_, detail)| detail).to_owned();
    match Cause::of_text(&text) {
        Cause::UnknownAuthority => Some(Fault::UnknownAuthority),
        Cause::InvalidCertificate => Some(Fault::InvalidCertificate(detail)),
        Cause::TlsAlert if has_certificate => Some(Fault::RejectsCertificate(detail)),
        Cause::TlsAlert => Some(Fault::RequiresCertificate),
        Cause::NotTls => Some(Fault::LacksTls),
        _ => None,
    }
}
