//! The workloads with modules. Each checks afterwards that the module did the measured work.

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb::{PutResponse, TxnResponse};
use proto::instar::v1 as pb;
use proto::mvccpb::KeyValue;
use serde_json::Value;

use super::calls::{self, Action, SETTLE_TIME, Target, UNWATCHED};
use super::module_setup::{self, COUNTER_KEY, COUNTER_PREFIX, Language};
use super::{HUNDRED, machines};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{Client, Group, Load};
use crate::grpc;
use crate::message::{self, KEY_PREFIX};
use crate::meter::{Sample, now_ns};
use crate::options::Config;

const PUT: &str = "/instar.v1.Module/Put";
const ACTIVATE: &str = "/instar.v1.Module/Activate";
const QUERY: &str = "/instar.v1.Module/Query";
const STATISTICS: &str = "/instar.v1.Module/Statistics";

const CLIENTS: Group = Group(20, 10);
/// The values that `module-search` filters, and how many of them are unhealthy.
const HEALTHY: &[u8] =
    br#"{"status":"healthy","address":"10.0.0.1:8080","zone":"eu-west-1a","weight":100}"#;
const UNHEALTHY: &[u8] =
    br#"{"status":"unhealthy","address":"10.0.0.2:8080","zone":"eu-west-1b","weight":0}"#;
const UNHEALTHY_VALUES: u64 = 100;
/// The prefix covers the keys numbered below 100,000.
const FILTER: &str = r#"{"prefix":"bench/00000","where":"status == \"unhealthy\""}"#;

/// A workload with one module of interface version 2.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModuleLoad {
    /// Puts that an empty `admit` sees.
    Admit,
    /// Puts that an empty `react` sees.
    React,
    /// Puts of documents that `policy` checks against a schema. etcd does not check them.
    Policy,
    /// Puts while `search` filters many values in a loop.
    Search,
    /// Increments of one key: calls of `counter`, or a compare-and-swap loop on etcd.
    Counter,
    /// Increments of one key by a module in this language.
    Call(Language),
}

/// Measures puts that `count` modules of interface version 1 see, before and after each write.
pub async fn version_1(cluster: &Cluster, config: &Config, count: usize) -> Result<Sample> {
    for (name, component) in (0..count).map(modules::bystander) {
        activate(cluster, &name, &component, KEY_PREFIX).await?;
    }
    calls::timed(cluster, config, Action::Put, HUNDRED, Target::All).await
}

/// Without `has_module`, it measures what the workload is compared with.
pub async fn run(
    cluster: &Cluster,
    config: &Config,
    load: ModuleLoad,
    has_module: bool,
) -> Result<Sample> {
    let install = |name, grant, rules: &str| {
        module_setup::install(&config.instarctl, cluster.leader(), (name, grant), rules)
    };
    let documents = Action::PutValue(module_setup::document());
    let (name, action) = match (load, has_module) {
        (ModuleLoad::Admit | ModuleLoad::React, false) => (None, Action::Put),
        (ModuleLoad::Admit, true) => {
            activate(cluster, "empty-admit", modules::EMPTY_ADMIT, KEY_PREFIX).await?;
            (Some("empty-admit"), Action::Put)
        }
        (ModuleLoad::React, true) => {
            activate(cluster, "empty-react", modules::EMPTY_REACT, KEY_PREFIX).await?;
            (Some("empty-react"), Action::Put)
        }
        (ModuleLoad::Policy, false) => (None, documents),
        (ModuleLoad::Policy, true) => {
            install("policy", KEY_PREFIX, &module_setup::policy_rules())?;
            let api = cluster.connect().await?;
            match api.call::<PutResponse>(grpc::PUT, &message::put(message::key(0), "{}")).await {
                Err(error) if error.to_string().contains("shape") => (Some("policy"), documents),
                other => bail!("policy must reject `{{}}`, but: {other:?}"),
            }
        }
        (ModuleLoad::Search, _) => return search(cluster, config, has_module).await,
        (ModuleLoad::Counter | ModuleLoad::Call(_), false) => {
            return count(cluster, config, None).await;
        }
        (ModuleLoad::Counter, true) => {
            install("counter", COUNTER_PREFIX, "")?;
            return count(cluster, config, Some(module_setup::COUNTER_CALL)).await;
        }
        (ModuleLoad::Call(language), true) => {
            let (name, call) = language.call();
            activate(cluster, name, &language.build(&config.instarctl)?, COUNTER_PREFIX).await?;
            return count(cluster, config, Some(call)).await;
        }
    };
    let sample = calls::timed(cluster, config, action, CLIENTS, Target::All).await?;
    if let Some(name) = name {
        let (runs, requests) = (successful_runs(cluster, name).await?, sample.requests);
        ensure!(runs >= requests, "{name} ran {runs} times for {requests} requests");
    }
    Ok(sample)
}

pub async fn activate(
    cluster: &Cluster,
    name: &str,
    component: &[u8],
    grant: &'static str,
) -> Result<()> {
    let api = cluster.connect().await?;
    let pb::PutModuleResponse { digest, .. } = machines::upload(&api, PUT, component).await?;
    let (name, grants) = (name.to_owned(), vec![grant.into()]);
    let request = pb::ActivateModuleRequest { name, digest, grants, ..Default::default() };
    api.call::<pb::Modules>(ACTIVATE, &request).await.map(drop)
}

pub async fn successful_runs(cluster: &Cluster, name: &str) -> Result<u64> {
    let api = cluster.connect().await?;
    // A linearizable read waits until the member has applied all acknowledged writes.
    api.revision().await?;
    let all: pb::ModuleStatistics = api.call(STATISTICS, &pb::ModuleStatisticsRequest {}).await?;
    let works = all.works.iter().filter(|work| work.name == name);
    Ok(works.map(|work| work.runs.saturating_sub(work.failures)).sum())
}

/// One client puts, so that the host has a free CPU for the filter. A write that waited for the
/// filter would then show in the mean latency.
async fn search(cluster: &Cluster, config: &Config, has_module: bool) -> Result<Sample> {
    calls::set_up(cluster, Action::PutValue(HEALTHY), config.values).await?;
    calls::set_up(cluster, Action::PutValue(UNHEALTHY), UNHEALTHY_VALUES).await?;
    let (mut load, leader) = (Load::new(cluster), cluster.leader());
    if has_module {
        module_setup::install(&config.instarctl, leader, ("search", KEY_PREFIX), "")?;
        for client in load.connect(&[leader], Group::ONE).await? {
            load.spawn(filter(client, config.values));
        }
    }
    calls::add_callers(&mut load, &[leader], Group::ONE, UNWATCHED).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let outcome = load.timed(config, |it| &it.calls).await?;
    let mut sample = outcome.sample(&outcome.recorded.calls)?;
    if has_module {
        sample.add(figure::FILTER, outcome.recorded.deliveries.mean_ms());
    }
    Ok(sample)
}

/// Reads all pages of a filter, again and again. Each must scan `values` values, and find the
/// unhealthy ones.
async fn filter(client: Client, values: u64) -> Result<()> {
    let mut request = pb::QueryModuleRequest {
        name: "search".to_owned(),
        procedure: "find".to_owned(),
        argument: FILTER.into(),
        ..Default::default()
    };
    while !client.shared.is_stopped() {
        let (started_ns, mut scanned, mut found) = (now_ns(), 0, 0);
        loop {
            let response: pb::QueryModuleResponse = client.api.call(QUERY, &request).await?;
            let page: Value = serde_json::from_slice(&response.result)?;
            scanned += page["scanned"].as_u64().unwrap_or(0);
            found += page["items"].as_array().map_or(0, Vec::len) as u64;
            request.page_token = response.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        ensure!(
            (scanned, found) == (values, UNHEALTHY_VALUES),
            "a filter found {found} of {scanned} values, expected {UNHEALTHY_VALUES} of {values}"
        );
        // Record every filter, because one may take longer than the window.
        client.shared.recorder().deliveries.record_since(started_ns);
    }
    Ok(())
}

/// Measures increments by a call, or else by compare-and-swap. The counter must have grown by 1
/// with each write, and cover them all.
async fn count(cluster: &Cluster, config: &Config, call: Option<Action>) -> Result<Sample> {
    let (mut load, members) = (Load::new(cluster), cluster.members());
    match call {
        Some(call) => calls::add_callers(&mut load, &members, CLIENTS, call).await?,
        None => {
            for client in load.connect(&members, CLIENTS).await? {
                load.spawn(compare_and_swap(client));
            }
        }
    }
    let outcome = load.timed(config, |it| &it.calls).await?;
    let sample = outcome.sample(&outcome.recorded.calls)?;
    let mut read = cluster.connect().await?.range(&message::get(COUNTER_KEY.into())).await?;
    let counter = read.kvs.pop().unwrap_or_default();
    let (count, writes, measured) = (count_in(&counter)?, counter.version, sample.requests);
    ensure!(
        count == writes && count >= measured as i64,
        "the counter is {count} after {writes} writes and {measured} measured increments"
    );
    Ok(sample)
}

/// Records each increment once, with the time of all its attempts. A transaction that fails reads
/// the counter, so a retry needs no separate get.
async fn compare_and_swap(client: Client) -> Result<()> {
    let (mut count, mut mod_revision, mut started_ns) = (0, 0, now_ns());
    while !client.shared.is_stopped() {
        let put = message::put(COUNTER_KEY.into(), (count + 1_i64).to_string());
        let response: TxnResponse =
            client.api.call(grpc::TXN, &message::guarded(put, mod_revision)).await?;
        if response.succeeded {
            (count, mod_revision) = (count + 1, response.header.unwrap_or_default().revision);
            client.record_response(started_ns);
            started_ns = now_ns();
        } else {
            let read = message::conflict(response).context("a failed swap read no counter")?;
            (count, mod_revision) = (count_in(&read)?, read.mod_revision);
        }
    }
    Ok(())
}

fn count_in(counter: &KeyValue) -> Result<i64> {
    let count = std::str::from_utf8(&counter.value).ok().and_then(|text| text.parse().ok());
    count.with_context(|| format!("the counter is {:?}", counter.value))
}
