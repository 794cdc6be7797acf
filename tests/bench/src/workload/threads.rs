//! The `threads` workload: the CPU time per write of the leader's threads, under full load.
//!
//! A host with more cores gets more threads for its clients, but no more of the others. The busiest
//! of those therefore limits the rate of writes on any host. etcd's work moves between threads, so it
//! has no such figure.

use anyhow::{Context, Result, ensure};

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::{Resource, scattered};
use crate::cluster::Cluster;
use crate::generator::closed_loop;
use crate::grpc::Api;
use crate::meter::{Meter, Sample, now_ns};
use crate::options::Config;
use crate::{figure, usage};

const VALUE_BYTES: usize = 4_096;
const CLIENTS: usize = 256;
const UPDATES_PER_POD: usize = 8;
/// The names of the threads that serve clients begin with this.
const CLIENT_THREADS: &str = "client-";
const NAMED_THREADS: [(&str, &str); 2] = [
    ("raft", "the leader's raft thread, µs per write"),
    ("apply", "its apply thread, µs per write"),
];

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let sizes = VALUE_BYTES..=VALUE_BYTES;
    let pods = Resource::new(Objects::new("/registry/pods/", sizes, Content::Realistic));
    pods.grow_to((config.pods / UPDATES_PER_POD).max(CLIENTS), &cluster.members()).await?;
    let (writes, updated) = (pods.count() * UPDATES_PER_POD, pods.clone());
    let update = async move |api: &Api, turn| {
        updated.write(api, scattered(turn, updated.count()), now_ns()).await
    };

    cluster.wait_until_ready().await?;
    let leader = cluster.leader_pid().context("the leader has exited")?;
    let (meter, before) = (Meter::start(&cluster.pids())?, usage::cpu_of_threads(leader)?);
    closed_loop(&cluster.members(), CLIENTS, 0..writes, update).await?;
    let (cost, after) = (meter.cost(&cluster.pids())?, usage::cpu_of_threads(leader)?);
    cluster.wait_until_ready().await?;
    ensure!(cluster.leader_pid() == Some(leader), "the leader changed during the measurement");

    let mut sample = Sample { requests: writes as u64, ..Sample::default() };
    sample.add("writes per s", cost.per_s(sample.requests));
    sample.add(figure::UPDATE_CPU, cost.cpu_us_per(sample.requests));
    sample.failures.merge(pods.failures.take());
    if !cluster.is_instar() {
        return Ok(sample);
    }
    let mut busiest_us = 0.0_f64;
    for (thread, cpu) in after.iter().filter(|(it, _)| !it.name.starts_with(CLIENT_THREADS)) {
        let cpu = cpu.saturating_sub(before.get(thread).copied().unwrap_or_default());
        let us = cpu.as_secs_f64() * 1e6 / writes as f64;
        busiest_us = busiest_us.max(us);
        if let Some((_, name)) = NAMED_THREADS.iter().find(|(name, _)| *name == thread.name) {
            sample.add(name, us.max(sample.get(name).unwrap_or(0.0)));
        }
    }
    sample.add(figure::BUSIEST_THREAD, busiest_us);
    Ok(sample)
}
