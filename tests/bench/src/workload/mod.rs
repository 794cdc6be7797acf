//! The table of workloads, and the run of one of them.
//!
//! A *scenario* has several phases, on the objects of `api_server`, and names its own figures. The
//! other workloads measure one load of small values. A wrong or missing response fails a run.

mod browse;
pub mod calls;
mod delay;
mod faults;
mod history;
mod kubernetes;
mod large;
mod leases;
mod live;
mod machines;
mod module_setup;
mod modules;
mod neighbours;
mod pods;
mod ranges;
mod scale;
mod sessions;
mod sites;
mod sizes;
mod steady;
mod tenants;
mod threads;
mod tools;
mod watches;

use ::tests::cluster::Fault;
use anyhow::Result;

use crate::api_server::objects::Content;
use crate::api_server::resource::Leases;
use crate::cluster::{self, Cluster, Setup};
use crate::figure;
use crate::generator::Group;
use crate::meter::{Sample, ms};
use crate::options::Config;
use calls::{Action, Target};
use history::Bulk;
use live::LiveLoad;
use module_setup::Language;
use modules::ModuleLoad;
use neighbours::{Aggressor, User};
use sessions::SessionLoad;

/// How often `start` starts a cluster. It reports the median.
const STARTS: usize = 5;

/// What a workload does. The function that `measure` calls for it has the details.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// The number of nodes, the content of their objects, and the leases of their events.
    Kubernetes(usize, Content, Leases),
    ColdStore,
    Threads,
    Pods(Content),
    Steady,
    /// The updates per second.
    Single(usize),
    Sessions(SessionLoad),
    /// The number of nodes.
    Cycles(usize),
    FullRate,
    Removal(Bulk),
    /// The zones of the voters, and those of the replicas.
    Sites(&'static [&'static str], &'static [&'static str]),
    ReplicaWatchers,
    Failover(Fault),
    SlowLinks,
    FarClient,
    Sizes,
    Start,
    Delay,
    Scale,
    Large(large::Size),
    Browse,
    Tools,
    Neighbours(Aggressor, User),
    Tenants,
    Calls(Action, Group, Target),
    Load,
    Watch {
        group: Group,
        keys: u64,
        puts_per_s: u64,
    },
    CatchUp,
    KeepAlive,
    Grants,
    Expiry,
    Switches,
    Prepare,
    /// The number of modules of interface version 1.
    WithModules(usize),
    Module(ModuleLoad),
    Live(LiveLoad),
    Ranges,
}

#[derive(Debug)]
pub struct Workload {
    /// The workload's kind, followed by its variant.
    pub name: &'static str,
    /// The default cluster sizes.
    pub members: &'static [usize],
    pub shape: Shape,
}

const fn on(members: &'static [usize], name: &'static str, shape: Shape) -> Workload {
    Workload { name, members, shape }
}

const fn watch(group: Group, keys: u64, puts_per_s: u64) -> Shape {
    Shape::Watch { group, keys, puts_per_s }
}

const LINEARIZABLE: Action = Action::Get { serializable: false };
const SERIALIZABLE: Action = Action::Get { serializable: true };
const HUNDRED: Group = Group(100, 1);
const THOUSAND: Group = Group(100, 10);

/// The workloads that run unless others are selected.
pub const DEFAULT_WORKLOADS: [&str; 5] =
    ["kubernetes-500", "pods-random", "sizes", "start", "delay"];

/// All workloads, in run order.
pub static WORKLOADS: &[Workload] = {
    use Leases::{OnePerObject, Shared};
    use Shape::*;
    use Target::{All, Follower, Leader};
    &[
        on(&[3], "kubernetes-5000", Kubernetes(5_000, Content::Realistic, Shared)),
        on(&[3], "kubernetes-5000-random", Kubernetes(5_000, Content::Random, Shared)),
        on(&[3], "kubernetes-5000-leases", Kubernetes(5_000, Content::Realistic, OnePerObject)),
        on(&[3], "kubernetes-500", Kubernetes(500, Content::Realistic, Shared)),
        on(&[3], "kubernetes-500-random", Kubernetes(500, Content::Random, Shared)),
        on(&[3], "kubernetes-500-leases", Kubernetes(500, Content::Realistic, OnePerObject)),
        on(&[3], "cold-store", ColdStore),
        on(&[3], "threads", Threads),
        on(&[1], "pods-realistic", Pods(Content::Realistic)),
        on(&[1], "pods-random", Pods(Content::Random)),
        on(&[1, 3], "steady", Steady),
        on(&[3], "single-60", Single(60)),
        on(&[3], "single-250", Single(250)),
        on(&[3], "sessions-clients", Sessions(SessionLoad::Clients)),
        on(&[1], "sessions-leases", Sessions(SessionLoad::Leases)),
        on(&[1], "sessions-new", Sessions(SessionLoad::New)),
        on(&[1], "history-cycles", Cycles(1_000)),
        on(&[1], "history-full-rate", FullRate),
        on(&[1], "history-compaction", Removal(Bulk::Compaction(500_000))),
        on(&[1], "history-compaction-10x", Removal(Bulk::Compaction(5_000_000))),
        on(&[1], "history-delete", Removal(Bulk::Delete(500_000))),
        on(&[1], "history-delete-2x", Removal(Bulk::Delete(1_000_000))),
        on(&[1], "history-delete-10x", Removal(Bulk::Delete(5_000_000))),
        on(&[1], "history-lease", Removal(Bulk::LeaseEnd(100_000))),
        on(&[1], "history-lease-10x", Removal(Bulk::LeaseEnd(1_000_000))),
        on(&[1], "sizes", Sizes),
        on(&[1], "start", Start),
        on(&[1], "delay", Delay),
        on(&[1], "scale", Scale),
        on(&[1], "large-1", Large(large::Size { gigabytes: 30, memory_gib: 4 })),
        on(&[3], "large-3", Large(large::Size { gigabytes: 10, memory_gib: 2 })),
        on(&[1], "browse", Browse),
        on(&[1], "tools", Tools),
        on(&[3], "sites-3+replica", Sites(&["a", "a", "a"], &["b"])),
        on(&[3], "sites-2+1", Sites(&["a", "a", "b"], &[])),
        on(&[3], "sites-1+1+1", Sites(&["a", "b", "c"], &[])),
        on(&[5], "sites-2+2+1", Sites(&["a", "a", "b", "b", "c"], &[])),
        on(&[3], "sites-watchers", ReplicaWatchers),
        on(&[3], "faults-crash", Failover(Fault::Kill)),
        on(&[3], "faults-freeze", Failover(Fault::Pause)),
        on(&[3], "faults-slow-links", SlowLinks),
        on(&[3], "faults-far-client", FarClient),
        on(&[3], "neighbours-lists", Neighbours(Aggressor::Lists, User::Other)),
        on(&[3], "neighbours-lists-same-user", Neighbours(Aggressor::Lists, User::Same)),
        on(&[3], "neighbours-burst", Neighbours(Aggressor::Burst, User::Other)),
        on(&[3], "neighbours-burst-same-user", Neighbours(Aggressor::Burst, User::Same)),
        on(&[3], "neighbours-puts", Neighbours(Aggressor::LargePuts, User::Other)),
        on(&[3], "neighbours-puts-same-user", Neighbours(Aggressor::LargePuts, User::Same)),
        on(&[3], "neighbours-lease", Neighbours(Aggressor::LeaseEnd, User::Other)),
        on(&[3], "neighbours-lease-same-user", Neighbours(Aggressor::LeaseEnd, User::Same)),
        on(&[3], "neighbours-delete", Neighbours(Aggressor::Delete, User::Other)),
        on(&[3], "neighbours-delete-same-user", Neighbours(Aggressor::Delete, User::Same)),
        on(&[3], "neighbours-compaction", Neighbours(Aggressor::Compaction, User::Other)),
        on(&[3], "neighbours-compaction-same-user", Neighbours(Aggressor::Compaction, User::Same)),
        on(&[3], "neighbours-backup", Neighbours(Aggressor::Backup, User::Other)),
        on(&[3], "neighbours-backup-same-user", Neighbours(Aggressor::Backup, User::Same)),
        on(&[3], "neighbours-watchers", Neighbours(Aggressor::Watchers, User::Other)),
        on(&[3], "neighbours-watchers-same-user", Neighbours(Aggressor::Watchers, User::Same)),
        on(&[3], "neighbours-module", Neighbours(Aggressor::Module, User::Other)),
        on(&[3], "neighbours-module-same-user", Neighbours(Aggressor::Module, User::Same)),
        on(&[3], "tenants", Tenants),
        on(&[1, 3], "put-1", Calls(Action::Put, Group::ONE, Leader)),
        on(&[3], "put-1-follower", Calls(Action::Put, Group::ONE, Follower)),
        on(&[1, 3], "put-16", Calls(Action::Put, Group(16, 1), All)),
        on(&[1, 3], "put-1000", Calls(Action::Put, THOUSAND, All)),
        on(&[1, 3], "get-linearizable-1", Calls(LINEARIZABLE, Group::ONE, Leader)),
        on(&[3], "get-linearizable-1-follower", Calls(LINEARIZABLE, Group::ONE, Follower)),
        on(&[1, 3], "get-linearizable-1000", Calls(LINEARIZABLE, THOUSAND, All)),
        on(&[1, 3], "get-serializable-1", Calls(SERIALIZABLE, Group::ONE, Leader)),
        on(&[1, 3], "get-serializable-1000", Calls(SERIALIZABLE, THOUSAND, All)),
        on(&[1, 3], "txn-100", Calls(Action::Transaction, HUNDRED, All)),
        on(&[1], "list-1", Calls(Action::List, Group::ONE, Leader)),
        on(&[1, 3], "list-8", Calls(Action::List, Group(8, 1), All)),
        on(&[1, 3], "watch-latency", watch(Group(10, 10), 1, 100)),
        on(&[1], "watch-fanout", watch(THOUSAND, 1, 20)),
        on(&[1, 3], "watch-distinct", watch(Group(100, 100), 10_000, 1_000)),
        on(&[1], "watch-busy", watch(Group(100, 100), 10_000, 3_000)),
        on(&[1], "watch-catchup", CatchUp),
        on(&[1, 3], "lease-keepalive", KeepAlive),
        on(&[1], "lease-grant", Grants),
        on(&[1], "lease-expiry", Expiry),
        on(&[3], "machine-switch", Switches),
        on(&[1], "machine-prepare", Prepare),
        on(&[1], "modules-0", WithModules(0)),
        on(&[1], "modules-1", WithModules(1)),
        on(&[1], "modules-5", WithModules(5)),
        on(&[1], "module-admit", Module(ModuleLoad::Admit)),
        on(&[1], "module-react", Module(ModuleLoad::React)),
        on(&[1], "module-policy", Module(ModuleLoad::Policy)),
        on(&[1], "module-search", Module(ModuleLoad::Search)),
        on(&[1], "module-counter", Module(ModuleLoad::Counter)),
        on(&[1], "module-call-rust", Module(ModuleLoad::Call(Language::Rust))),
        on(&[1], "module-call-c", Module(ModuleLoad::Call(Language::C))),
        on(&[1], "module-call-go", Module(ModuleLoad::Call(Language::Go))),
        on(&[1], "module-call-ts", Module(ModuleLoad::Call(Language::TypeScript))),
        on(&[1], "live-latency", Live(LiveLoad::Latency)),
        on(&[1], "live-fanout", Live(LiveLoad::Fanout)),
        on(&[1], "live-idle", Live(LiveLoad::Idle)),
        on(&[1], "ranges", Ranges),
        on(&[1], "load", Load),
    ]
};

impl Workload {
    /// Whether a filter (a full name, or a kind such as `put`) matches.
    pub fn is_named(&self, filter: &str) -> bool {
        self.name == filter || self.name.split('-').next() == Some(filter)
    }

    /// Whether the workload can run on a cluster of this size.
    pub fn fits(&self, members: usize) -> bool {
        match self.shape {
            Shape::Sites(voters, _) => members == voters.len(),
            Shape::Failover(_) | Shape::SlowLinks => members >= 3,
            shape => members > 1 || !matches!(shape, Shape::Calls(_, _, Target::Follower)),
        }
    }

    pub fn is_instar_only(&self) -> bool {
        use Shape::*;
        match self.shape {
            Module(load) => !matches!(load, ModuleLoad::Policy | ModuleLoad::Counter),
            Neighbours(aggressor, _) => aggressor == Aggressor::Module,
            Sites(..) | ReplicaWatchers | Live(_) => true,
            shape => matches!(shape, Browse | Switches | Prepare | WithModules(_)),
        }
    }

    /// Whether it is compared with the same server without the module, instead of with etcd.
    pub fn has_baseline(&self) -> bool {
        use ModuleLoad::{Admit, React, Search};
        matches!(self.shape, Shape::Module(Admit | React | Search) | Shape::Live(_))
    }

    pub fn is_scenario(&self) -> bool {
        use Shape::*;
        matches!(self.shape, Sizes | Start | Delay | Scale | Browse | Tools | Ranges)
            || matches!(self.shape, Sites(..) | ReplicaWatchers | Cycles(_) | FullRate | Removal(_))
            || matches!(self.shape, Single(_) | Sessions(_))
            || self.has_fault()
            || self.has_tls()
            || self.has_victim()
    }

    fn has_fault(&self) -> bool {
        matches!(self.shape, Shape::Failover(_) | Shape::SlowLinks | Shape::FarClient)
    }

    /// Whether it stands for Kubernetes, which uses mutual TLS.
    pub fn has_tls(&self) -> bool {
        use Shape::*;
        matches!(self.shape, Kubernetes(..) | ColdStore | Threads | Pods(_) | Steady | Tenants)
            || matches!(self.shape, Large(_))
    }

    pub fn has_victim(&self) -> bool {
        matches!(self.shape, Shape::Neighbours(..))
    }

    /// Whether `--all` leaves it out: it takes very long, or measures more than the server.
    pub fn runs_only_by_name(&self) -> bool {
        use Shape::*;
        matches!(self.shape, Scale | Tools | Neighbours(..) | Tenants | Large(_) | Removal(_))
            || self.has_fault()
    }

    pub fn reason_to_skip(&self) -> Option<String> {
        let Shape::Module(ModuleLoad::Call(language)) = self.shape else { return None };
        if cluster::is_training() && language != Language::Rust {
            return Some("a release must not depend on which toolchains are installed".to_owned());
        }
        language.missing_toolchain()
    }

    /// Measures the workload once.
    pub async fn measure(&self, setup: &Setup<'_>) -> Result<Sample> {
        let cluster = match self.shape {
            Shape::Sizes => return sizes::run(setup).await,
            Shape::Start => return first_start(setup).await,
            Shape::Sites(voters, replicas) => return sites::layout(setup, voters, replicas).await,
            Shape::SlowLinks => return faults::slow_links(setup).await,
            Shape::Tools => return tools::run(setup).await,
            Shape::Tenants => return tenants::run(setup).await,
            Shape::Large(size) => return large::run(setup, size).await,
            Shape::Scale => setup.prepare()?.with_flag("quota-backend-bytes", scale::QUOTA_BYTES),
            // Compiling a module takes longer than a run, so the runs share the compiled code.
            Shape::Module(_) | Shape::Neighbours(Aggressor::Module, _)
                if setup.subject.is_instar() =>
            {
                let cache = setup.directory.join("modules");
                setup.prepare()?.with_flag("machine-cache-dir", cache.display())
            }
            _ => setup.prepare()?,
        };
        let has_modules = setup.subject.has_modules;
        cluster.run(async |it| self.measure_on(it, setup.config, has_modules).await).await
    }

    async fn measure_on(
        &self,
        cluster: &mut Cluster,
        config: &Config,
        has_modules: bool,
    ) -> Result<Sample> {
        use Shape::*;
        match self.shape {
            Kubernetes(nodes, content, leases) => {
                kubernetes::run(cluster, config, nodes, content, leases).await
            }
            ColdStore => pods::cold_store(cluster, config).await,
            Threads => threads::run(cluster, config).await,
            Pods(content) => pods::run(cluster, config, content).await,
            Steady => steady::run(cluster, config).await,
            Single(per_s) => steady::single(cluster, config, per_s).await,
            Sessions(load) => sessions::run(cluster, config, load).await,
            Cycles(nodes) => kubernetes::cycles(cluster, config, nodes).await,
            FullRate => history::full_rate(cluster, config).await,
            Removal(bulk) => history::bulk(cluster, config, bulk).await,
            ReplicaWatchers => sites::watchers(cluster, config).await,
            Failover(fault) => faults::failover(cluster, fault).await,
            FarClient => faults::far_client(cluster).await,
            Delay => delay::run(cluster, config).await,
            Scale => scale::run(cluster, config).await,
            Browse => browse::run(cluster, config).await,
            Ranges => ranges::run(cluster, config).await,
            Neighbours(aggressor, user) => neighbours::run(cluster, config, aggressor, user).await,
            Calls(action, group, to) => calls::timed(cluster, config, action, group, to).await,
            Load => calls::bulk(cluster, Action::Put, config.keys).await,
            Watch { group, keys, puts_per_s } => {
                watches::live(cluster, config, group, keys, puts_per_s).await
            }
            CatchUp => watches::catch_up(cluster, config).await,
            KeepAlive => leases::keep_alive(cluster, config).await,
            Grants => calls::bulk(cluster, Action::Grant(leases::LONG_TTL_S), config.leases).await,
            Expiry => leases::expiry(cluster, config.leases).await,
            Switches => machines::switches(cluster, config).await,
            Prepare => machines::prepare(cluster, config.keys).await,
            WithModules(count) => modules::version_1(cluster, config, count).await,
            Module(load) => modules::run(cluster, config, load, has_modules).await,
            Live(load) => live::run(cluster, config, load, has_modules).await,
            Sizes | Start | Tools | Tenants | Large(_) | Sites(..) | SlowLinks => {
                unreachable!("they start their own clusters")
            }
        }
    }
}

async fn first_start(setup: &Setup<'_>) -> Result<Sample> {
    let mut times = Vec::new();
    for _ in 0..STARTS {
        times.push(setup.run(async |cluster| Ok(cluster.started_in)).await?);
    }
    times.sort();
    let mut sample = Sample { requests: STARTS as u64, ..Sample::default() };
    sample.add(figure::FIRST_START, ms(times[STARTS / 2]));
    sample.add("slowest first start, ms", ms(times[STARTS - 1]));
    Ok(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_filters_match_kinds() {
        for (at, workload) in WORKLOADS.iter().enumerate() {
            assert!(WORKLOADS[..at].iter().all(|earlier| earlier.name != workload.name));
        }
        let named = |filter| WORKLOADS.iter().filter(|workload| workload.is_named(filter)).count();
        assert_eq!((named("put-1"), named("put"), named("pu")), (1, 4, 0));
        assert_eq!((named("module"), named("modules")), (9, 3));
    }

    #[test]
    fn watchers_share_their_keys_evenly() {
        for workload in WORKLOADS {
            if let Shape::Watch { group, keys, .. } = workload.shape {
                assert_eq!(group.clients() % keys, 0, "{}", workload.name);
            }
        }
    }
}
