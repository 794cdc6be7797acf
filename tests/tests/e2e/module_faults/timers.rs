//! Timers under faults. The probe records in keys when each timer was set and when it fired.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, within};
use tests::cluster::Cluster;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::eventually;

use super::{Load, Module, REQUEST_TIMEOUT, cluster_with, finish};
use crate::restore::restored;

const INTERVAL_MS: u64 = 100;
/// Longer than any run of the test.
const DISTANT_MS: u64 = 86_400_000;

/// The script that sets a one-shot timer. It writes `/t/set/NAME` in the same entry, so that key
/// shows whether a call that failed was applied.
fn set_timer(name: &str, after_ms: u64) -> Value {
    let record = |kind: &str| json!({"op": "put", "key": format!("/t/{kind}/{name}")});
    let payload = json!([{"op": "moment"}, record("fired")]);
    let set = json!({"op": "timer_set", "name": name, "after_ms": after_ms, "payload": payload});
    json!([{"op": "moment"}, record("set"), set])
}

/// Spread over the time that a fault takes, so that timers are pending and due during each.
fn delay_ms(number: u64) -> u64 {
    number * 137 % 1_500
}

/// The last write of a key: the replicated time, and how many writes there were.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Written {
    time_ms: u64,
    times: i64,
}

/// The keys under `/t/` at one revision, by kind and name.
#[derive(Default)]
struct Records {
    set: BTreeMap<String, Written>,
    fired: BTreeMap<String, Written>,
    ticks: BTreeMap<String, Written>,
}

impl Records {
    async fn read(client: &Client) -> Result<Self> {
        let mut records = Self::default();
        for kv in within(REQUEST_TIMEOUT, client.range(prefix("/t/"))).await?.kvs {
            let results: Value = serde_json::from_slice(&kv.value)?;
            let time_ms = results[0]["time_ms"].as_u64().with_context(|| format!("{results}"))?;
            let key = std::str::from_utf8(&kv.key)?;
            let (kind, name) = key.rsplit_once('/').context("a key without a kind")?;
            let of_kind = match kind {
                "/t/set" => &mut records.set,
                "/t/fired" => &mut records.fired,
                _ => &mut records.ticks,
            };
            of_kind.insert(name.to_owned(), Written { time_ms, times: kv.version });
        }
        Ok(records)
    }

    async fn once_fired(client: &Client, name: &str) -> Result<Self> {
        eventually("the timer fires", async || {
            let records = Self::read(client).await?;
            ensure!(records.fired.contains_key(name), "{name} has not fired");
            Ok(records)
        })
        .await
    }

    fn check_fired_once(&self, name: &str, after_ms: u64) -> Result<()> {
        let (set, fired) = (self.set.get(name), self.fired.get(name));
        let (set, fired) = set.zip(fired).with_context(|| format!("{name}: {set:?} {fired:?}"))?;
        ensure!(set.times == 1 && fired.times == 1, "{name}: set {set:?}, fired {fired:?}");
        let due_ms = set.time_ms + after_ms;
        ensure!(fired.time_ms >= due_ms, "{name} was due at {due_ms}, but fired {fired:?}");
        Ok(())
    }
}

async fn with_probe(ctx: &TestContext) -> Result<(Cluster, [Module; 3])> {
    let cluster = cluster_with(ctx, ::modules::PROBE, &["--grant", "/t/"]).await?;
    let probes = Module::on_each_member("probe", &cluster);
    Ok((cluster, probes))
}

/// Runs a script that may be applied more than once.
async fn run(probe: &Module, script: Value) -> Result<Value> {
    eventually("a script runs", async || Ok(probe.call("run", script.clone()).await?)).await
}

/// Each one-shot timer fires exactly once, and no timer fires before it is due.
pub async fn timers_fire_once_and_not_early(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (mut cluster, probes) = with_probe(&ctx).await?;
    run(&probes[0], set_timer("distant", DISTANT_MS)).await?;
    let tick = json!([{"op": "moment"}, {"op": "put", "key": "/t/tick/{index}"}]);
    let repeating = json!([
        {"op": "moment"},
        {"op": "delete_range", "start": "/t/tick/", "end": "/t/tick0"},
        {"op": "timer_set", "name": "tick", "every_ms": INTERVAL_MS, "payload": tick},
    ]);
    let started_ms = run(&probes[0], repeating).await?[0]["time_ms"].as_u64().context("a time")?;

    let (load, acknowledged) = (Load::default(), RefCell::new(Vec::new()));
    let clients = load.run(async |at, number| {
        let script = set_timer(&number.to_string(), delay_ms(number));
        if load.count(probes[at].call("run", script).await).is_ok() {
            acknowledged.borrow_mut().push(number);
        }
        Ok(())
    });
    tokio::try_join!(clients, load.inject_faults(&ctx, &mut cluster))?;

    let client = cluster.client(0);
    let now_ms = run(&probes[0], json!([{"op": "moment"}])).await?[0]["time_ms"].as_u64();
    let records = eventually("all timers fire", async || {
        let records = Records::read(&client).await?;
        let is_pending = |name: &&String| *name != "distant" && !records.fired.contains_key(*name);
        let pending: Vec<_> = records.set.keys().filter(is_pending).collect();
        ensure!(pending.is_empty(), "{pending:?} have not fired");
        let last_tick_ms = records.ticks.values().last().map(|tick| tick.time_ms);
        ensure!(last_tick_ms > now_ms, "the repeating timer stopped at {last_tick_ms:?}");
        Ok(records)
    })
    .await?;
    ensure!(!records.fired.contains_key("distant"), "a timer fired a day early");
    let applied = records.fired.keys().map(|name| name.parse()).collect::<Result<Vec<u64>, _>>()?;
    for number in acknowledged.take().into_iter().chain(applied) {
        records.check_fired_once(&number.to_string(), delay_ms(number))?;
    }
    // A late timer skips intervals, so only the earliest time of each tick is known.
    for (due_ms, tick) in (started_ms..).step_by(INTERVAL_MS as usize).zip(records.ticks.values()) {
        ensure!(tick.time_ms >= due_ms, "a tick was due at {due_ms} or later: {tick:?}");
    }
    ctx.note(format!("{} timers and {} ticks", records.fired.len(), records.ticks.len()));
    let cancel = |name| json!({"op": "timer_cancel", "name": name});
    run(&probes[0], json!([cancel("tick"), cancel("distant")])).await?;
    finish(&mut cluster).await
}

/// Sets a timer under a new name. A retry under the same name could make it fire twice.
async fn set_new_timer(probe: &Module, after_ms: u64) -> Result<String> {
    let mut attempt = 0;
    eventually("a timer is set", async || {
        attempt += 1;
        let name = format!("{after_ms}-{attempt}");
        probe.call("run", set_timer(&name, after_ms)).await?;
        Ok(name)
    })
    .await
}

/// A timer that was pending in a backup fires again in the restored cluster. One that had fired
/// does not.
pub async fn restore_repeats_timers_fired_since_the_backup(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (original, probes) = with_probe(&ctx).await?;
    let (client, ctl) = (original.client(0), Ctl::instarctl()?.of(&original.members[0]));
    let earlier = set_new_timer(&probes[0], 0).await?;
    let fired_earlier = Records::once_fired(&client, &earlier).await?.fired[&earlier];

    // On a busy host the timer may fire before the backup is complete. Then take a longer one.
    let (backup, mut after_ms) = (ctx.directory.join("backup.db"), 1_000);
    let pending = loop {
        after_ms *= 2;
        let name = set_new_timer(&probes[0], after_ms).await?;
        eventually("a backup is saved", async || ctl.save(&backup).await).await?;
        let records =
            eventually("the keys are read", async || Records::read(&client).await).await?;
        if !records.fired.contains_key(&name) {
            break name;
        }
    };
    Records::once_fired(&client, &pending).await?.check_fired_once(&pending, after_ms)?;
    drop(original);

    let directory = ctx.directory.join("restored");
    let mut cluster = restored(ctx.subject, 3, &directory, &backup, &[]).await?;
    let records = Records::once_fired(&cluster.client(1), &pending).await?;
    records.check_fired_once(&pending, after_ms)?;
    let again = records.fired.get(&earlier);
    ensure!(again == Some(&fired_earlier), "{earlier} fired again: {again:?}");
    finish(&mut cluster).await
}
