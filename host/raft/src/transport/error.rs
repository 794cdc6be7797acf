//! Errors of requests to peers and of snapshot transfers, and their mapping to openraft's errors.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use instar_config::release::TooOld;
use instar_storage::{NoSpace, StorageError};
use openraft::errors::{NetworkError, RPCError, StreamingError, Unreachable};
use thiserror::Error;

use super::rejection::Rejection;
use crate::status::EvictionReason;
use crate::types::{DecodeError, TypeConfig};

/// Why no connection to a peer could be opened.
#[derive(Debug, Clone, Error)]
pub enum DialError {
    #[error("it has no valid peer URL")]
    NoUrl,
    #[error("{0}")]
    Io(Arc<io::Error>),
    #[error("it accepts connections, but does not respond within {0:?}")]
    Silent(Duration),
    #[error("its peer URL answers with HTTP/1, but members need HTTP/2")]
    Http1,
    /// The first request has failed, for example because another member has the address.
    #[error("{}", describe(.0))]
    Status(tonic::Status),
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

impl DialError {
    /// Chooses among the errors of a peer's addresses. A response says more than its absence.
    pub(super) fn clearest(errors: Vec<Self>) -> Self {
        let rank = |error: &Self| match error {
            Self::Status(status) if Rejection::of(status).is_some() => 0,
            Self::Status(_) | Self::Http1 | Self::TooOld(_) => 1,
            Self::NoUrl | Self::Io(_) | Self::Silent(_) => 2,
        };
        errors.into_iter().min_by_key(rank).unwrap_or(Self::NoUrl)
    }
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> Self {
        if instar_net::tls::lacks_http2(&error) { Self::Http1 } else { Self::Io(Arc::new(error)) }
    }
}

/// Why a request to a peer failed.
#[derive(Debug, Error)]
pub enum PeerError {
    #[error("member {0:x} is not in the membership")]
    Unknown(u64),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("{}", describe(.0))]
    Status(#[from] Box<tonic::Status>),
    #[error("cannot decode the peer's response: {0}")]
    Decode(#[from] DecodeError),
    #[error("snapshot transfer failed: {0}")]
    Snapshot(#[from] io::Error),
    #[error("snapshot transfer failed: {0}")]
    Transfer(#[from] SnapshotError),
    #[error("it responds only at its former peer URL")]
    AtFormerUrl,
    #[error("there is no leader")]
    NoLeader,
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    #[error("the peer does not answer heartbeats, or makes no progress")]
    Stalled,
    #[error("it has not applied entry {0} yet")]
    Behind(u64),
    #[error("another member has become the leader")]
    Deposed,
}

/// The peer's own message, or the root cause of a transport error. tonic's `Display` dumps the
/// whole chain.
fn describe(status: &tonic::Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Whether this is one of the codes that tonic gives to a call whose connection breaks.
fn is_broken_call(status: &tonic::Status) -> bool {
    use tonic::Code::{Cancelled, Internal, Unavailable, Unknown};
    matches!(status.code(), Cancelled | Internal | Unavailable | Unknown)
}

impl PeerError {
    /// Why the peer rejects this member, if it does.
    pub fn rejection(&self) -> Option<Rejection> {
        match self {
            Self::Status(status) => Rejection::of(status),
            Self::Dial(DialError::Status(status)) => Rejection::of(status),
            _ => None,
        }
    }

    /// Whether the peer reports that this member was evicted.
    pub fn eviction(&self) -> Option<EvictionReason> {
        match self.rejection()? {
            Rejection::Removed => Some(EvictionReason::Removed),
            Rejection::LostData => Some(EvictionReason::LostData),
            Rejection::RemovedByForce => Some(EvictionReason::RemovedByForce),
            Rejection::OtherCluster | Rejection::OtherHistory => None,
        }
    }

    pub fn is_foreign_history(&self) -> bool {
        matches!(self.rejection(), Some(Rejection::OtherHistory | Rejection::RemovedByForce))
    }

    /// Whether the peer rejected a snapshot for lack of disk space.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Status(status) if status.code() == tonic::Code::ResourceExhausted)
    }

    /// Whether a connection has failed or the peer has stopped, so that a snapshot transfer can resume. An
    /// error that the peer has returned on purpose does not count.
    pub fn is_interruption(&self) -> bool {
        match self {
            Self::Dial(DialError::Io(_) | DialError::Silent(_)) | Self::Stalled => true,
            Self::Dial(DialError::Status(status)) => is_broken_call(status),
            Self::Status(status) => is_broken_call(status),
            Self::Transfer(error) => error.is_interruption(),
            _ => false,
        }
    }

    /// Whether the peer certainly never saw the request, because no connection could be made.
    pub fn was_never_sent(&self) -> bool {
        matches!(self, Self::Unknown(_) | Self::Dial(_))
    }

    /// Whether the peer's host is up, and no process listens on its port.
    pub fn is_refused(&self) -> bool {
        let Self::Dial(DialError::Io(error)) = self else { return false };
        // A Unix socket's file is removed when its server stops.
        matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
    }
}

pub(crate) async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    tokio::time::timeout(limit, request).await.unwrap_or(Err(PeerError::TimedOut(limit)))
}

impl From<tonic::Status> for PeerError {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl From<PeerError> for RPCError<TypeConfig> {
    fn from(error: PeerError) -> Self {
        match error {
            // The peer is reachable but sent a malformed response, so no backoff is needed.
            PeerError::Decode(_) => Self::Network(NetworkError::new(&error)),
            _ => Self::Unreachable(Unreachable::new(&error)),
        }
    }
}

impl From<PeerError> for StreamingError<TypeConfig> {
    fn from(error: PeerError) -> Self {
        Self::Unreachable(Unreachable::new(&error))
    }
}

/// Why a snapshot could not be sent or received.
#[derive(Debug, Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("{}", describe(.0))]
    Stream(Box<tonic::Status>),
    #[error("cannot decode the header: {0}")]
    Header(#[from] DecodeError),
    #[error("no entry has been applied yet")]
    NothingApplied,
    #[error("no progress for {0:?}")]
    Stalled(Duration),
    #[error("expected a chunk after the header")]
    NotAChunk,
    #[error("received {received} bytes, but the header announced {expected}")]
    WrongSize { received: u64, expected: u64 },
    #[error("the snapshot does not match its header")]
    Mismatch,
    #[error("the snapshot does not fit: {0}; free some space, and the transfer is retried")]
    NoSpace(#[from] NoSpace),
}

impl SnapshotError {
    fn is_interruption(&self) -> bool {
        matches!(self, Self::Stream(_) | Self::Stalled(_))
    }

    /// The receiver's response to the sender.
    pub fn into_status(self) -> tonic::Status {
        match self {
            Self::NoSpace(_) => tonic::Status::resource_exhausted(format!("on the peer, {self}")),
            _ if self.is_interruption() => tonic::Status::unavailable(self.to_string()),
            _ => tonic::Status::invalid_argument(self.to_string()),
        }
    }
}
