//! Watchers receive a module's writes like any other change.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::mvccpb::event::EventType;
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tests::watching::WatchStream;

use super::{activate, cluster_with};

/// The revision of a change, its key, and whether it is a put.
type Change = (i64, String, bool);

/// A prefix watch receives a call's writes, and those that another module adds, in one response and
/// one revision. The same holds for a client's put.
pub async fn writes_reach_watchers(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/users/", "/users-by-email/"];
    let (cluster, modules) =
        cluster_with(&ctx, ::modules::SECONDARY_INDEX, "secondary-index", &grants).await?;
    modules.put_module(::modules::HOSTILE).await?;
    activate(&modules, "hostile", &["/users/"]).await?;
    let users = pb::WatchCreateRequest {
        key: "/users".into(),
        range_end: "/usert".into(),
        ..Default::default()
    };
    let watching = WatchStream::open_with(&cluster.client(2), users, true, false).await?;

    let email = r#"{"email":"a@b"}"#;
    let revision = modules.call("hostile", "put-users", email).await?.revision;
    let written = |key: &str| (revision, key.to_owned(), true);
    let expected = [
        written("/users-by-email/a@b/1"),
        written("/users-by-email/a@b/2"),
        written("/users/1"),
        written("/users/2"),
    ];
    let received = next_changes(&watching).await?;
    ensure!(received == expected, "events of the call: {received:?}");

    let put = cluster.client(1).put("/users/1", r#"{"email":"c@d"}"#).await?;
    let revision = put.header.context("a header")?.revision;
    let change = |key: &str, is_put| (revision, key.to_owned(), is_put);
    let expected = [
        change("/users-by-email/a@b/1", false),
        change("/users-by-email/c@d/1", true),
        change("/users/1", true),
    ];
    let received = next_changes(&watching).await?;
    ensure!(received == expected, "events of the put: {received:?}");
    Ok(Verdict::Passed)
}

/// The changes in the next response, sorted by key.
async fn next_changes(watching: &WatchStream) -> Result<Vec<Change>> {
    watching.wait("a change", |log| log.events(0) > 0).await?;
    let log = watching.log(std::mem::take);
    let mut responses = log.responses.into_iter().filter(|response| !response.events.is_empty());
    let response = responses.next().context("a response with events")?;
    let changes = response.events.into_iter().map(|event| {
        let is_put = event.r#type() == EventType::Put;
        let kv = event.kv.unwrap_or_default();
        (kv.mod_revision, String::from_utf8_lossy(&kv.key).into_owned(), is_put)
    });
    let mut changes: Vec<Change> = changes.collect();
    changes.sort();
    Ok(changes)
}
