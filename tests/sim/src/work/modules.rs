//! A module whose calls set timers, and which is disabled now and then. Checks that each call is
//! applied at most once, and that its timer fires exactly once, and not early.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::instar::v1 as pb;
use proto::instar::v1::module_client::ModuleClient;
use rand::Rng;
use serde_json::{Value, json};
use tests::client::{Client, Service, prefix, within};
use tokio::time::sleep;
use tonic::Status;

use super::{Actor, RECOVERY_TIMEOUT, REQUEST_TIMEOUT, operate};
use crate::world::world;

/// The name of `modules::PROBE`, which runs the scripts that it is sent.
const NAME: &str = "probe";
const PREFIX: &str = "timers/";

fn client(actor: &mut Actor) -> ModuleClient<Service> {
    ModuleClient::new(actor.any_service())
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
    let mut is_active = false;
    let (mut delays_ms, mut acknowledged) = (Vec::new(), BTreeSet::new());
    while actor.continues_after(Duration::from_millis(300)).await {
        if !is_active {
            let mut client = client(&mut actor);
            is_active =
                operate("activate a module", client.activate(activation.clone())).await.is_ok();
        } else if actor.random.random_ratio(1, 15) {
            let request = pb::DisableModuleRequest { name: NAME.to_owned() };
            drop(operate("disable a module", client(&mut actor).disable(request)).await);
            is_active = false;
            actor.pause(Duration::from_secs(1)).await;
        }
        let (number, after_ms) = (delays_ms.len(), actor.random.random_range(0..3_000));
        delays_ms.push(after_ms);
        let (name, procedure) = (NAME.to_owned(), "run".to_owned());
        let argument = set_timer(number, after_ms).to_string().into();
        let call = pb::CallModuleRequest { name, procedure, argument };
        if within(REQUEST_TIMEOUT, client(&mut actor).call(call)).await.is_ok() {
            acknowledged.insert(number);
        }
    }
    world().count("work: module calls with a timer", acknowledged.len() as u64);
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    while let Some(pending) = check(&mut actor, &delays_ms, &acknowledged).await? {
        ensure!(actor.now() < deadline, "without faults, timer {pending} does not fire");
        // A request to disable the module may have arrived late.
        drop(within(REQUEST_TIMEOUT, client(&mut actor).activate(activation.clone())).await);
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

/// Returns the request that activates the module.
async fn upload(actor: &mut Actor) -> Result<pb::ActivateModuleRequest, Status> {
    let grants = vec![PREFIX.into()];
    let upload = pb::PutModuleRequest { data: modules::PROBE.into(), grants: grants.clone() };
    let upload = futures_util::stream::iter([upload]);
    let digest = operate("put a module", client(actor).put(upload)).await?.into_inner().digest;
    Ok(pb::ActivateModuleRequest { name: NAME.to_owned(), digest, grants, ..Default::default() })
}

/// The script records the replicated time in a key, and so does the timer.
fn set_timer(number: usize, after_ms: u64) -> Value {
    let record = |kind: &str| json!({"op": "put", "key": format!("{PREFIX}{kind}/{number}")});
    let (name, payload) = (number.to_string(), json!([{"op": "moment"}, record("fired")]));
    let set = json!({"op": "timer_set", "name": name, "after_ms": after_ms, "payload": payload});
    json!([{"op": "moment"}, record("set"), set])
}

/// The recorded times of one kind, by the timer's number.
async fn recorded_ms(actor: &mut Actor, kind: &str) -> Result<BTreeMap<usize, u64>> {
    let start = format!("{PREFIX}{kind}/");
    let list = async |client: Client| client.range(prefix(&start)).await;
    let mut times_ms = BTreeMap::new();
    for stored in actor.retry("list the timers", list).await?.kvs {
        let number = str::from_utf8(&stored.key[start.len()..])?.parse()?;
        ensure!(stored.version == 1, "timer {number} was {kind} {} times", stored.version);
        let results: Value = serde_json::from_slice(&stored.value)?;
        times_ms.insert(number, results[0]["time_ms"].as_u64().context("a record has no time")?);
    }
    Ok(times_ms)
}

/// Returns a timer that has not fired yet, if there is one.
async fn check(
    actor: &mut Actor,
    delays_ms: &[u64],
    acknowledged: &BTreeSet<usize>,
) -> Result<Option<usize>> {
    let (fired, set) = (recorded_ms(actor, "fired").await?, recorded_ms(actor, "set").await?);
    let lost = acknowledged.iter().find(|number| !set.contains_key(number));
    ensure!(lost.is_none(), "an acknowledged module call is lost: {lost:?}");
    for (number, fired_ms) in &fired {
        let set_ms = set.get(number).context("a timer fired that was never set")?;
        let due_ms = set_ms + delays_ms[*number];
        ensure!(*fired_ms >= due_ms, "timer {number} fired {} ms early", due_ms - fired_ms);
    }
    Ok(set.into_keys().find(|number| !fired.contains_key(number)))
}
