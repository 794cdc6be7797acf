//! The `tenants` workload: a hundred tenants share a cluster, set up as Kamaji does it, and one at a time
//! has an `accident`. It measures what the `others` notice.
//!
//! On etcd, a tenant is only its user, role and prefix. If `INSTAR_KUBERNETES` names a directory with
//! `kube-apiserver`, two of the tenants are real API servers.

mod accident;
mod api_server;
mod others;
mod users;

use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;

use self::accident::ACCIDENTS;
use self::api_server::ApiServer;
use self::others::Others;
use self::users::{User, Users};
use crate::cluster::{Cluster, Setup};
use crate::generator::{in_background, open_loop};
use crate::grpc;
use crate::meter::{Meter, Sample};
use crate::options::Config;
use crate::{figure, message};

const TENANTS: usize = 100;
const QUICK_TENANTS: usize = ACCIDENTS.len() + 4;
const API_SERVERS: usize = 2;
/// Small, so that one tenant's history reaches it in seconds.
const QUOTA_BYTES: u64 = 256 << 20;
/// The shortest time for which the others are measured in each accident.
const MEASURED: Duration = Duration::from_secs(4);
const UPDATES_PER_S: f64 = 500.0;
const UPDATED_KEYS: u64 = 100;

pub async fn run(setup: &Setup<'_>) -> Result<Sample> {
    let certificates = setup.tls.context("the tenants are identified by certificates")?;
    let cluster = setup.prepare()?.with_flag("quota-backend-bytes", QUOTA_BYTES);
    let measure = async |cluster: &mut Cluster| {
        let users = Users::set_up(cluster, setup, certificates).await?;
        measure(cluster, setup.config, &users).await
    };
    cluster.run(measure).await
}

async fn measure(cluster: &Cluster, config: &Config, users: &Users) -> Result<Sample> {
    let mut tenants = Vec::new();
    for number in 0..if config.is_quick { QUICK_TENANTS } else { TENANTS } {
        tenants.push(users.add(&format!("t{number:03}"), true).await?);
    }
    let (mut sample, time) = (Sample::default(), config.steady.unwrap_or(MEASURED));
    let plain = users.add("plain", false).await?;
    let mut cpu = [Duration::ZERO; 2];
    for at in [0, 1, 1, 0] {
        cpu[at] += cpu_of_updates(cluster, [&tenants[0], &plain][at], time).await?;
    }
    sample.add(figure::TENANT_COST, cpu[0].div_duration_f64(cpu[1]));

    let culprits = tenants.split_off(tenants.len() - ACCIDENTS.len());
    let mut api_servers = Vec::new();
    if let Some(program) = api_server::program() {
        for user in tenants.split_off(tenants.len() - API_SERVERS) {
            api_servers.push(ApiServer::start(&program, cluster, users, &user).await?);
        }
    }
    sample.add("real API servers", api_servers.len() as f64);
    let mut others = Others::start(tenants, api_servers).await?;
    let (mut worst_p99, mut failures) = (0.0_f64, 0);
    for ((accident, p99_name, failures_name), culprit) in ACCIDENTS.into_iter().zip(culprits) {
        let (users, scale) = (users.clone(), config.keys);
        let happen = in_background(cluster.leader(), async move |root| {
            let scene = accident::Scene { root, users, culprit, scale };
            let (held, ()) = tokio::join!(accident.happen(&scene), tokio::time::sleep(time));
            // What has leaked stays open until the others have been measured.
            held.map(drop)
        });
        let seen = others.during(happen).await.with_context(|| format!("{accident:?}"))?;
        if let Some(first) = &seen.failures.first {
            eprintln!("{accident:?}: another tenant's first failure: {first}");
        }
        let p99 = seen.latencies.quantile_ms(0.99);
        sample.add(p99_name, p99);
        sample.add(failures_name, seen.failures.count as f64);
        sample.requests += seen.latencies.count();
        failures += seen.failures.count;
        worst_p99 = worst_p99.max(p99);
    }
    sample.add(figure::LOST_LEASES, others.lost_leases().await? as f64);
    sample.add(figure::VICTIM_FAILURES, failures as f64);
    sample.add(figure::VICTIM_P99, worst_p99);
    Ok(sample)
}

/// The members' CPU time for a user's updates at a fixed rate.
async fn cpu_of_updates(cluster: &Cluster, user: &User, time: Duration) -> Result<Duration> {
    let (api, mut count) = (user.connect(0).await?, 0);
    let update = |_| {
        count += 1;
        let (api, put) =
            (api.clone(), message::put(user.key(count % UPDATED_KEYS), &message::VALUE[..]));
        async move { api.call::<pb::PutResponse>(grpc::PUT, &put).await.map(drop) }
    };
    let meter = Meter::start(&cluster.pids())?;
    let wait = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    open_loop(UPDATES_PER_S, false, update, wait).await?;
    Ok(meter.cost(&cluster.pids())?.cpu)
}
