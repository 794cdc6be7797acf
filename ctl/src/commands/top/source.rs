//! The connection of a continuously running `top`. After a failure it tries the next address among
//! the given endpoints and the members that the cluster had when `top` started.

use std::collections::VecDeque;
use std::time::Duration;

use proto::etcdserverpb::MemberListRequest;
use proto::instar::v1 as pb;

use super::tenants;
use crate::client::Client;
use crate::commands::{rpc, tenant};
use crate::failure::Failure;
use crate::settings::Settings;

pub struct Source<'a> {
    settings: &'a Settings,
    timeout: Duration,
    /// `None` after a failure.
    client: Option<Client>,
    /// Where to connect next.
    addresses: VecDeque<String>,
    /// Known from the first response.
    cluster_id: Option<u64>,
}

impl<'a> Source<'a> {
    pub async fn connect(settings: &'a Settings, timeout: Duration) -> Result<Self, Failure> {
        let client = Some(Client::connect(settings, Some(timeout)).await?);
        let addresses = settings.endpoints.iter().filter(|it| !it.is_empty()).cloned().collect();
        Ok(Source { settings, timeout, client, addresses, cluster_id: None })
    }

    pub async fn top(&mut self, request: &pb::TopRequest) -> Result<pb::TopResponse, Failure> {
        let client = match self.client.take() {
            Some(client) => client.with_timeout(self.timeout),
            None => self.connect_to_next().await?,
        };
        let top = rpc!(client, Read, load.top(request.clone()))?;
        let cluster_id = top.header.map(|header| header.cluster_id);
        // An advertised URL such as `localhost` may lead elsewhere from this host.
        if self.cluster_id.is_some_and(|known| Some(known) != cluster_id) {
            return Err(Failure::error("the endpoint belongs to another cluster"));
        }
        self.cluster_id = cluster_id;
        self.client = Some(client);
        Ok(top)
    }

    /// Like `top`, for a request by client, with a row for each tenant.
    pub async fn top_of_tenants(
        &mut self,
        request: &pb::TopRequest,
    ) -> Result<pb::TopResponse, Failure> {
        let mut top =
            self.top(&pb::TopRequest { limit: tenants::CLIENT_ROWS, ..request.clone() }).await?;
        if let Some(client) = &self.client {
            let listed = tenant::find(client, "").await?;
            tenants::group(
                &mut top,
                &listed.tenants,
                request.sort(),
                request.limit.max(1) as usize,
            );
        }
        Ok(top)
    }

    async fn connect_to_next(&mut self) -> Result<Client, Failure> {
        let address = self.addresses.pop_front().unwrap_or_default();
        self.addresses.push_back(address.clone());
        Client::connect(&self.settings.at(&address), Some(self.timeout)).await
    }

    /// Adds the members' client URLs, but none without TLS if an endpoint has it.
    pub async fn learn_members(&mut self) -> Result<(), Failure> {
        let Some(client) = &self.client else { return Ok(()) };
        let request = MemberListRequest { linearizable: false };
        let members = rpc!(client, Read, cluster.member_list(request))?.members;
        let settings = self.settings;
        let needs_tls = settings.endpoints.iter().any(|endpoint| settings.is_secure(endpoint));
        for url in members.into_iter().flat_map(|member| member.client_ur_ls) {
            if (settings.is_secure(&url) || !needs_tls) && !self.addresses.contains(&url) {
                self.addresses.push_front(url);
            }
        }
        Ok(())
    }
}
