//! A module whose calls set timers. Checks that each call is applied at most once, and that its
//! timer fires exactly once, and not early.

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
    while activate(&mut actor).await.is_err() {
        if !actor.continues_after(Duration::from_secs(1)).await {
            return Ok(());
        }
    }
    let (mut delays_ms, mut acknowledged) = (Vec::new(), BTreeSet::new());
    while actor.continues_after(Duration::from_millis(600)).await {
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
    check(&mut actor, &delays_ms, &acknowledged).await
}

async fn activate(actor: &mut Actor) -> Result<(), Status> {
    let grants = vec![PREFIX.into()];
    let upload = pb::PutModuleRequest { data: modules::PROBE.into(), grants: grants.clone() };
    let upload = futures_util::stream::iter([upload]);
    let digest = operate("put a module", client(actor).put(upload)).await?.into_inner().digest;
    actor.pause(Duration::from_secs(1)).await;
    let name = NAME.to_owned();
    let request = pb::ActivateModuleRequest { name, digest, grants, ..Default::default() };
    operate("activate a module", client(actor).activate(request)).await.map(drop)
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

async fn check(actor: &mut Actor, delays_ms: &[u64], acknowledged: &BTreeSet<usize>) -> Result<()> {
    recorded_ms(actor, "set").await?;
    let deadline = actor.now() + RECOVERY_TIMEOUT;
    loop {
        let (fired, set) = (recorded_ms(actor, "fired").await?, recorded_ms(actor, "set").await?);
        let lost = acknowledged.iter().find(|number| !set.contains_key(number));
        ensure!(lost.is_none(), "an acknowledged module call is lost: {lost:?}");
        for (number, fired_ms) in &fired {
            let due_ms =
                set.get(number).context("a timer fired that was never set")? + delays_ms[*number];
            ensure!(*fired_ms >= due_ms, "timer {number} fired {} ms early", due_ms - fired_ms);
        }
        let Some(pending) = set.keys().find(|number| !fired.contains_key(number)) else {
            return Ok(());
        };
        ensure!(actor.now() < deadline, "without faults, timer {pending} does not fire");
        sleep(Duration::from_millis(500)).await;
    }
}
