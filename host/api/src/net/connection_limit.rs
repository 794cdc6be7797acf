//! Limits the client connections, so that file descriptors are left for peers and for the member's
//! own files.

use std::sync::Arc;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::listener::Protocols;
use crate::limits;

pub(crate) struct ConnectionLimit {
    pub(crate) limit: usize,
    clients: Arc<Semaphore>,
    /// Extra permits for connections to the metrics ports, which are used once `clients` has none left.
    probes: Arc<Semaphore>,
}

impl ConnectionLimit {
    pub(crate) fn of_process() -> ConnectionLimit {
        let open_files = getrlimit(Resource::Nofile).current.and_then(|it| it.try_into().ok());
        ConnectionLimit::new(open_files.unwrap_or(usize::MAX))
    }

    fn new(open_files: usize) -> ConnectionLimit {
        let (least, most) = limits::RESERVED_DESCRIPTORS;
        let reserved = (open_files / 8).clamp(least, most).min(open_files / 2);
        let limit = (open_files - reserved).min(limits::CLIENT_CONNECTIONS);
        let probes = Arc::new(Semaphore::new(limits::METRICS_CONNECTIONS));
        ConnectionLimit { limit, clients: Arc::new(Semaphore::new(limit)), probes }
    }

    /// Counts a new connection until the permit is dropped. `None` if it must be closed.
    pub(crate) fn admit(&self, protocols: Protocols) -> Option<OwnedSemaphorePermit> {
        let mut permit = self.clients.clone().try_acquire_owned().ok();
        if permit.is_none() && protocols == Protocols::MetricsOnly {
            permit = self.probes.clone().try_acquire_owned().ok();
        }
        if permit.is_none() {
            let advice = if self.limit < limits::CLIENT_CONNECTIONS {
                "find the client that leaks connections, or raise the limit on open files"
            } else {
                "find the client that leaks connections, or spread the clients over more members"
            };
            tracing::warn!(limit = self.limit, advice, "rejected a client: too many connections");
        }
        permit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_a_reserve_and_probes_still_connect() {
        let limits = [100, 512, 1_024, 4_096, 20_000, usize::MAX].map(ConnectionLimit::new);
        assert_eq!(limits.each_ref().map(|it| it.limit), [50, 362, 874, 3_584, 18_976, 50_000]);
        let fill = |protocols| Vec::from_iter(std::iter::from_fn(|| limits[0].admit(protocols)));
        let clients = fill(Protocols::Everything);
        assert_eq!(clients.len(), 50);
        assert_eq!(fill(Protocols::MetricsOnly).len(), limits::METRICS_CONNECTIONS);
        drop(clients);
        assert_eq!(fill(Protocols::GrpcOnly).len(), 50);
    }
}
