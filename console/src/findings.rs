//! The checks of `instarctl doctor` that concern the cluster, as this member sees it. They need no
//! quorum, and show only what the caller may read.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::{HeaderValue, Response};
use instar_doctor::{self as doctor, Finding};
use prost::Message;
use proto::instar::v1 as pb;
use serde_json::json;

use crate::error::Error;
use crate::limits;
use crate::member::Member;
use crate::message::{self, Body};

pub(crate) async fn check(
    member: &dyn Member,
    token: Option<&HeaderValue>,
) -> Result<Response<Body>, Error> {
    let cluster: pb::ClusterStatus = get(member, "instar.v1.Cluster/Status", token).await?;
    let request = pb::RoundTripsRequest { with_large_probe: true }.encode_to_vec().into();
    let round_trips = call(member, "instar.v1.Cluster/RoundTrips", token, request).await;
    let mut found = members(&cluster, round_trips.as_ref().unwrap_or(&Default::default()));
    match round_trips {
        Ok(round_trips) => found.extend(doctor::zones(&cluster, &round_trips)),
        Err(why) => found.push(doctor::failed("the links between the members", why)),
    }
    if can_read_components(&cluster) {
        let with_users =
            pb::ListTenantsRequest { with_users: true, with_status: true, ..Default::default() };
        let (upgrade, machines, modules, tenants) = tokio::join!(
            get(member, "instar.v1.Upgrade/Status", token),
            get(member, "instar.v1.Machine/List", token),
            get(member, "instar.v1.Module/List", token),
            call(member, "instar.v1.Tenants/List", token, with_users.encode_to_vec().into()),
        );
        let statuses =
            modules.as_ref().map(|it: &pb::Modules| it.modules.clone()).unwrap_or_default();
        found.extend(doctor::components(upgrade.map(Some), machines.map(Some), modules.map(Some)));
        // What makes this fail also makes those fail, unless the state machine has no tenants.
        found.extend(doctor::tenants(
            &tenants.unwrap_or_default(),
            &statuses,
            quota_bytes(&cluster),
        ));
    }
    found.extend(load(member, token, &cluster).await);
    let found = doctor::ranked(found, false).into_iter().map(|finding| {
        let (result, summary, advice) = match finding {
            Finding::Ok(summary) => ("ok", summary, ""),
            Finding::Problem(summary, advice) => ("problem", summary, advice),
            Finding::NotChecked(summary) | Finding::Failed(summary) => ("skipped", summary, ""),
        };
        json!({ "result": result, "ok": result == "ok", "summary": summary, "advice": advice })
    });
    message::json(&json!({ "findings": found.collect::<Vec<_>>() }))
}

/// It leaves out what takes the space, because that needs a scan and the page polls.
async fn load(
    member: &dyn Member,
    token: Option<&HeaderValue>,
    cluster: &pb::ClusterStatus,
) -> Vec<Finding> {
    let top = |request: pb::TopRequest| {
        call(member, "instar.v1.Load/Top", token, request.encode_to_vec().into())
    };
    match get(member, "instar.v1.Load/History", token).await {
        Ok(history) => {
            let load = doctor::load(top, &history, quota_bytes(cluster)).await;
            doctor::disks(&history)
                .into_iter()
                .chain(doctor::archive(&history))
                .chain(doctor::backup(&history))
                .chain(load)
                .collect()
        }
        Err(why) => vec![doctor::failed("the load", why)],
    }
}

impl doctor::CheckError for Error {
    fn is_expected(&self) -> bool {
        self.to_string().as_str().is_expected()
    }
}

fn quota_bytes(cluster: &pb::ClusterStatus) -> i64 {
    let mut statuses = cluster.members.iter().filter_map(|it| it.status.as_ref());
    statuses.next().map_or(0, |status| status.db_size_quota)
}

/// Calls a unary method with an empty request.
async fn get<M: Message + Default>(
    member: &dyn Member,
    method: &'static str,
    token: Option<&HeaderValue>,
) -> Result<M, Error> {
    call(member, method, token, Bytes::new()).await
}

async fn call<M: Message + Default>(
    member: &dyn Member,
    method: &'static str,
    token: Option<&HeaderValue>,
    request: Bytes,
) -> Result<M, Error> {
    let call = async {
        let messages = member.call(method, token.cloned(), request).await?;
        let response = messages.try_collect::<Vec<_>>().await?.pop();
        M::decode(response.ok_or_else(|| Error::internal("empty response"))?)
            .map_err(Error::internal)
    };
    let timed = tokio::time::timeout(limits::CONSOLE_CHECK_TIMEOUT, call).await;
    timed.map_err(|_| Error::Timeout(method))?
}

fn members(cluster: &pb::ClusterStatus, round_trips: &pb::RoundTripsResponse) -> Vec<Finding> {
    let mut found = doctor::members(cluster, round_trips, &BTreeMap::new());
    for pb::MemberStatus { member, status, .. } in &cluster.members {
        if let (Some(member), Some(status)) = (member, status) {
            found.extend(doctor::serving(&member.name, status));
        }
    }
    let statuses: Vec<_> = cluster.members.iter().filter_map(|it| it.status.as_ref()).collect();
    found.extend(doctor::disagreements(&statuses));
    found.extend(doctor::even_voters(cluster.members.iter().filter_map(|it| it.member.as_ref())));
    found
}

/// Whether the member that serves the console is a voter or a replica that has a leader.
fn can_read_components(cluster: &pb::ClusterStatus) -> bool {
    let own_id = cluster.header.as_ref().map(|header| header.member_id);
    let own = cluster.members.iter().find(|it| it.member.as_ref().map(|it| it.id) == own_id);
    let serves = |own: &pb::MemberStatus| {
        own.status.as_ref().is_some_and(|it| doctor::serves_linearizable_reads(it, own.is_replica))
    };
    own.is_some_and(serves)
}
