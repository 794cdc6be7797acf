//! Live queries: watches of a key under a mount. `random` has the seeded test, and `pairs` runs live
//! queries under the other features.

mod clients;
pub mod random;
pub mod watcher;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::case::{Case, TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, ROOT, text};
use tests::needs_instar;
use tests::wait::{eventually, until};
use tests::watching::{Log, WatchStream};

use self::clients::{etcd_clients_work_unchanged, tools_show_the_example};
use self::random::last_results_equal_a_get;
use self::watcher::{Watcher, request, results};
use crate::live_queries;
use crate::metrics::metric;

pub const CASES: &[Case] = &tests::cases![
    live_queries::only_changes_of_the_read_set_run_the_query,
    live_queries::watch_ends_with_its_reason,
    live_queries::progress_follows_the_results,
    live_queries::quiet_query_gets_periodic_progress,
    live_queries::stream_at_its_limit_leaves_room_for_others: long,
    live_queries::client_that_does_not_read_delays_nobody,
    live_queries::users_get_their_own_results,
    live_queries::last_results_equal_a_get: slow,
    live_queries::tools_show_the_example,
    live_queries::etcd_clients_work_unchanged: compiling slow,
];

/// The key that runs a script of the probe.
pub fn script(steps: &Value) -> String {
    format!("/rpc/probe/run?arg={steps}")
}

fn get(key: &str) -> String {
    script(&json!([{"op": "get", "key": key}]))
}

async fn deploy(ctx: &TestContext, ctl: &Ctl, component: &[u8], flags: &str) -> Result<()> {
    let file = ctx.directory.join("module.wasm");
    std::fs::write(&file, component)?;
    let deploy = ctl.flags(&format!("module deploy {flags}"));
    // A busy host can cause an election at any time.
    eventually("the module is active", async || deploy.succeeds(&[text(&file)]).await)
        .await
        .map(drop)
}

const PROBE_FLAGS: &str = "--grant=/p/ --mount=/rpc/probe/";

async fn start(ctx: &TestContext) -> Result<(Cluster, Ctl, Client)> {
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory).flag("bcrypt-cost", 4);
    let cluster = spec.start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    let client = cluster.client(0);
    Ok((cluster, ctl, client))
}

async fn start_with_probe(ctx: &TestContext) -> Result<(Cluster, Ctl, Client)> {
    let (cluster, ctl, client) = start(ctx).await?;
    deploy(ctx, &ctl, modules::PROBE, PROBE_FLAGS).await?;
    Ok((cluster, ctl, client))
}

async fn evaluations(cluster: &Cluster) -> Result<f64> {
    metric(&cluster.members[0].address, "instar_live_query_evaluations_total").await
}

async fn has_live_queries(cluster: &Cluster, count: f64) -> Result<()> {
    let address = &cluster.members[0].address;
    until("the watchers are counted", async || {
        Ok(metric(address, "instar_live_queries").await? == count)
    })
    .await
}

async fn only_changes_of_the_read_set_run_the_query(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    const WATCHERS: usize = 100;
    let (cluster, ctl, client) = start(&ctx).await?;
    // This watcher starts before the module does.
    let early = Watcher::open(&client, &get("/p/a")).await?;
    let prefix =
        pb::WatchCreateRequest { range_end: "/rpc0".into(), watch_id: 7, ..request("/rpc/") };
    early.stream.create(prefix).await?;
    deploy(&ctx, &ctl, modules::PROBE, PROBE_FLAGS).await?;
    early.gets("[null]").await?;

    let first_two = json!([{"op": "range", "start": "/p/list/", "end": "/p/list0", "limit": 2}]);
    let many_rows =
        json!([{"op": "repeat", "times": 600, "steps": [{"op": "row_get", "key": "r{i}"}]}]);
    let mut watchers = vec![early];
    for key in
        [script(&first_two), script(&many_rows)].into_iter().chain(vec![get("/p/a"); WATCHERS])
    {
        // Any start revision gets the current result.
        let start_revision = [0, 1, i64::MAX, -5][watchers.len() % 4];
        watchers.push(Watcher::resume(&cluster.client(0), &key, start_revision).await?);
    }
    let all_are_current = async || {
        for watcher in &watchers {
            watcher.is_current(&client).await?;
        }
        anyhow::Ok(())
    };
    for key in ["/p/list/b", "/p/list/d", "/p/list/c", "/p/a"] {
        client.put(key, "1").await?;
        all_are_current().await?;
    }
    // The read set is too large to be kept exactly, and this row changes no revision.
    let last_row = json!([{"op": "row_put", "key": "r00000599", "value": "new"}]);
    client.put("/rpc/probe/run", &last_row.to_string()).await?;
    watchers[2].gets(r#"[["new"]]"#).await?;

    let began = std::time::Instant::now();
    let (before, index) = (evaluations(&cluster).await?, client.status().await?.raft_index);
    for round in 0..10 {
        for unread in ["/p/a0", "/p/list/e", "/p/", "/other"] {
            client.put(unread, "1").await?;
        }
        client.put("/p/a", &round.to_string()).await?;
        watchers[0].is_current(&client).await?;
    }
    all_are_current().await?;
    // Each of the four queries also runs about once a second, because it may depend on the time.
    let runs = evaluations(&cluster).await? - before;
    let for_changes = runs - 5.0 * began.elapsed().as_secs_f64();
    ensure!(runs >= 10.0 && for_changes <= 26.0, "{runs} evaluations for 10 changes");
    ensure!(client.status().await?.raft_index < index + 60, "too many entries for 50 puts");
    ensure!(watchers[0].stream.log(|log| log.events(7)) == 0, "a prefix sees results");
    let top = ctl.succeeds("top --once --by method").await?;
    ensure!(top.contains("Watch/LiveQuery"), "{top}");

    // The evaluator ends, and another watcher takes over.
    watchers.remove(0).stream.cancel(0).await?;
    client.put("/p/a", "later").await?;
    watchers[WATCHERS].is_current(&client).await?;
    let clock = Watcher::open(&client, &script(&json!([{"op": "wall_time"}]))).await?;
    let moment = Watcher::open(&client, &script(&json!([{"op": "moment"}]))).await?;
    for watcher in [&clock, &moment] {
        watcher.stream.wait("later times", |log| log.events(0) >= 3).await?;
    }
    has_live_queries(&cluster, WATCHERS as f64 + 4.0).await?;
    drop((watchers, clock, moment));
    has_live_queries(&cluster, 0.0).await?;
    Ok(Verdict::Passed)
}

async fn watch_ends_with_its_reason(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, ctl, client) = start_with_probe(&ctx).await?;
    for (key, reason) in [
        (
            script(&json!([{"op": "reject", "message": "no"}])),
            "code = FailedPrecondition desc = no",
        ),
        (script(&json!([{"op": "trap"}])), "code = Internal"),
        (script(&json!([{"op": "page", "of": 2}])), "more than one page"),
        ("/rpc/probe/run?page=AAAA".to_owned(), "cannot name a page"),
        ("/rpc/probe/run?other".to_owned(), "PROCEDURE?arg=ARGUMENT"),
        ("/rpc/probe/unknown".to_owned(), "unknown"),
    ] {
        Watcher::open(&client, &key).await?.ends_with(reason).await?;
    }
    let config = script(&json!([{"op": "config"}]));
    std::fs::write(ctx.directory.join("config"), "{}")?;
    let ctl = ctl.in_directory(&ctx.directory);
    for (command, reason, remedy) in [
        ("disable probe", "module activate probe", "activate probe"),
        (
            "configure probe --mount=/moved/",
            "no longer mounted",
            "configure probe --mount=/rpc/probe/",
        ),
        ("configure probe --unmount", "no longer mounted", "configure probe --mount=/rpc/probe/"),
    ] {
        let watchers =
            [Watcher::open(&client, &config).await?, Watcher::open(&client, &config).await?];
        watchers[0].stream.create(pb::WatchCreateRequest { watch_id: 7, ..request("/k") }).await?;
        watchers[0].stream.wait("the ordinary watcher", |log| log.created.len() == 2).await?;
        ctl.succeeds(&format!("module {command}")).await?;
        for watcher in &watchers {
            watcher.ends_with(reason).await?;
        }
        let again = Watcher::open(&client, &config).await?;
        client.put("/k", "v").await?;
        watchers[0].stream.wait("the stream's other watcher", |log| log.events(7) == 1).await?;
        let is_mounted = command == "disable probe";
        if is_mounted {
            again.ends_with(reason).await?;
        }
        has_live_queries(&cluster, 0.0).await?;
        ctl.succeeds(&format!("module {remedy}")).await?;
        // Without the mount, the watch was an ordinary one.
        if !is_mounted {
            again.gets(r#"[""]"#).await?;
        }
    }
    let watcher = Watcher::open(&client, &config).await?;
    watcher.gets(r#"[""]"#).await?;
    ctl.succeeds("module configure probe --config=config").await?;
    watcher.gets(r#"["{}"]"#).await?;
    Ok(Verdict::Passed)
}

/// Requests progress right after each put, which is when the query is still running.
async fn progress_follows_the_results(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, _, client) = start_with_probe(&ctx).await?;
    let steps = json!([{"op": "repeat", "times": 200, "steps": [{"op": "get", "key": "/p/a"}]}]);
    let watcher = Watcher::resume(&client, &script(&steps), i64::MAX).await?;
    for round in 1..=30 {
        let value = format!("round {round}.");
        let revision = client.put("/p/a", &value).await?.header.context("no header")?.revision;
        watcher.stream.request_progress().await?;
        watcher.stream.wait("progress", |log| log.progress.len() == round).await?;
        watcher.stream.log(|log| {
            let [.., result, progress] = &log.responses[..] else { anyhow::bail!("{log:?}") };
            let kv = result.events.first().and_then(|it| it.kv.as_ref()).context("no result")?;
            ensure!(
                String::from_utf8_lossy(&kv.value).contains(&value),
                "{result:?} before {progress:?}"
            );
            ensure!(
                kv.mod_revision == revision && log.progress[round - 1] == revision,
                "{progress:?}"
            );
            Ok(())
        })?;
    }
    Ok(Verdict::Passed)
}

async fn quiet_query_gets_periodic_progress(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = ClusterSpec::new(Program::Instar, 1, &ctx.directory);
    let cluster = spec.flag("watch-progress-notify-interval", "100ms").start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    deploy(&ctx, &ctl, modules::PROBE, PROBE_FLAGS).await?;
    let client = cluster.client(0);
    let create = pb::WatchCreateRequest { progress_notify: true, ..request(&get("/p/a")) };
    let stream = WatchStream::open_with(&client, create, true, false).await?;
    stream.wait("the first result", |log| log.events(0) == 1).await?;
    let revision = client.put("/other", "1").await?.header.context("no header")?.revision;
    let is_progress = |it: &pb::WatchResponse| {
        it.events.is_empty() && it.header.as_ref().is_some_and(|it| it.revision == revision)
    };
    stream.wait("progress", |log| log.responses.iter().any(is_progress)).await?;
    ensure!(stream.log(|log| log.events(0) == 1 && !log.responses.iter().any(|it| it.canceled)));
    Ok(Verdict::Passed)
}

async fn stream_at_its_limit_leaves_room_for_others(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    // A stream may have 50,000 queries, and a query counts once more for each 4 KiB of its key.
    const WEIGHT: usize = 100;
    // The event that the watchers share has the key too, and counts about as much as one watcher.
    const ADMITTED: usize = 50_000 / WEIGHT - 1;
    let (cluster, _, client) = start_with_probe(&ctx).await?;
    let key = format!("/rpc/probe/run?arg=[{}]", " ".repeat((WEIGHT - 1) * 4096));
    let create = pb::watch_request::RequestUnion::CreateRequest(request(&key));
    let requests = vec![pb::WatchRequest { request_union: Some(create) }; ADMITTED + 1];
    let mut full =
        cluster.client(0).watch.watch(futures_util::stream::iter(requests)).await?.into_inner();
    let mut created = 0;
    while created <= ADMITTED {
        let response = full.message().await?.context("the stream has ended")?;
        if response.canceled {
            ensure!(response.cancel_reason.contains("too many live queries"), "{response:?}");
            break;
        }
        created += usize::from(response.created);
    }
    ensure!(created == ADMITTED, "{created} watchers were created");
    Watcher::open(&client, &get("/p/a")).await?.gets("[null]").await?;
    Ok(Verdict::Passed)
}

/// The first watcher evaluates the query for both.
async fn client_that_does_not_read_delays_nobody(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    const PUTS: usize = 100;
    let (cluster, _, client) = start_with_probe(&ctx).await?;
    let create = pb::watch_request::RequestUnion::CreateRequest(request(&get("/p/a")));
    let requests = futures_util::stream::iter([pb::WatchRequest { request_union: Some(create) }]);
    let mut slow = cluster.client(0).watch.watch(requests).await?.into_inner();
    ensure!(slow.message().await?.is_some_and(|it| it.created));
    let watcher = Watcher::open(&client, &get("/p/a")).await?;
    for round in 0..PUTS {
        client.put("/p/a", &format!("{round:03}").repeat(50_000)).await?;
        watcher.is_current(&client).await?;
    }
    let (_, last) = watcher.results()?.pop().context("no result")?;
    let mut received = 1;
    while slow.message().await?.context("it has ended")?.events[0]
        .kv
        .as_ref()
        .is_none_or(|it| it.value != last)
    {
        received += 1;
    }
    ensure!(received < PUTS, "all {received} results were queued");
    Ok(Verdict::Passed)
}

async fn users_get_their_own_results(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, ctl, client) = start_with_probe(&ctx).await?;
    let key = script(&json!([{"op": "get", "key": "/p/a"}, {"op": "caller"}]));
    for user in [ROOT.0, "ann", "bob", "eve"] {
        client.add_user(user, ROOT.1).await?;
    }
    for grant in [
        "ann read /p/a",
        "bob read /p/a",
        "ann read /rpc/probe/run",
        "bob read /rpc/probe/run",
        "eve read /rpc/probe/run",
    ] {
        ctl.flags("role grant-permission").succeeds(grant).await?;
    }
    let anonymous = Watcher::open(&client, &key).await?;
    anonymous.is_current(&client).await?;
    ctl.succeeds("auth enable").await?;
    ensure!(anonymous.stream.ended().await?.message().contains("authentication has been enabled"));
    let root = ctl.as_user(ROOT.0, ROOT.1);
    let watch = async |user| {
        let client = client.as_user(user, ROOT.1).await?;
        anyhow::Ok((Watcher::open(&client, &key).await?, client))
    };
    let ((ann, as_ann), (bob, as_bob)) = (watch("ann").await?, watch("bob").await?);
    watch("eve").await?.0.ends_with("permission denied").await?;
    root.succeeds("put /p/a 1").await?;
    // The result names the caller's roles.
    root.succeeds("user grant-role ann eve").await?;
    ann.is_current(&as_ann).await?;
    bob.is_current(&as_bob).await?;

    root.succeeds("role revoke-permission bob /p/a").await?;
    root.succeeds("put /p/a secret").await?;
    bob.ends_with("permission denied").await?;
    let has_secret = |log: &mut Log| {
        results(log, 0).iter().any(|(_, it)| String::from_utf8_lossy(it).contains("secret"))
    };
    ensure!(!bob.stream.log(has_secret), "a revoked permission was used");
    ann.is_current(&as_ann).await?;
    // This watcher becomes a live query later.
    root.succeeds("role grant-permission ann read /later/ --prefix").await?;
    let early = Watcher::open(&as_ann, "/later/run?arg=[]").await?;
    root.succeeds("module configure probe --mount=/later/").await?;
    early.gets("[]").await?;
    root.succeeds("user delete ann").await?;
    ensure!(early.stream.ended().await?.message().contains("its user has been deleted"));
    Ok(Verdict::Passed)
}
