//! A module whose calls set timers, and which is disabled now and then. Checks that each call is
//! applied at most once, and that its timer fires exactly once and not early, unless another call
//! replaces it first. In between, `calls` uses the same module through its mount.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::instar::v1 as pb;
use proto::instar::v1::module_client::ModuleClient;
use rand::RngExt;
use serde_json::{Value, json};
use tests::client::{Client, Service, prefix, within};
use tokio::time::sleep;
use tonic::Status;

use super::calls::{self, Calls};
use super::{Actor, RECOVERY_TIMEOUT, REQUEST_TIMEOUT, operate};
use crate::world::world;

/// The name of `modules::PROBE`, which runs the scripts that it is sent.
const NAME: &str = "probe";
const PREFIX: &str = "timers/";

/// A call that sets a timer. Its number is its position among all calls.
struct Call {
    timer: usize,
    after_ms: u64,
    is_acknowledged: bool,
}

/// When a call was applied, or its timer fired.
struct Moment {
    time_ms: u64,
    revision: i64,
}

fn client(actor: &mut Actor) -> ModuleClient<Service> {
    actor.any_client().module()
}

pub async fn run(mut actor: Actor) -> Result<()> {
    let activation = loop {
        if let Ok(activation) = upload(&mut actor).await {
            break activation;
        }
        if !actor.continues_after(Duration::from_secs(1)).await {
            return Ok(());
        }
    };
    let (mut is_active, mut is_mounted) = (false, false);
    let (mut calls, mut mounted) = (Vec::new(), Calls::default());
    while actor.continues_after(Duration::from_millis(300)).await {
        if !is_active {
            let mut client = client(&mut actor);
            is_active =
                operate("activate a module", client.activate(activation.clone())).await.is_ok();
            is_mounted |= is_active;
        } else if actor.random.random_ratio(1, 15) {
            let request = pb::DisableModuleRequest { name: NAME.to_owned() };
            drop(operate("disable a module", client(&mut actor).disable(request)).await);
            is_active = false;
            actor.pause(Duration::from_secs(1)).await;
        }
        let timer = calls.len();
        if actor.random.random_ratio(1, 4) {
            // The next call postpones it, perhaps while the leader proposes to fire it.
            set_timer(&mut actor, &mut calls, timer, 40).await;
        }
        set_timer(&mut actor, &mut calls, timer, 3_000).await;
        if is_mounted {
            mounted.step(&mut actor).await?;
        }
    }
    let acknowledged = calls.iter().filter(|call| call.is_acknowledged).count();
    world().count("work: module calls with a timer", acknowledged as u64);
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    while let Some(pending) = check(&mut actor, &calls).await? {
        ensure!(actor.now() < deadline, "without faults, timer {pending} does not fire");
        // A request to disable the module may have arrived late.
        drop(within(REQUEST_TIMEOUT, client(&mut actor).activate(activation.clone())).await);
        sleep(Duration::from_millis(500)).await;
    }
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    while is_mounted && !mounted.wait(&mut actor).await? {
        ensure!(actor.now() < deadline, "without faults, a call that waits is not woken");
        drop(within(REQUEST_TIMEOUT, client(&mut actor).activate(activation.clone())).await);
    }
    mounted.check(&mut actor).await
}

/// Returns the request that activates the module.
async fn upload(actor: &mut Actor) -> Result<pb::ActivateModuleRequest, Status> {
    let grants = vec![PREFIX.into(), calls::PREFIX.into()];
    let upload = pb::PutModuleRequest { data: modules::PROBE.into(), grants: grants.clone() };
    let upload = futures_util::stream::iter([upload]);
    let digest = operate("put a module", client(actor).put(upload)).await?.into_inner().digest;
    let (name, mount) = (NAME.to_owned(), Some(calls::MOUNT.to_owned()));
    let settings = Some(pb::ModuleSettings { mount, ..Default::default() });
    Ok(pb::ActivateModuleRequest { name, digest, grants, settings, ..Default::default() })
}

/// The script records the replicated time in a key, and so does the timer.
async fn set_timer(actor: &mut Actor, calls: &mut Vec<Call>, timer: usize, longest_ms: u64) {
    let (number, after_ms) = (calls.len(), actor.random.random_range(0..longest_ms));
    let record = |kind: &str| json!({"op": "put", "key": format!("{PREFIX}{kind}/{number}")});
    let (name, payload) = (timer.to_string(), json!([{"op": "moment"}, record("fired")]));
    let set = json!({"op": "timer_set", "name": name, "after_ms": after_ms, "payload": payload});
    let argument = json!([{"op": "moment"}, record("set"), set]).to_string().into();
    let call = pb::CallModuleRequest { name: NAME.into(), procedure: "run".into(), argument };
    let is_acknowledged = within(REQUEST_TIMEOUT, client(actor).call(call)).await.is_ok();
    calls.push(Call { timer, after_ms, is_acknowledged });
}

/// The records of one kind, by the call's number.
async fn recorded(actor: &mut Actor, kind: &str) -> Result<BTreeMap<usize, Moment>> {
    let start = format!("{PREFIX}{kind}/");
    let list = async |client: Client| client.range(prefix(&start)).await;
    let mut moments = BTreeMap::new();
    for stored in actor.retry("list the timers", list).await?.kvs {
        let number = str::from_utf8(&stored.key[start.len()..])?.parse()?;
        ensure!(stored.version == 1, "timer {number} was {kind} {} times", stored.version);
        let results: Value = serde_json::from_slice(&stored.value)?;
        let time_ms = results[0]["time_ms"].as_u64().context("a record has no time")?;
        moments.insert(number, Moment { time_ms, revision: stored.mod_revision });
    }
    Ok(moments)
}

/// Returns the number of a call whose timer has yet to fire, if there is one.
async fn check(actor: &mut Actor, calls: &[Call]) -> Result<Option<usize>> {
    let (fired, set) = (recorded(actor, "fired").await?, recorded(actor, "set").await?);
    let lost = (0..calls.len()).find(|it| calls[*it].is_acknowledged && !set.contains_key(it));
    ensure!(lost.is_none(), "an acknowledged module call is lost: {lost:?}");
    // A call that timed out can be applied after the next one, so the revisions decide.
    let replaced_at = |number: usize| {
        let same = set.iter().filter(|(other, _)| calls[**other].timer == calls[number].timer);
        same.map(|(_, moment)| moment.revision).filter(|it| *it > set[&number].revision).min()
    };
    for (&number, &Moment { time_ms, revision }) in &fired {
        let set_ms = set.get(&number).context("a timer fired that was never set")?.time_ms;
        let due_ms = set_ms + calls[number].after_ms;
        ensure!(time_ms >= due_ms, "timer {number} fired {} ms early", due_ms - time_ms);
        let is_current = replaced_at(number).is_none_or(|replaced| revision < replaced);
        ensure!(is_current, "timer {number} fired after it was replaced");
    }
    Ok(set.keys().copied().find(|it| !fired.contains_key(it) && replaced_at(*it).is_none()))
}
