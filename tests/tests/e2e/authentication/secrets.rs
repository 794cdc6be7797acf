//! Passwords and tokens never appear in a member's logs or files.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;

use super::{ALICE, ENABLE, change_password, grant_role, plan, user_add};
use crate::raw::http_with;

/// The passwords to search for: Alice's, root's, Alice's new one, and a wrong one.
const PASSWORDS: [&str; 4] = ["canary-first", "canary-root", "canary-second", "canary-wrong"];
/// A control value that is stored in the same files. Finding it shows that the search works.
const VALUE: &str = "canary-value";

/// Searches the files under `directory` recursively, and records which secret is in which file.
fn find_secrets(directory: &Path, secrets: &[&str], into: &mut Vec<String>) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            find_secrets(&path, secrets, into)?;
            continue;
        }
        let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
        // All secrets are ASCII, so the lossy conversion preserves them.
        let text = String::from_utf8_lossy(&bytes);
        let written = secrets.iter().filter(|secret| text.contains(**secret));
        into.extend(written.map(|secret| format!("{secret} in {}", path.display())));
    }
    Ok(())
}

pub async fn secrets_are_never_written_to_disk(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "only Instar guarantees this");
    let [first, root, second, wrong] = PASSWORDS;
    let mut cluster = plan(&ctx, 3).flag("log-level", "debug").start().await?;
    let client = cluster.client(0);
    for call in
        [user_add(("root", root)), grant_role("root", "root"), user_add((ALICE.0, first)), ENABLE]
    {
        call.send(&client).await.with_context(|| format!("{call:?}"))?;
    }
    let mut tokens = vec![client.authenticate(ALICE.0, first).await?];
    let administrator = client.as_user("root", root).await?;
    change_password((ALICE.0, second)).send(&administrator).await?;
    // Cover every member, gRPC and the gateway, and the error paths.
    for member in &cluster.members {
        let client = member.client();
        ensure!(
            client.authenticate(ALICE.0, wrong).await.is_err(),
            "a wrong password was accepted"
        );
        let token = client.authenticate(ALICE.0, second).await?;
        let rejected = client.with_token(&token).put("other", VALUE).await;
        ensure!(rejected.is_err(), "Alice could write without a role");
        ensure!(client.with_token(&tokens[0]).get("k").await.is_err(), "an old token was accepted");
        let body = format!(r#"{{"name":"alice","password":"{second}"}}"#);
        let path = "/v3/auth/authenticate";
        let response = http_with(&member.address, "POST", path, &[], &body).await?;
        let response: serde_json::Value = serde_json::from_str(&response.body)?;
        let by_gateway = response["token"].as_str().context("no token")?.to_owned();
        let headers = [("Authorization", by_gateway.as_str())];
        let path = "/v3/kv/range";
        let rejected =
            http_with(&member.address, "POST", path, &headers, r#"{"key":"aw=="}"#).await?;
        ensure!(rejected.body.contains("permission denied"), "{rejected:?}");
        tokens.extend([token, by_gateway]);
    }
    administrator.put("k", VALUE).await?;
    for member in &mut cluster.members {
        member.terminate().await?;
    }
    let mut secrets: Vec<&str> = PASSWORDS.to_vec();
    secrets.extend(tokens.iter().map(String::as_str));
    let (mut leaks, mut controls) = (Vec::new(), Vec::new());
    find_secrets(&ctx.directory, &secrets, &mut leaks)?;
    find_secrets(&ctx.directory, &[VALUE], &mut controls)?;
    ensure!(leaks.is_empty(), "secrets on disk: {}", leaks.join(", "));
    ensure!(controls.len() >= cluster.members.len(), "too few control values found: {controls:?}");
    Ok(Verdict::Passed)
}
