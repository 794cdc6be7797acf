//! The `neighbours` workloads: what one client with a light load, the `victim`, suffers from another
//! with a heavy one, the `aggressor`.
//!
//! Both are clients of the leader, each on its own thread and connections. Authentication is on.

mod aggressor;
mod victim;

use std::time::{Duration, Instant};

use anyhow::Result;
use proto::etcdserverpb as pb;
use tokio::sync::oneshot;

pub use self::aggressor::Aggressor;
use self::victim::Victim;
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::in_background;
use crate::grpc::{self, Api, Endpoint};
use crate::meter::{Meter, Sample, ms};
use crate::options::Config;

/// The shortest measured time. An aggressor that repeats its work does so for this long.
const MEASURED: Duration = Duration::from_secs(4);
const PASSWORD: &str = "neighbour";

/// The user as which the aggressor acts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum User {
    Other,
    /// The victim's, as with the clients of Kubernetes.
    Same,
}

pub async fn run(
    cluster: &mut Cluster,
    config: &Config,
    aggressor: Aggressor,
    user: User,
) -> Result<Sample> {
    let work = aggressor.prepare(cluster, config.keys).await?;
    let (victim_token, other_token) = enable_authentication(cluster.leader()).await?;
    let token = if user == User::Same { victim_token.clone() } else { other_token };
    tokio::time::sleep(config.flush_time).await;

    let (leader, members) = (cluster.leader(), cluster.members());
    let term = highest_term(&members, &token).await?;
    let victim = Victim::start(cluster.connect().await?.with_token(&victim_token)?).await?;
    let (meter, measured) = (Meter::start(&cluster.pids())?, config.steady.unwrap_or(MEASURED));
    let (until, own_token) = (Instant::now() + measured, token.clone());
    let (done, is_done) = oneshot::channel();
    let attack = async {
        let rounds =
            async move |api: Api| work.run(api.with_token(&own_token)?, &members, until).await;
        let rounds = in_background(leader, rounds).await;
        tokio::time::sleep_until(until.into()).await;
        // The victim has ended already if its connection broke.
        let _ = done.send(());
        rounds
    };
    let (rounds, seen) = tokio::join!(attack, victim.run(is_done));
    let (rounds, seen) = (rounds?, seen?);

    let mut sample = meter.cost(&cluster.pids())?.sample(&seen.latencies);
    let elections = highest_term(&cluster.members(), &token).await? - term;
    for (name, value) in [
        (figure::LOST_LEASES, f64::from(seen.has_lost_lease)),
        (figure::VICTIM_FAILURES, seen.failures.count as f64),
        (figure::ELECTIONS, elections as f64),
        (figure::VICTIM_P99, seen.latencies.quantile_ms(0.99)),
        ("victim's slowest request, ms", seen.latencies.quantile_ms(1.0)),
        ("victim's watch p99, ms", seen.deliveries.quantile_ms(0.99)),
        ("aggressor's time per round, ms", ms(rounds.elapsed) / rounds.count as f64),
        ("aggressor's failed requests", rounds.failures.count as f64),
    ] {
        sample.add(name, value);
    }
    if let Some(first) = rounds.failures.first.filter(|_| aggressor != Aggressor::Module) {
        eprintln!("the aggressor's first failure: {first}");
    }
    sample.failures = seen.failures;
    Ok(sample)
}

/// Returns the tokens of two users. Both have the root role, which backups and compactions need.
async fn enable_authentication(member: Endpoint) -> Result<(String, String)> {
    let client = tests::client::Client::new(&member.socket.to_string());
    let mut auth = client.auth.clone();
    client.add_user("root", PASSWORD).await?;
    for user in ["victim", "aggressor"] {
        client.add_user(user, PASSWORD).await?;
        let (user, role) = (user.to_owned(), "root".to_owned());
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await?;
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let victim = client.authenticate("victim", PASSWORD).await?;
    Ok((victim, client.authenticate("aggressor", PASSWORD).await?))
}

async fn highest_term(members: &[Endpoint], token: &str) -> Result<u64> {
    let mut term = 0;
    for member in members {
        let api = Api::connect(*member).await?.with_token(token)?;
        let status: pb::StatusResponse = api.call(grpc::STATUS, &pb::StatusRequest {}).await?;
        term = term.max(status.raft_term);
    }
    Ok(term)
}
