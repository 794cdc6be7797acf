//! The checks of `instarctl doctor` that concern the cluster, as this member sees it. They need no
//! quorum, and show only what the caller may read.

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::{HeaderValue, Response};
use instar_config::limits;
use instar_doctor::{self as doctor, Finding};
use prost::Message;
use proto::instar::v1 as pb;
use serde_json::json;

use crate::error::Error;
use crate::member::Member;
use crate::message::{self, Body};

pub(crate) async fn check(
    member: &dyn Member,
    token: Option<&HeaderValue>,
) -> Result<Response<Body>, Error> {
    let cluster: pb::ClusterStatus = get(member, "instar.v1.Cluster/Status", token).await?;
    let mut found = members(&cluster);
    if doctor::has_zones(&cluster) {
        match get(member, "instar.v1.Cluster/RoundTrips", token).await {
            Ok(round_trips) => found.extend(doctor::zones(&cluster, &round_trips)),
            Err(why) => found.push(doctor::not_checked("the zones", why)),
        }
    }
    if can_read_components(&cluster) {
        let (upgrade, machines, modules) = tokio::join!(
            get(member, "instar.v1.Upgrade/Status", token),
            get(member, "instar.v1.Machine/List", token),
            get(member, "instar.v1.Module/List", token),
        );
        found.extend(doctor::components(upgrade.map(Some), machines.map(Some), modules.map(Some)));
    }
    found.extend(load(member, token, &cluster).await);
    let found = found.into_iter().map(|finding| match finding {
        Finding::Ok(summary) => json!({ "ok": true, "summary": summary, "advice": "" }),
        Finding::Problem(summary, advice) => {
            json!({ "ok": false, "summary": summary, "advice": advice })
        }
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
    let mut statuses = cluster.members.iter().filter_map(|it| it.status.as_ref());
    let quota_bytes = statuses.next().map_or(0, |status| status.db_size_quota);
    match get(member, "instar.v1.Load/History", token).await {
        Ok(history) => {
            let load = doctor::load(top, &history, quota_bytes).await;
            doctor::archive(&history).into_iter().chain(load).collect()
        }
        Err(why) => vec![doctor::not_checked("the load", why)],
    }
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

fn members(cluster: &pb::ClusterStatus) -> Vec<Finding> {
    let mut found = Vec::new();
    for pb::MemberStatus { member, status, reachable, error, .. } in &cluster.members {
        let Some(member) = member else { continue };
        let name = match member.name.as_str() {
            "" => format!("member {:x}", member.id),
            name => name.to_owned(),
        };
        match status {
            Some(status) => found.extend(doctor::status(&name, status)),
            None if *reachable => found.push(doctor::not_checked(&name, error)),
            None => found.push(doctor::never_started(member).unwrap_or_else(|| {
                let advice = "start the member, or check the network between the members";
                Finding::Problem(format!("{name} is unreachable ({error})"), advice)
            })),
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
