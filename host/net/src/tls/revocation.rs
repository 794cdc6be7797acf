//! Closes the connections whose certificates a reloaded revocation list names.
//!
//! Invariant: once a list is published, such a connection reads and writes nothing more.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::Context;

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use super::{files, names};

/// The serial numbers of the current list.
pub(super) type Revoked = watch::Sender<BTreeSet<Vec<u8>>>;

/// Whether one connection's certificate has been revoked.
pub(super) enum Revocation {
    /// The listener has no list.
    Impossible,
    /// The future ends with the revocation.
    Awaited(Pin<Box<dyn Future<Output = ()> + Send + Sync>>),
    Revoked,
}

impl Revocation {
    /// `chain` is what the client has presented.
    pub(super) fn of(chain: &[CertificateDer<'_>], revoked: &Revoked) -> Revocation {
        let parsed = chain.iter().filter_map(|each| names::parse(each).ok());
        let serials: Vec<_> = parsed.map(|each| files::serial(each.raw_serial())).collect();
        // The clone keeps the channel open, so the wait cannot fail.
        let revoked = revoked.clone();
        Revocation::Awaited(Box::pin(tokio::task::unconstrained(async move {
            let mut lists = revoked.subscribe();
            let is_listed = |list: &BTreeSet<_>| serials.iter().any(|it| list.contains(it));
            drop(lists.wait_for(is_listed).await);
        })))
    }

    /// Fails if the certificate is revoked. Otherwise the task is woken when that happens.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Revocation::Awaited(revoked) = self
            && revoked.as_mut().poll(cx).is_ready()
        {
            tracing::warn!("closing a connection, because its certificate has been revoked");
            *self = Revocation::Revoked;
        }
        match self {
            Revocation::Revoked => Err(io::Error::other("the certificate has been revoked")),
            Revocation::Impossible | Revocation::Awaited(_) => Ok(()),
        }
    }
}

impl fmt::Debug for Revocation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Revocation")
    }
}
