//! Implements the API's traits for [`NodeBackend`], in files named as in `backend`.

mod cluster;
mod components;
mod error;
mod identity;
mod kv;
mod load;
mod member;
mod watch;

use std::sync::Arc;

use instar_env::panics;

use super::worker::NodeBackend;
use crate::backend::Backend;

impl Backend for NodeBackend {
    async fn run(self: Arc<Self>) {
        // Separate tasks, so that waking one does not poll the others.
        let for_leases = self.clone();
        let for_watches = self.clone();
        let for_mounts = self.clone();
        tokio::spawn(panics::lasting(async move { for_leases.leases.run().await }));
        tokio::spawn(panics::lasting(async move { for_watches.watches.run(&*for_watches).await }));
        tokio::spawn(panics::lasting(async move { for_mounts.announce_mounts().await }));
        self.handle.run().await;
    }
}
