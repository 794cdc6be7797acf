//! Who may call and query a module, and what a query may return to them.

use anyhow::{Result, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::READY_TIMEOUT;
use tests::ctl::Ctl;
use tests::needs_instar;
use tonic::Code;

use super::{fails, with_probe};
use crate::raw;

const DENIED: &[&str] = &["permission denied"];

/// Turns authentication on, with one user per role. Its name and password are the role.
async fn enable_auth(ctl: &Ctl, roles: &[&str]) -> Result<()> {
    for name in roles.iter().chain(&["root"]) {
        ctl.succeeds(&format!("role add {name}")).await?;
        ctl.succeeds(&format!("user add {name}:{name}")).await?;
        ctl.succeeds(&format!("user grant-role {name} {name}")).await?;
    }
    ctl.succeeds("auth enable").await.map(drop)
}

/// Calls and queries a procedure through gRPC and HTTP, and expects the same outcome from each.
async fn expect(address: &str, token: Option<&str>, procedure: &str, code: Code) -> Result<()> {
    let client = Client::new(address);
    let client = token.map_or_else(|| client.clone(), |token| client.with_token(token));

    let headers: Vec<_> = token.iter().map(|token| ("Authorization", *token)).collect();
    let status = match code {
        Code::Ok => "200",
        Code::PermissionDenied => "403",
        _ => "400",
    };
    for route in ["modules", "queries"] {
        let path = format!("/instar/v1/{route}/probe/{procedure}");
        let response = raw::http_with(address, "POST", &path, &headers, "[]").await?;
        ensure!(response.status == status, "{path}: expected {status}: {response:?}");
    }
    let called = client.call("probe", procedure, "[]").await.map(drop);
    let queried = client.query_json("probe", procedure, json!([]), READY_TIMEOUT).await.map(drop);
    for result in [called, queried] {
        let found = result.as_ref().map_or_else(|status| status.code(), |()| Code::Ok);
        ensure!(found == code, "expected {code:?}: {result:?}");
    }
    Ok(())
}

pub async fn permissions_apply_per_role_and_procedure(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, ctl) = with_probe(&ctx, 1, "--allow-role app:run1,run2 --allow-role ops").await?;
    enable_auth(&ctl, &["app", "ops", "guest"]).await?;
    let (address, client) = (&cluster.members[0].address, cluster.client(0));
    expect(address, None, "run1", Code::InvalidArgument).await?;
    for (user, procedure, code) in [
        ("app", "run1", Code::Ok),
        ("app", "run2", Code::Ok),
        ("app", "run3", Code::PermissionDenied),
        ("ops", "run3", Code::Ok),
        ("guest", "run1", Code::PermissionDenied),
        ("root", "run3", Code::Ok),
    ] {
        let token = client.authenticate(user, user).await?;
        let checked = expect(address, Some(&token), procedure, code).await;
        checked.map_err(|error| error.context(format!("{user} running {procedure}")))?;
    }

    let (app, root) = (ctl.as_user("app", "app"), ctl.as_user("root", "root"));
    for command in ["call", "query"] {
        let caller =
            app.json(&format!(r#"module {command} probe run1 [{{"op":"caller"}}]"#)).await?;
        ensure!(caller == json!([{"user": {"name": "app", "roles": ["app"]}}]), "{caller}");
        fails(&app, &format!("module {command} probe run3 []"), DENIED).await?;
        fails(&ctl, &format!("module {command} probe run1 []"), &["--user"]).await?;
    }
    // A call acts with the module's grants, although its caller may not write any key.
    app.succeeds(r#"module call probe run1 [{"op":"put","key":"/p/a","value":"1"}]"#).await?;
    ensure!(root.trimmed("get /p/a --print-value-only").await? == "1");
    for admin in ["module configure probe --allow-role app", "module get probe", "machine get"] {
        fails(&app, admin, DENIED).await?;
    }

    let listed = root.succeeds("module list").await?;
    ensure!(listed.contains("allowed roles: app (run1, run2), ops"), "{listed}");
    root.succeeds("user revoke-role app app").await?;
    fails(&app, "module call probe run1 []", DENIED).await?;
    root.succeeds("module configure probe --root-only").await?;
    fails(&ctl.as_user("ops", "ops"), "module query probe run1 []", DENIED).await?;
    Ok(Verdict::Passed)
}

pub async fn queries_respect_read_permissions(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, ctl) = with_probe(&ctx, 1, "--allow-role some --allow-role all").await?;
    ctl.succeeds("put /p/open/a public").await?;
    ctl.succeeds("put /p/shut/a hidden").await?;
    ctl.succeeds(r#"module call probe run [{"op":"row_put","key":"r","value":"hidden"}]"#).await?;
    enable_auth(&ctl, &["some", "all"]).await?;
    let (some, all, root) =
        (ctl.as_user("some", "some"), ctl.as_user("all", "all"), ctl.as_user("root", "root"));
    root.succeeds("role grant-permission some read /p/open/ --prefix").await?;
    root.succeeds("role grant-permission all read /p/ --prefix").await?;

    let query = |step: &str| format!("module query probe run [{step}]");
    let open = query(r#"{"op":"range","start":"/p/open/","end":"/p/open0"}"#);
    ensure!(some.succeeds(&open).await?.contains("public"));
    let restricted = [
        r#"{"op":"get","key":"/p/shut/a"}"#,
        r#"{"op":"range","start":"/p/","end":"/p0"}"#,
        r#"{"op":"row_get","key":"r"}"#,
        r#"{"op":"row_scan"}"#,
    ]
    .map(query);
    for line in &restricted {
        fails(&some, line, DENIED).await?;
        ensure!(all.succeeds(line).await?.contains("hidden"), "{line}");
    }
    root.succeeds("module configure probe --unrestricted-queries").await?;
    for line in &restricted {
        ensure!(some.succeeds(line).await?.contains("hidden"), "{line}");
    }
    // The module's grants still apply.
    let outside = some.json(&query(r#"{"op":"get","key":"/other"}"#)).await?;
    ensure!(outside == json!([{"refusal": "not-granted"}]), "{outside}");
    Ok(Verdict::Passed)
}
