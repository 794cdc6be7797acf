//! Machines whose permission rules would lock root out.

use anyhow::{Context, Result, ensure};
use tests::case::{Scene, Verdict};
use tests::cluster::Plan;

use super::{Ctl, component_file, only_instar};

/// Puts and prepares a mode of the hostile KV machine, and gives its digest.
async fn prepared(scene: &Scene, ctl: &Ctl, mode: &str) -> Result<String> {
    let file = component_file(&scene.directory, mode, &hostile::kv(mode))?;
    let printed = ctl.succeeds(&["machine", "put", &file]).await?;
    let digest = printed.split_whitespace().find(|word| word.starts_with("sha256:"));
    let digest = digest.with_context(|| format!("no digest in: {printed}"))?;
    ctl.succeeds(&["machine", "prepare", digest]).await?;
    Ok(digest.to_owned())
}

/// While authentication is on, such a machine is not activated. One that was activated before can be rolled back by root, and by
/// nobody else, although it would not even let root log in.
pub async fn root_is_never_locked_out(scene: Scene) -> Result<Verdict> {
    if !scene.is_instar() {
        return only_instar();
    }
    let plan = Plan::new(scene.subject, 1, &scene.directory).flag("bcrypt-cost", 4);
    let mut cluster = plan.start().await?;
    let nobody = Ctl::of(&cluster.members[0]);
    let (root, app) = (nobody.as_user("root:r"), nobody.as_user("app:a"));
    nobody.succeeds(&["user", "add", "app:a"]).await?;
    nobody.succeeds(&["user", "add", "root:r"]).await?;
    nobody.succeeds(&["user", "grant-role", "root", "root"]).await?;
    let no_admin = prepared(&scene, &nobody, "no-admin").await?;
    let no_users = prepared(&scene, &nobody, "no-users").await?;

    nobody.succeeds(&["machine", "activate", &no_users]).await?;
    nobody.succeeds(&["auth", "enable"]).await?;
    let refusal = root.fails(&["machine", "finalise"], "nobody may").await?;
    ensure!(!refusal.contains("\nError: forged"), "{refusal}");
    // The previous machine has to be compiled again.
    cluster.members[0].kill();
    cluster.members[0].start().await?;
    nobody.fails(&["machine", "rollback"], "user name is empty").await?;
    app.fails(&["machine", "rollback"], "user name is empty").await?;
    root.succeeds(&["machine", "list"]).await?;
    root.succeeds(&["machine", "rollback"]).await?;

    for digest in [&no_admin, &no_users] {
        root.fails(&["machine", "activate", digest], "would not let you administer").await?;
    }
    root.succeeds(&["auth", "disable"]).await?;
    Ok(Verdict::Passed)
}
