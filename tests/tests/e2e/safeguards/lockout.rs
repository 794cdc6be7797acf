//! State machines whose permission rules would lock out root.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::ctl::Ctl;
use tests::needs_instar;

use super::component_file;

/// Uploads and prepares one mode of the hostile KV state machine, and returns its digest.
async fn prepared(ctx: &TestContext, ctl: &Ctl, mode: &str) -> Result<String> {
    let file = component_file(&ctx.directory, mode, &hostile::kv(mode))?;
    let printed = ctl.succeeds(&["machine", "put", &file]).await?;
    let digest = printed.split_whitespace().find(|word| word.starts_with("sha256:"));
    let digest = digest.with_context(|| format!("no digest in: {printed}"))?;
    ctl.succeeds(&["machine", "prepare", digest]).await?;
    Ok(digest.to_owned())
}

/// While authentication is enabled, such a state machine cannot be activated. If it was activated
/// earlier, only root can roll it back, even though the state machine itself would reject root's
/// login.
pub async fn root_is_never_locked_out(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory).flag("bcrypt-cost", 4);
    let mut cluster = plan.start().await?;
    let anonymous = Ctl::instarctl()?.of(&cluster.members[0]);
    let (root, app) = (anonymous.as_user("root", "r"), anonymous.as_user("app", "a"));
    anonymous.succeeds(&["user", "add", "app:a"]).await?;
    anonymous.succeeds(&["user", "add", "root:r"]).await?;
    anonymous.succeeds(&["user", "grant-role", "root", "root"]).await?;
    let no_admin = prepared(&ctx, &anonymous, "no-admin").await?;
    let no_users = prepared(&ctx, &anonymous, "no-users").await?;

    anonymous.succeeds(&["machine", "activate", &no_users]).await?;
    anonymous.succeeds(&["auth", "enable"]).await?;
    let rejection = root.fails(&["machine", "finalise"], "nobody may").await?;
    let rejection = rejection.stdout + &rejection.stderr;
    ensure!(!rejection.contains("\nError: forged"), "{rejection}");
    // After a restart, the previous state machine must be compiled again.
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    anonymous.fails(&["machine", "rollback"], "user name is empty").await?;
    app.fails(&["machine", "rollback"], "user name is empty").await?;
    root.succeeds(&["machine", "list"]).await?;
    root.succeeds(&["machine", "rollback"]).await?;

    for digest in [&no_admin, &no_users] {
        root.fails(&["machine", "activate", digest], "would not let you administer").await?;
    }
    root.succeeds(&["auth", "disable"]).await?;
    Ok(Verdict::Passed)
}
