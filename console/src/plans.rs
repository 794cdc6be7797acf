//! Undo, revert, copy, import and export, through the library that `instarctl` uses.
//!
//! The page sends a job twice: for a preview, and then with the digest of the plan that the user has seen.
//!
//! Invariants:
//! - A plan is written in one revision or not at all, so a page that is closed meanwhile leaves nothing half done.
//! - A plan that differs from its preview is not written.
//! - One job runs at a time, in memory, and only for a caller who is signed in.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Response;
use instar_plan::file::{self, KeyFile};
use instar_plan::read::{At, Pager, Source, after, look_up, prefix_span};
use instar_plan::{
    Action, Division, Existing, Import, Plan, Planner, Renaming, Restore, Storage, Words,
};
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Deserializer, de};
use serde_json::json;
use tokio::sync::Mutex;

use crate::error::Error;
use crate::limits;
use crate::message::{self, Body};
use crate::remote::{Remote, TOO_LARGE};

#[derive(Default)]
struct Base64(Bytes);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Ok(Self(STANDARD.decode(String::deserialize(input)?).map_err(de::Error::custom)?.into()))
    }
}

/// In a string, because a page cannot hold every such number.
#[derive(Default, Clone, Copy)]
struct Int(i64);

impl<'de> Deserialize<'de> for Int {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map(Self).map_err(de::Error::custom)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Job {
    /// Restores the keys that a prefix had at a revision, and now lacks.
    Restore {
        prefix: Base64,
        revision: Int,
    },
    /// Gives a key an earlier value and lease, or deletes it. `seen` is its mod revision on the page.
    Revert {
        key: Base64,
        value: Option<Base64>,
        lease: Int,
        seen: Int,
        drops_lost_lease: bool,
    },
    Copy {
        from: Base64,
        to: Base64,
        overwrites: bool,
    },
    /// The file follows the request's first line.
    Import {
        to: Option<Base64>,
        overwrites: bool,
    },
}

#[derive(Deserialize)]
struct Request {
    job: Job,
    /// Without it, nothing is written.
    digest: Option<String>,
}

#[derive(Default)]
pub(crate) struct Plans {
    turn: Mutex<()>,
}

impl Plans {
    pub(crate) async fn respond(
        &self,
        remote: &Remote<'_>,
        body: Body,
    ) -> Result<Response<Body>, Error> {
        let limits = instar_plan::limits(remote)
            .await
            .map_err(instar_plan::Error::from)?
            .unwrap_or_default();
        let _turn = self.turn.lock().await;
        let memory_bytes = limits.large_bytes * limits::CONSOLE_PLAN_FILE_FACTOR;
        let mut body =
            message::read(body, memory_bytes as usize).await.map_err(|error| match error {
                Error::TooLarge(..) => Error::Plan(TOO_LARGE.to_owned()),
                error => error,
            })?;
        let first_line = body.split_to(
            body.iter().position(|byte| *byte == b'\n').map_or(body.len(), |end| end + 1),
        );
        let Request { job, digest } =
            serde_json::from_slice(&first_line).map_err(Error::invalid)?;
        drop(first_line);
        let words = if matches!(job, Job::Restore { .. } | Job::Revert { .. }) {
            Words::UNDO
        } else {
            Words::IMPORT
        };
        let (mut plan, file_prefix) =
            make_plan(remote, job, body, Storage::Memory(memory_bytes)).await?;
        if !limits.fits_large(plan.size) {
            return Err(Error::Plan(TOO_LARGE.to_owned()));
        }
        if digest.as_ref().is_some_and(|seen| *seen != plan.digest()) {
            return Err(Error::Plan(
                "keys have changed since the preview, so nothing was written".to_owned(),
            ));
        }
        let checked = instar_plan::check(remote, &mut plan, Division::Atomic).await?;
        if digest.is_some() {
            checked.apply(remote, &mut plan, |_| {}).await?;
        }
        let mut lines = Vec::new();
        plan.list(
            |_| limits::CONSOLE_PLAN_LISTED_KEYS,
            |item| {
                lines.push(format!("{:.300}", words.line(item)));
                Ok::<_, Error>(())
            },
        )?;
        message::json(&json!({
            "digest": plan.digest(),
            "lines": lines,
            "written": plan.size.keys,
            "kept": plan.count(Action::Keep),
            "leased": plan.count(Action::SkipLeased),
            "conflicts": plan.conflicts(),
            "is_large": !limits.fits_request(plan.size),
            "file_prefix": file_prefix.map(|prefix| STANDARD.encode(prefix)),
        }))
    }
}

/// Also returns the prefix that a file names.
async fn make_plan(
    remote: &Remote<'_>,
    job: Job,
    file: Bytes,
    storage: Storage,
) -> Result<(Plan, Option<Bytes>), Error> {
    let mut planner = Planner::new(remote, storage, &|| {});
    let import = |overwrites| Import {
        existing: if overwrites { Existing::Overwrite } else { Existing::Keep },
        drops_leases: false,
    };
    let (mut spans, mut file_prefix) = (Vec::new(), None);
    match job {
        Job::Restore { prefix, revision } => {
            let span = prefix_span(&prefix.0);
            let rules = Restore { only_missing: true, ..Restore::default() };
            planner.leave_derived_keys(storage).await?;
            planner
                .restore_span(
                    &span,
                    Pager::new(remote, span.clone(), At::Revision(revision.0)),
                    rules,
                )
                .await?;
            spans.push(span);
        }
        Job::Revert { key: Base64(key), value, lease, seen, drops_lost_lease } => {
            let current = look_up(remote, std::slice::from_ref(&key), 0).await?.pop().flatten();
            let has_changed = current.as_ref().map_or(0, |it| it.mod_revision) != seen.0;
            let past = value.map(|value| KeyValue {
                value: value.0,
                lease: lease.0,
                ..KeyValue::default()
            });
            let rules = Restore { drops_lost_leases: drops_lost_lease, ..Restore::default() };
            planner.restore(key, [past, current], has_changed, rules).await?;
        }
        Job::Copy { from, to, overwrites } => {
            let source = Pager::new(remote, prefix_span(&from.0), At::Revision(0));
            import(overwrites).plan(&mut planner, Renaming::new(source, from.0, to.0)?).await?;
        }
        Job::Import { to, overwrites } => {
            let read = tokio::task::spawn_blocking(move || KeyFile::read(&file[..], storage));
            let file = read.await.map_err(Error::internal)??;
            file_prefix = file.prefix().cloned();
            let (from, to) = match (to, file_prefix.clone()) {
                (None, _) => Default::default(),
                (Some(to), Some(from)) => (from, to.0),
                (Some(_), None) => {
                    return Err(Error::Plan(
                        "the file does not name the prefix to replace".to_owned(),
                    ));
                }
            };
            import(overwrites).plan(&mut planner, Renaming::new(file, from, to)?).await?;
        }
    }
    Ok((planner.finish(&spans).await?, file_prefix))
}

#[derive(Deserialize)]
struct Export {
    prefix: Base64,
    revision: Int,
    /// `next` of the page before.
    start: Option<Base64>,
}

/// Some lines of the file that `instarctl export` writes.
pub(crate) async fn export_page(remote: &Remote<'_>, body: Body) -> Result<Response<Body>, Error> {
    let request = message::read(body, limits::CONSOLE_SMALL_REQUEST_BYTES).await?;
    let Export { prefix, revision, start } =
        serde_json::from_slice(&request).map_err(Error::invalid)?;
    let (first, end) = prefix_span(&prefix.0);
    let mut lines = if start.is_none() { file::begin_line(&prefix.0) } else { String::new() };
    let mut pager =
        Pager::new(remote, (start.map_or(first, |it| it.0), end), At::Revision(revision.0));
    let (mut keys, mut next) = (0, None);
    while next.is_none() {
        let page = pager.page().await?;
        let Some(last) = page.last() else {
            lines += file::END_LINE;
            break;
        };
        keys += page.len();
        lines.extend(page.iter().map(file::key_line));
        next = (lines.len() >= limits::CONSOLE_EXPORT_PAGE_BYTES)
            .then(|| STANDARD.encode(after(&last.key)));
    }
    message::json(&json!({ "lines": lines, "keys": keys, "next": next }))
}
