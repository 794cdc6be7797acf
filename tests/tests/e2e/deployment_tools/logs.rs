//! The log lines that Bitnami's entrypoint and operators' alerts match on.

use std::fs;
use std::os::unix::fs::symlink;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Member, free_port, instarctl};
use tests::ctl::Ctl;
use tests::wait::until;

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const REPLACED: &str = "ignored streaming request; ID mismatch";
const OTHER_CLUSTER: &str = r#""error":"cluster ID mismatch""#;
const FATAL: &str = r#""level":"fatal""#;

/// Waits for `text` in the log, and checks that none of the other texts is there. The entrypoint
/// keeps the data directory only after `CONNECTED`.
async fn expect_only(member: &Member, text: &str) -> Result<()> {
    until(text, async || Ok(member.log().contains(text))).await?;
    let log = member.log();
    for other in [CONNECTED, REMOVED, REPLACED, OTHER_CLUSTER, FATAL] {
        ensure!(other == text || !log.contains(other), "{other} beside {text}: {log}");
    }
    Ok(())
}

/// Before each start on an existing volume, Bitnami's entrypoint runs the server until it logs
/// whether it is still a member.
pub async fn bitnami_learns_whether_a_member_belongs(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    cluster.wait_equal().await?;
    let id = cluster.id(0, 2).await?;
    cluster.members[2].terminate().await?;
    cluster.members[2].spawn()?;
    expect_only(&cluster.members[2], CONNECTED).await?;

    cluster.members[2].kill();
    cluster.remove(0, id).await?;
    for member in &cluster.members[..2] {
        until("the removal is applied", async || Ok(member.log().contains("removed member")))
            .await?;
    }
    cluster.members[2].spawn()?;
    expect_only(&cluster.members[2], REMOVED).await?;
    cluster.members[2].kill();

    // A new member whose URL leads to an existing one.
    let follower = 1 - cluster.leader().await?;
    let url = cluster.members[follower].peer_url().replace("127.0.0.1", "localhost");
    let client = cluster.client(follower);
    until("a member is added", async || Ok(client.member_add(&url, true).await.is_ok())).await?;
    let is_logged = |member: &Member| member.log().contains(REPLACED);
    until(REPLACED, async || Ok(is_logged(&cluster.members[follower]))).await?;

    // The other members start again as a new cluster.
    for member in &mut cluster.members[..2] {
        member.kill();
        fs::remove_dir_all(&member.data_directory)?;
        member.flags.push("--initial-cluster-token=another".into());
    }
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    expect_only(&cluster.members[2], OTHER_CLUSTER).await?;
    Ok(Verdict::Passed)
}

/// Commands, each with a part of the line that it causes. The first ones are how Bitnami's
/// entrypoint enables authentication.
const CHANGES: &[(&str, &str)] = &[
    ("user add root --interactive=false", r#""msg":"added a user","user-name":"root""#),
    (
        "user grant-role root root",
        r#"a role to a user","user-name":"root","added-role-name":"root""#,
    ),
    ("auth enable", r#""msg":"enabled authentication""#),
    ("role add r", r#""msg":"created a role","role-name":"r""#),
    ("role grant-permission r read a b", r#""permission-name":"READ","key":"a","range-end":"b""#),
    (
        "role revoke-permission r a b",
        r#""revoked a permission on range","role-name":"r","key":"a""#,
    ),
    ("user add u --interactive=false", r#""by":"root""#),
    ("user passwd u --interactive=false", r#""changed a password of a user","user-name":"u""#),
    ("user grant-role u r", r#""user-name":"u","added-role-name":"r""#),
    ("user revoke-role u r", r#"from a user","user-name":"u","revoked-role-name":"r""#),
    ("user delete u", r#""msg":"deleted a user","user-name":"u""#),
    ("role delete r", r#""msg":"deleted a role","role-name":"r""#),
    ("auth disable", r#""msg":"disabled authentication""#),
    ("compaction 2", r#""msg":"finished scheduled compaction","compact-revision":2,"took":"#),
    ("defrag", r#""msg":"finished defragment""#),
    ("snapshot save backup.db", r#""successfully sent database snapshot to client","total-bytes""#),
];

pub async fn changes_are_logged(ctx: TestContext) -> Result<Verdict> {
    let spec = ClusterSpec::new(ctx.subject, 1, &ctx.directory);
    let mut cluster = spec.flag("bcrypt-cost", 4).flag("snapshot-count", 10).start().await?;
    let etcdctl = ctx.directory.join("etcdctl");
    symlink(instarctl()?, &etcdctl)?;
    let member = &cluster.members[0];
    let is_logged = async |text: &str| until(text, async || Ok(member.log().contains(text))).await;
    let etcdctl = Ctl::new(etcdctl).of(member).in_directory(&member.log_path.with_file_name(""));
    member.client().put("k", "v").await?;
    let mut user = "";
    for (command, line) in CHANGES {
        etcdctl.with_input("s3cret\n").succeeds(&format!("{user}{command}")).await?;
        is_logged(line).await?;
        match *command {
            "auth enable" => user = "--user=root:s3cret ",
            "auth disable" => user = "",
            _ => {}
        }
    }
    ensure!(!etcdctl.run("user delete nobody").await?.succeeded());
    is_logged("saved snapshot").await?;
    // Bitnami and kubespray restore with etcdctl, as etcd 3.5 allowed.
    etcdctl.succeeds("snapshot restore backup.db --data-dir restored").await?;

    let learner = cluster.grow(0, true).await?;
    let (id, client) = (cluster.id(0, learner).await?, cluster.client(0));
    cluster.promote(0, id).await?;
    let absent = cluster.add(0, true).await?;
    let absent = cluster.id(0, absent).await?;
    let moved = format!("http://127.0.0.1:{}", free_port());
    let update = async || match client.members().await? {
        all if all.iter().any(|member| member.peer_ur_ls.contains(&moved)) => Ok(()),
        _ => client.member_update(absent, vec![moved.clone()]).await.map(drop),
    };
    cluster.members[0].retry_until_ok(update).await?;
    cluster.remove(0, absent).await?;
    for field in [
        format!(r#""promoted-member-id":"{id:x}""#),
        format!(r#""added-peer-id":"{absent:x}""#),
        format!(r#""updated-remote-peer-id":"{absent:x}""#),
        format!(r#""removed-remote-peer-id":"{absent:x}""#),
    ] {
        until(&field, async || Ok(cluster.members[0].log().contains(&field))).await?;
    }
    let log = cluster.members[0].log();
    // A hash, and its base64. A shorter text could be part of the directory's random name.
    for hidden in ["s3cret", "$2a$", "$2b$", "JDJhJD", "JDJiJD", "nobody"] {
        ensure!(!log.contains(hidden), "{hidden} is in the log: {log}");
    }
    Ok(Verdict::Passed)
}
