//! Requests to etcd's Lock and Election services.

use proto::v3electionpb as election;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3lockpb as lock;
use proto::v3lockpb::lock_client::LockClient;
use tonic::Status;

use super::{Client, Service};

impl Client {
    pub fn election(&self) -> ElectionClient<Service> {
        ElectionClient::new(self.service())
    }

    pub async fn lock(&self, name: &str, lease: i64) -> Result<lock::LockResponse, Status> {
        let request = lock::LockRequest { name: name.to_owned().into(), lease };
        Ok(LockClient::new(self.service()).lock(request).await?.into_inner())
    }

    pub async fn unlock(&self, key: &[u8]) -> Result<lock::UnlockResponse, Status> {
        let request = lock::UnlockRequest { key: key.to_vec().into() };
        Ok(LockClient::new(self.service()).unlock(request).await?.into_inner())
    }

    pub async fn campaign(
        &self,
        name: &str,
        lease: i64,
        value: &str,
    ) -> Result<election::CampaignResponse, Status> {
        let (name, value) = (name.to_owned().into(), value.to_owned().into());
        let request = election::CampaignRequest { name, lease, value };
        Ok(self.election().campaign(request).await?.into_inner())
    }

    pub async fn proclaim(
        &self,
        leader: Option<election::LeaderKey>,
        value: &str,
    ) -> Result<election::ProclaimResponse, Status> {
        let request = election::ProclaimRequest { leader, value: value.to_owned().into() };
        Ok(self.election().proclaim(request).await?.into_inner())
    }

    pub async fn election_leader(&self, name: &str) -> Result<election::LeaderResponse, Status> {
        let request = election::LeaderRequest { name: name.to_owned().into() };
        Ok(self.election().leader(request).await?.into_inner())
    }

    pub async fn resign(
        &self,
        leader: Option<election::LeaderKey>,
    ) -> Result<election::ResignResponse, Status> {
        let request = election::ResignRequest { leader };
        Ok(self.election().resign(request).await?.into_inner())
    }
}
