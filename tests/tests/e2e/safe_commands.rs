//! Commands that must not drop input, nor report success for work that they have not done.

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tests::case::{Case, TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::wait::until;
use tests::{needs_etcd, needs_instar};

use crate::safe_commands;

pub const CASES: &[Case] = &tests::cases![
    safe_commands::txn_does_what_etcdctl_does_or_refuses: long,
    safe_commands::mirror_asks_about_extra_keys,
    safe_commands::prefix_with_a_wildcard_is_refused,
    safe_commands::doctor_tells_servers_with_one_id_from_aliases,
];

const WORDS: [&str; 9] =
    ["a", "b", "a\u{3000}b", "é\u{a0}x", "\"a b\"", "'a b'", "\"\\xff\\n\"", "a\"b", "a'b"];
/// What etcdctl drops or reinterprets, at the end of a line.
const MISTAKES: [&str; 5] = [" x y", " 'x", " \"x\"y z", "\u{3000}", "\n\n\nput late 1"];

/// Returns a script, and whether it has a mistake.
fn script(random: &mut StdRng) -> (String, bool) {
    let mut pick = |from: &[&'static str]| *from.choose(random).expect("not empty");
    let compare =
        pick(&["", "value(\"a\") = \"0\"\n", "mod(\"b\")  <  \"1\"\n", "ver(\"é\") = \"0\"\r\n"]);
    let [success, failure] = [(); 2].map(|()| {
        let (space, key) = (pick(&[" ", "\t", "  "]), pick(&WORDS));
        match pick(&["put", "put", "del", "get"]) {
            "put" => format!("put{space}{key}{space}{}", pick(&WORDS)),
            other => format!("{other}{space}{key}{}", pick(&["", " --prefix"])),
        }
    });
    let mistake = pick(&MISTAKES);
    let mistake = if random.random_ratio(1, 4) { mistake } else { "" };
    (format!("{compare}\n{success}\n\n{failure}{mistake}\n\n"), !mistake.is_empty())
}

async fn txn_does_what_etcdctl_does_or_refuses(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let cluster = ClusterSpec::new(Program::Etcd, 1, &ctx.directory).start().await?;
    let (client, mut random) = (cluster.client(0), StdRng::seed_from_u64(ctx.seed));
    let [ours, theirs] = [Ctl::instarctl()?, Ctl::etcdctl()?].map(|it| it.of(&cluster.members[0]));
    let run = async |ctl: &Ctl, script: &str| {
        theirs.succeeds(&["del", "", "--prefix"]).await?;
        client.put("a", "0").await?;
        client.put("b", "0").await?;
        let output = ctl.with_input(script).run("txn --hex").await?;
        anyhow::Ok((
            output.succeeded(),
            output.stdout,
            theirs.succeeds(&["get", "", "--prefix", "--hex"]).await?,
        ))
    };
    let (.., unchanged) = run(&ours, "\n\n\n").await?;
    for _ in 0..30 {
        let (script, has_mistake) = script(&mut random);
        let expected = if has_mistake {
            (false, String::new(), unchanged.clone())
        } else {
            run(&theirs, &script).await?
        };
        let got = run(&ours, &script).await?;
        ensure!(got == expected, "{script:?}: {got:?} instead of {expected:?}");
    }
    Ok(Verdict::Passed)
}

async fn mirror_asks_about_extra_keys(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (client, address) = (cluster.client(0), &cluster.members[0].address);
    let ctl = Ctl::instarctl()?.env("ETCDCTL_ENDPOINTS", address);
    let mirror = ctl.flags(&["make-mirror", "--prefix=from/", address]);
    client.put("from/a", "").await?;
    client.put("to/gone", "").await?;
    let keys = async || {
        let found = client.range(prefix("to/")).await?.kvs;
        anyhow::Ok(Vec::from_iter(found.into_iter().map(|pair| pair.key)))
    };
    mirror.fails("--dest-prefix=to/", r#"such as "to/gone""#).await?;
    mirror.fails("--no-dest-prefix --prune", "could delete keys of the source").await?;
    mirror.fails("--dest-prefix=to/ --prefix=typo/ --prune", "would delete all 1").await?;
    mirror.fails("--keep-extra", "its own writes").await?;
    ensure!(keys().await? == ["to/gone"]);
    for (choice, expected) in [("--keep-extra", &["to/a", "to/gone"][..]), ("--prune", &["to/a"])] {
        let mut running = mirror.spawn(&["--dest-prefix=to/", choice])?;
        until(choice, async || Ok(keys().await? == expected)).await?;
        running.kill().await?;
    }
    Ok(Verdict::Passed)
}

async fn prefix_with_a_wildcard_is_refused(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts().of(&cluster.members[0]);
    ctl.fails(&["module", "install", "ttl", "--grant", "/a/ "], r#"write "/a/""#).await?;
    let ctl = ctl.with_input("rules: [{prefix: /a/*, ttl: 1m}]");
    ctl.fails("module install ttl --grant /a/ --config -", r#"no wildcard: write "/a/""#).await?;
    Ok(Verdict::Passed)
}

async fn doctor_tells_servers_with_one_id_from_aliases(ctx: TestContext) -> Result<Verdict> {
    let mut clusters = Vec::new();
    let mut peer_url = None;
    for name in ["first", "second"] {
        let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join(name)).prepare()?;
        // The IDs come from the advertised peer URL.
        let member = &mut cluster.members[0];
        let url = peer_url.get_or_insert(member.peer_url());
        member.set_flag("initial-advertise-peer-urls", &*url);
        member.set_flag("initial-cluster", &format!("{}={url}", member.name));
        member.set_flag("initial-cluster-token", "same");
        cluster.start_all().await?;
        clusters.push(cluster);
    }
    let [first, second] = [0, 1].map(|at| clusters[at].members[0].address.clone());
    for (other, is_reported) in [(second, true), (format!("http://{first}"), false)] {
        let output = Ctl::instarctl()?.at(&format!("{first},{other}")).run("doctor").await?;
        ensure!(output.stdout.contains("with one member ID") == is_reported, "{output:?}");
    }
    Ok(Verdict::Passed)
}
