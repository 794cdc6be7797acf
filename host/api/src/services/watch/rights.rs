//! Cancels the watchers of a stream whose user may no longer read their keys. The stream's other watchers go on.
//!
//! Invariant: the stream takes a message from its outbox only right after [`WatcherRights::check`]. The outbox
//! is filled on the same thread, so that check has seen a state that is at least as new as the message.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use instar_node::watch::WatchStream;
use proto::instar::kv::auth_check::Right;

use crate::access::{CallAccess, Generation};
use crate::backend::IdentityBackend;
use crate::grpc::status::Status;
use crate::identity::Caller;

/// The reason that etcd gives when it refuses to create such a watcher.
pub(super) const DENIED: &str =
    "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

pub(super) struct WatcherRights<'a, C> {
    backend: &'a C,
    access: &'a Arc<CallAccess>,
    stream: &'a WatchStream<'a>,
    /// All watchers are permitted by the rights of this generation, or of a later one.
    checked: Generation,
}

impl<'a, C: IdentityBackend> WatcherRights<'a, C> {
    pub(super) fn new(backend: &'a C, caller: Caller<'a>, stream: &'a WatchStream<'a>) -> Self {
        let Some(access) = caller.access else { unreachable!("the router tracks every stream") };
        WatcherRights { backend, access, stream, checked: Generation::default() }
    }

    pub(super) fn checked(&self) -> (Arc<CallAccess>, Generation) {
        (self.access.clone(), self.checked)
    }

    /// Returns when the watchers need another check. The router wakes the stream's task for that.
    pub(super) async fn changed(&self) {
        let is_checked = || self.access.generation() == self.checked;
        poll_fn(|_| if is_checked() { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    /// Checks the watchers against this member's latest state. Does not yield after the last check.
    ///
    /// # Errors
    /// The whole stream must end.
    pub(super) async fn check(&mut self) -> Result<(), Status> {
        loop {
            let generation = self.access.check(self.backend)?;
            if generation == self.checked {
                return Ok(());
            }
            // Boxed, because it is rare and would enlarge every stream's future.
            Box::pin(self.cancel_denied()).await?;
            self.checked = generation;
        }
    }

    async fn cancel_denied(&self) -> Result<(), Status> {
        let mut denied = BTreeSet::new();
        for (id, keys) in self.stream.watched() {
            if !self.access.permits(self.backend, &Right::Read(keys))? {
                denied.insert(id);
            }
            tokio::task::coop::consume_budget().await;
        }
        self.stream.withdraw(&denied, DENIED);
        Ok(())
    }
}
