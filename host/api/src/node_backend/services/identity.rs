//! Authentication of callers.

use bytes::Bytes;
use instar_apply::{Standby, TokenKey};
use instar_node::scheduler::Scheduler;
use instar_raft::clock::ClockReading;
use proto::instar::log::EndedToken;

use crate::admin::standby;
use crate::backend::{IdentityBackend, RequestError};
use crate::node_backend::worker::NodeBackend;

impl IdentityBackend for NodeBackend {
    fn scheduler(&self) -> &Scheduler {
        &self.shared.scheduler
    }

    fn is_authentication_on(&self) -> Result<bool, RequestError> {
        let view = self.shared.views.latest();
        instar_apply::is_authentication_enabled(&view)
            .map_err(|error| self.shared.storage_error(&error))
    }

    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        let view = self.shared.views.latest();
        let reply = self.with_reader(|reader| reader.query(&view, request));
        Ok(reply.map_err(|error| self.shared.query_error(error))?.body)
    }

    fn query_optional(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        let view = self.shared.views.latest();
        let reply = self.with_reader(|reader| reader.query_optional(&view, request));
        Ok(reply.map_err(|error| self.shared.query_error(error))?.body)
    }

    fn token_key(&self) -> Result<Option<TokenKey>, RequestError> {
        let view = self.shared.views.latest();
        instar_apply::token_key(&*view).map_err(|error| self.shared.storage_error(&error))
    }

    fn clock(&self) -> ClockReading {
        self.shared.node.raft.clock()
    }

    fn latest_index(&self) -> u64 {
        self.shared.views.applied_index()
    }

    fn sign_out_count(&self) -> Result<u64, RequestError> {
        let view = self.shared.views.latest();
        instar_apply::sign_out_count(&*view).map_err(|error| self.shared.storage_error(&error))
    }

    fn ended_tokens(&self, user: &str) -> Result<Vec<EndedToken>, RequestError> {
        let view = self.shared.views.latest();
        instar_apply::ended_tokens(&*view, user).map_err(|error| self.shared.storage_error(&error))
    }

    async fn previous_machine(&self) -> Result<Option<Standby>, RequestError> {
        standby::previous(&self.shared).await
    }
}
