//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

pub mod renewal;

use std::time::Instant;

use proto::etcdserverpb as pb;

use self::renewal::{between_renewals, duration, renew, renew_before};
use super::support::long_operation::{self, Needs};
use super::{connect, connect_without_deadline, rpc};
use crate::command_line::Invocation;
use crate::failure::{self, Failure};
use crate::go;
use crate::output::{Format, Reply, line};

pub async fn grant(mut invocation: Invocation) -> Result<(), Failure> {
    let [ttl] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments("lease grant command needs TTL argument"));
    };
    let ttl =
        go::parse_signed(ttl, 10).map_err(|why| Failure::arguments(format!("bad TTL ({why})")))?;
    let (client, output) = connect(&mut invocation).await?;
    let response = rpc!(client, Never, lease.lease_grant(pb::LeaseGrantRequest { ttl, id: 0 }));
    let response =
        response.map_err(|failure| failure.map(|why| format!("failed to grant lease ({why})")))?;
    output.print(&Reply::Grant(response))
}

pub async fn revoke(mut invocation: Invocation) -> Result<(), Failure> {
    let id = id(&invocation, "lease revoke command needs 1 argument")?;
    let (client, output) = connect(&mut invocation).await?;
    let request = async { rpc!(client, Never, lease.lease_revoke(pb::LeaseRevokeRequest { id })) };
    let response = long_operation::wait(&invocation, &client, Needs::Leader, request).await;
    let response =
        response.map_err(|failure| failure.map(|why| format!("failed to revoke lease ({why})")))?;
    output.print(&Reply::done(format!("lease {id:016x} revoked"), response.header))
}

pub async fn time_to_live(mut invocation: Invocation) -> Result<(), Failure> {
    let keys = invocation.flag("keys");
    let id = id(&invocation, "lease timetolive command needs lease ID as argument")?;
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = rpc!(client, Read, lease.lease_time_to_live(request));
    let response = response.map_err(|failure| failure.with_code(failure::BAD_CONNECTION))?;
    output.print(&Reply::TimeToLive { response, keys })
}

pub async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let response = rpc!(client, Read, lease.lease_leases(pb::LeaseLeasesRequest {}));
    let response = response.map_err(|failure| failure.with_code(failure::BAD_CONNECTION))?;
    output.print(&Reply::Leases(response))
}

pub async fn keep_alive(mut invocation: Invocation) -> Result<(), Failure> {
    let id = id(&invocation, "lease keep-alive command needs lease ID as argument")?;
    let once = invocation.flag("once");
    let (client, output) = connect_without_deadline(&mut invocation).await?;
    let mut expiry = None;
    loop {
        let sent_at = Instant::now();
        let renewed = match expiry {
            None => renew(&client, id).await.map(Some),
            Some(expiry) => renew_before(&client, id, expiry).await,
        };
        let response = renewed.map_err(|failure| failure.with_code(failure::BAD_CONNECTION))?;
        // Without a response, the lease counts as expired.
        let response = response.unwrap_or_default();
        let ttl = response.ttl;
        if ttl <= 0 && once {
            let message = "etcdserver: requested lease not found";
            return Err(Failure::new(failure::BAD_CONNECTION, message));
        }
        if ttl <= 0 {
            return match output.format {
                Format::Simple => line(format!("lease {id:016x} expired or revoked.")),
                _ => Ok(()),
            };
        }
        output.print(&Reply::KeepAlive(response))?;
        if once {
            return Ok(());
        }
        expiry = Some(sent_at + duration(ttl));
        tokio::time::sleep(between_renewals(ttl)).await;
    }
}

fn id(invocation: &Invocation, missing: &str) -> Result<i64, Failure> {
    let [id] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(missing));
    };
    go::parse_signed(id, 16)
        .map_err(|why| Failure::arguments(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}
