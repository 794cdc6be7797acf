//! Workloads on Kubernetes-sized objects. Each has several phases, and reports named figures.
//!
//! `objects` generates keys and values, `resource` writes them and remembers what was acknowledged,
//! and `traffic` runs open-loop writes while `watcher`s check every event. `api` makes the calls,
//! and `meter` reads what a phase cost. A wrong or missing response fails the run.

mod api;
mod browse;
mod delay;
pub mod figure;
mod kubernetes;
mod members;
mod meter;
mod objects;
mod pods;
mod resource;
mod scale;
mod sizes;
mod traffic;
mod watcher;

use std::path::Path;
use std::time::Duration;

pub use objects::Content;

use super::cluster::{Cluster, Subject};
use super::error::BenchError;
use super::measure::{RunConfig, Sample};

/// How often `start` starts a cluster. It reports the median.
const STARTS: usize = 5;
/// Longer than either server keeps applied writes only in memory.
const FLUSH_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// The control plane of a cluster with this many nodes.
    Kubernetes { nodes: usize, content: Content },
    /// Creates, lists and updates of pods, then restarts.
    Pods(Content),
    /// The database's size for each of several value sizes.
    Sizes,
    /// The first start, on an empty directory.
    Start,
    /// The delay of watch events on a connection that also carries large lists.
    Delay,
    /// The costs with many keys, compared with those with few.
    Scale,
    /// The requests of the web console on many keys.
    Browse,
}

/// What a run needs to start its clusters.
struct Setup<'a> {
    subject: &'a Subject,
    members: usize,
    config: &'a RunConfig,
    directory: &'a Path,
}

impl Setup<'_> {
    /// Runs `work` on a fresh cluster. An error includes the members' logs.
    fn on_cluster<T>(
        &self,
        work: impl AsyncFnOnce(&mut Cluster) -> Result<T, BenchError>,
    ) -> Result<T, BenchError> {
        let mut cluster = Cluster::start(self.subject, self.members, self.directory)?;
        api::block_on(work(&mut cluster)).map_err(|error| BenchError::Member {
            label: self.subject.label.clone(),
            what: format!("could not be measured: {error}"),
            log: cluster.log_tails(),
        })
    }
}

/// Measures a scenario once.
pub fn measure(
    scenario: Scenario,
    subject: &Subject,
    members: usize,
    config: &RunConfig,
    directory: &Path,
) -> Result<Sample, BenchError> {
    let setup = Setup { subject, members, config, directory };
    match scenario {
        Scenario::Kubernetes { nodes, content } => {
            setup.on_cluster(async |it| kubernetes::run(it, nodes, content, config).await)
        }
        Scenario::Pods(content) => {
            setup.on_cluster(async |it| pods::run(it, content, config).await)
        }
        Scenario::Sizes => sizes::run(&setup),
        Scenario::Start => first_start(&setup),
        Scenario::Delay => setup.on_cluster(async |it| delay::run(it, config).await),
        Scenario::Browse => setup.on_cluster(async |it| browse::run(it, config).await),
        Scenario::Scale => {
            let subject = &Subject { quota_bytes: scale::QUOTA_BYTES, ..subject.clone() };
            Setup { subject, ..setup }.on_cluster(async |it| scale::run(it, config).await)
        }
    }
}

fn first_start(setup: &Setup) -> Result<Sample, BenchError> {
    let start = |_| setup.on_cluster(async |cluster| Ok(cluster.started_in()));
    let mut times = (0..STARTS).map(start).collect::<Result<Vec<_>, _>>()?;
    times.sort();
    let mut sample = Sample { requests: STARTS as u64, ..Sample::default() };
    sample.add(figure::FIRST_START, meter::ms(times[STARTS / 2]));
    sample.add("slowest first start, ms", meter::ms(times[STARTS - 1]));
    Ok(sample)
}
