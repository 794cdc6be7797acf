//! Waits for a request whose duration grows with the store, such as a defragmentation.
//!
//! Invariant: without `--command-timeout`, the request fails only after the member has shown no sign
//! of work for the default timeout. A member that is dead, stalled or cut off still fails it in time.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use proto::AlarmKind;
use proto::etcdserverpb as pb;
use proto::grpc::health::v1::HealthCheckRequest;
use proto::grpc::health::v1::health_client::HealthClient;
use tokio::time::{sleep, timeout};

use crate::client::{self, Client};
use crate::command_line::Invocation;
use crate::failure::Failure;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_REPORT: Duration = Duration::from_secs(5);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    OneMember,
    Leader,
}

/// Awaits `request`, which `client` sends.
pub async fn wait<T>(
    invocation: &Invocation,
    client: &Client,
    needs: Needs,
    request: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    if invocation.is_given("command-timeout") {
        return request.await;
    }
    tokio::select! {
        biased;
        response = request => response,
        never = extend_deadline(invocation, client, needs) => match never {},
    }
}

async fn extend_deadline(invocation: &Invocation, client: &Client, needs: Needs) -> Infallible {
    let (began, mut next_report) = (Instant::now(), FIRST_REPORT);
    loop {
        sleep(CHECK_INTERVAL).await;
        if !is_working(client, needs).await {
            continue;
        }
        client.restart_timeout(invocation.duration("command-timeout"));
        if began.elapsed() >= next_report {
            let (name, seconds) = (invocation.name(), began.elapsed().as_secs());
            err_line!("Waiting: the member is still working on `{name}`, after {seconds} s");
            next_report += REPORT_INTERVAL;
        }
    }
}

/// These requests are not retried, because a retry would move the client to another member.
async fn is_working(client: &Client, needs: Needs) -> bool {
    let mut maintenance = client.maintenance(client.service());
    match timeout(CHECK_INTERVAL, maintenance.status(pb::StatusRequest {})).await {
        Ok(Ok(status)) => {
            let pb::StatusResponse { header, leader, errors, .. } = status.into_inner();
            let own = format!("memberID:{} ", header.unwrap_or_default().member_id);
            let is_stall =
                |it: &String| it.starts_with(&own) && it.contains(AlarmKind::Stalled.name());
            (leader != 0 || needs == Needs::OneMember) && !errors.iter().any(is_stall)
        }
        // Such as a user who may not read the status.
        Ok(Err(refusal)) => !client::is_lost(&refusal),
        // etcd reports no status while it defragments.
        Err(_) => {
            let mut health = HealthClient::new(client.service());
            let checked =
                timeout(CHECK_INTERVAL, health.check(HealthCheckRequest::default())).await;
            checked.is_ok_and(|it| !it.is_err_and(|status| client::is_lost(&status)))
        }
    }
}
