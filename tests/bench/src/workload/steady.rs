//! The `steady` and `single` workloads: what one update costs when it shares its work with no other.
//! `steady` has watches and TLS, and also measures an idle cluster. `single` has only the updates.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::Resource;
use crate::api_server::traffic::{Traffic, Watches};
use crate::cluster::Cluster;
use crate::meter::{Meter, Sample, ms};
use crate::options::Config;
use crate::{figure, usage};

const PODS: usize = 1_000;
/// Low enough that an update is finished before the next one is due.
const UPDATES_PER_S: f64 = 200.0;
/// The same, for members whose system calls are traced.
const TRACED_PER_S: f64 = 50.0;
const PHASE_TIME: Duration = Duration::from_secs(5);
const SINGLE_TIME: Duration = Duration::from_secs(10);

async fn create_pods(cluster: &Cluster, config: &Config) -> Result<Rc<Resource>> {
    let pods = Resource::new(Objects::new("/registry/pods/", 2_000..=9_000, Content::Realistic));
    pods.grow_to(PODS, &cluster.members()).await?;
    tokio::time::sleep(config.flush_time).await;
    Ok(pods)
}

pub async fn single(cluster: &Cluster, config: &Config, per_s: usize) -> Result<Sample> {
    let pods = create_pods(cluster, config).await?;
    let (traffic, meter) =
        (Traffic::updates(cluster, &pods, per_s as f64), Meter::start(&cluster.pids())?);
    let wait = async {
        tokio::time::sleep(config.steady.unwrap_or(SINGLE_TIME)).await;
        Ok(())
    };
    let ((), latencies) = traffic.during(&cluster.members(), wait).await?;
    let (cost, writes) = (meter.cost(&cluster.pids())?, latencies.writes.take());
    let mut sample = cost.sample(&writes);
    sample.add(figure::UPDATE_CPU, cost.cpu_us_per(writes.count()));
    sample.add(figure::WRITE_P50, writes.quantile_ms(0.5));
    sample.add("write p99, ms", writes.quantile_ms(0.99));
    sample.failures.merge(pods.failures.take());
    Ok(sample)
}

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let pods = create_pods(cluster, config).await?;
    let (pids, time) = (cluster.pids(), config.steady.unwrap_or(PHASE_TIME));

    let wait = async || {
        tokio::time::sleep(time).await;
        Ok(())
    };
    let counts = || anyhow::Ok([usage::wake_ups(&pids)?, usage::tcp_segments()?]);
    let since =
        |before: [u64; 2], after: [u64; 2]| [0, 1].map(|at| after[at].saturating_sub(before[at]));

    let (meter, before) = (Meter::start(&pids)?, counts()?);
    wait().await?;
    let (idle, after_idle) = (meter.cost(&pids)?, counts()?);

    let watches = Watches::WithPrevKv;
    let traffic = Traffic { watches, ..Traffic::updates(cluster, &pods, UPDATES_PER_S) };
    let meter = Meter::start(&pids)?;
    let ((), latencies) = traffic.during(&cluster.members(), wait()).await?;
    let (cost, writes) = (meter.cost(&pids)?, latencies.writes.take());
    let [wake_ups, segments] = since(after_idle, counts()?);

    let mut sample = cost.sample(&writes);
    sample.add(figure::UPDATE_CPU, cost.cpu_us_per(writes.count()));
    sample.add("wake-ups per update", wake_ups as f64 / writes.count() as f64);
    sample.add("TCP segments per update", segments as f64 / writes.count() as f64);
    sample.add(figure::WRITE_P50, writes.quantile_ms(0.5));
    sample.add(figure::EVENT_P50, latencies.events.take().quantile_ms(0.5));
    let [wake_ups, segments] = since(before, after_idle);
    sample.add("idle: CPU, ms per s", ms(idle.cpu) / idle.elapsed.as_secs_f64());
    sample.add("idle: wake-ups per s", idle.per_s(wake_ups));
    sample.add("idle: TCP segments per s", idle.per_s(segments));

    let (members, slow) =
        (cluster.members(), Traffic { watches, ..Traffic::updates(cluster, &pods, TRACED_PER_S) });
    let (((), traced), calls) = usage::system_calls(&pids, slow.during(&members, wait())).await?;
    if let Some(calls) = calls {
        sample.add("system calls per update", calls as f64 / traced.writes.take().count() as f64);
    }
    sample.failures.merge(pods.failures.take());
    Ok(sample)
}
