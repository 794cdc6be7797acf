//! A release's member with its built-in state machine, lease holders, standard modules and a module's
//! previous version, and an export of its keys: how they are recorded, and what the current version
//! must do with them.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, everything};
use tests::cluster::Member;
use tests::ctl::{Ctl, ROOT};
use tests::{needs_instar, needs_program};

use super::list::{BACKUP, DATA, HOLDERS_ARCHIVE, HOLDERS_EXPECTED, Release};
use super::{contents, digest, files, finalise, must_replay};
use crate::backups::fixture;
use crate::tenants::refusal;
use crate::upgrades::version::Version::Released;
use crate::upgrades::version::{held, plan, release, released};

const EXPORT: &str = "keys.jsonl";
const PASSWORD: &str = "theirs";
/// Alice's lease, whose only key a module has attached.
const LEASE: i64 = 7;
const SET_UP: [&str; 14] = [
    "role add callers",
    "role grant-permission callers readwrite /app/ --prefix",
    "user add alice:theirs",
    "user add bob:theirs",
    "user grant-role alice callers",
    "user grant-role bob callers",
    "module deploy directory.wasm --grant /app/ --grant /derived/ --allow-role callers",
    "module deploy next.wasm --fuel 20000000",
    "module install counter --grant /counters/ --mount /rpc/counter/",
    "module install counter --as tickets --grant /tickets/",
    "module install queue",
    "module disable queue",
    "put /app/text value",
    "auth enable",
];

pub async fn release_writes_its_holders(ctx: TestContext) -> Result<Verdict> {
    let release = release()?;
    if !release.has_holders() {
        return Ok(Verdict::Skipped("the release records no lease holders".to_owned()));
    }
    let mut cluster = Released.prepare(&plan(&ctx, 1, "cluster"))?;
    cluster.start_all().await?;
    let directory = fs::read(released()?.join("directory-module.wasm"))?;
    fs::write(ctx.directory.join("directory.wasm"), &directory)?;
    // An empty custom section makes another version.
    fs::write(ctx.directory.join("next.wasm"), [&directory[..], b"\0\x02\x012"].concat())?;
    let ctl = Released.ctl(&cluster.members[0])?.in_directory(&ctx.directory).with_long_timeouts();
    ctl.succeeds(&format!("user add {}:{}", ROOT.0, ROOT.1)).await?;
    for command in SET_UP {
        ctl.succeeds(command).await?;
    }
    // As in `record`, this copy later stands for a state file that a power failure has set back.
    let state = cluster.members[0].data_directory.join("member/state.redb");
    let earlier = ctx.directory.join("earlier.redb");
    cluster.members[0].terminate().await?;
    fs::copy(&state, &earlier)?;

    cluster.start_all().await?;
    fixture::log_in(&mut cluster).await?;
    let member = &mut cluster.members[0];
    let (root, ctl) = (member.client(), Released.ctl(member)?.in_directory(&ctx.directory));
    let alice = root.as_user("alice", PASSWORD).await?;
    alice.grant(LEASE, 7_200).await?;
    alice.call("directory", "reserve", &format!("{LEASE:x}")).await?;
    alice.put("/app/lines", "two\nlines").await?;
    root.call_json("tickets", "add", json!({ "key": "/tickets/next" })).await?;
    must_stay_with_its_holder(&root).await?;
    ctl.succeeds(&["export", "/app/", EXPORT]).await?;
    ctl.save(&ctx.directory.join(BACKUP)).await?;
    let contents = report(&root).await?;
    member.terminate().await?;
    let expected = json!({ "digest": digest(member).await?, "contents": contents });
    fs::copy(&earlier, &state)?;
    fs::rename(&member.data_directory, ctx.directory.join(DATA))?;
    release.pack(HOLDERS_ARCHIVE, &ctx.directory, &[DATA, BACKUP, EXPORT]).await?;
    fs::write(release.folder().join(HOLDERS_EXPECTED), format!("{expected:#}\n"))?;
    Ok(Verdict::Passed)
}

async fn report(client: &Client) -> Result<Value> {
    let (keys, components) = (contents::keys(client).await?, contents::components(client).await?);
    Ok(json!({ "keys": keys, "components": components }))
}

async fn must_stay_with_its_holder(root: &Client) -> Result<()> {
    let refused = refusal(root.as_user("bob", PASSWORD).await?.revoke(LEASE).await);
    ensure!(refused == "etcdserver: permission denied", "{refused}");
    let renewed = root.as_user("alice", PASSWORD).await?.keep_alive(LEASE).await?;
    ensure!(renewed.ttl > 0, "the holder cannot renew the lease");
    Ok(())
}

pub async fn lease_holders_module_versions_and_export_of_a_release_are_kept(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut releases = Release::all()?;
    releases.retain(Release::has_holders);
    ensure!(!releases.is_empty(), "no release records lease holders");
    for release in releases {
        must_open(&ctx, &release).await.with_context(|| release.name().to_owned())?;
    }
    Ok(Verdict::Passed)
}

async fn must_open(ctx: &TestContext, release: &Release) -> Result<()> {
    let expected = release.expected(HOLDERS_EXPECTED)?;
    let mut original = plan(ctx, 1, release.name()).prepare()?;
    let member = &mut original.members[0];
    release.unpack(HOLDERS_ARCHIVE, files(member)).await?;
    fs::rename(files(member).join(DATA), &member.data_directory)?;
    must_replay(member, &expected).await?;
    let directory = files(member).to_owned();
    let restored = held(ctx, 1, &format!("{}-restored", release.name()))?;
    Ctl::instarctl()?.restore_exactly(&restored, &directory.join(BACKUP)).await?;

    for mut cluster in [original, restored] {
        cluster.start_all().await?;
        fixture::log_in(&mut cluster).await?;
        let member = &cluster.members[0];
        let contents = report(&member.client()).await?;
        ensure!(contents == expected["contents"], "the member has {contents}");
        must_stay_with_its_holder(&member.client()).await?;
        finalise(member).await?;
        must_stay_with_its_holder(&member.client()).await?;
        let ctl = Ctl::instarctl()?.of(member).in_directory(&directory).with_long_timeouts();
        ctl.succeeds("module rollback directory --yes").await?;
        must_import(member, &ctl).await?;
    }
    Ok(())
}

async fn must_import(member: &Member, ctl: &Ctl) -> Result<()> {
    let client = member.client();
    let values = async || {
        let kvs = client.range(everything()).await?.kvs.into_iter();
        anyhow::Ok(Vec::from_iter(kvs.map(|it| (it.key, it.value))))
    };
    let before = values().await?;
    client.delete("/app/", "/app0").await?;
    ctl.succeeds(&["import", EXPORT]).await?;
    ensure!(values().await? == before, "the import has not restored the keys");
    Ok(())
}
