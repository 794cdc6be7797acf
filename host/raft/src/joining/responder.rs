//! Serves the peer ports of a member that has not started Raft.

use std::io;

use proto::instar::peer as pb;
use proto::instar::peer::auto_join_server::{self, AutoJoinServer};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::peer_service::{PeerListener, serve_routes, without_peer_service};

/// Gives every other starting member the latest `response`, until the runtime stops. Passes `called`
/// the sender of each request for Raft, which shows that a cluster has a member at this address.
///
/// # Errors
/// A listener cannot be registered.
pub fn serve(
    listeners: Vec<PeerListener>,
    response: watch::Receiver<pb::JoinResponse>,
    called: impl Fn(pb::Identity) + Clone + Send + Sync + 'static,
) -> io::Result<()> {
    let routes =
        without_peer_service(Routes::new(AutoJoinServer::new(Responder(response))), called);
    serve_routes(routes, listeners, |reason| tracing::error!(reason, "cannot serve peers"))
}

struct Responder(watch::Receiver<pb::JoinResponse>);

#[tonic::async_trait]
impl auto_join_server::AutoJoin for Responder {
    async fn join(
        &self,
        _: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        Ok(Response::new(self.0.borrow().clone()))
    }
}
