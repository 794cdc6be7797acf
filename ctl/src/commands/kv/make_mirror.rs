//! `make-mirror`: copies the existing keys, then their changes, revision by revision.
//!
//! Invariant: nothing is written while the destination has a key that the source lacks, unless the user has
//! chosen what happens to such keys. They may be the destination's own, or deleted while no mirror ran.

use std::time::Duration;

use bytes::Bytes;
use instar_config::ClientTls;
use instar_net::discovery::Tls;
use instar_plan::read::{At, Pager, Pairs, Source, Span};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use super::get::{exclusive, range};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::commands::support::remote::Remote;
use crate::commands::support::watch_stream::WatchStream;
use crate::failure::Failure;
use crate::go;
use crate::output::line;
use crate::settings::{Settings, password_of};

/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation
        .arguments
        .clone()
        .try_into()
        .map_err(|_| Failure::arguments("make-mirror takes one destination argument"))?;
    let (prunes, keeps) = (invocation.flag("prune"), invocation.flag("keep-extra"));
    exclusive(prunes && keeps, "--prune", "--keep-extra")?;
    exclusive(prunes && invocation.integer("rev") > 1, "--prune", "--rev")?;
    let settings = Settings::read(&mut invocation)?;
    let source = Client::connect_without_deadline(&settings).await?;
    let sources = settings.endpoints.clone();
    let settings = destination_settings(&invocation, settings.at(&destination))?;
    let is_own_source = settings.endpoints.iter().any(|it| sources.contains(it));
    let target = Client::connect_without_deadline(&settings).await?;
    let given = invocation.text("dest-prefix");
    let no_prefix = invocation.flag("no-dest-prefix");
    exclusive(no_prefix && !given.is_empty(), "--dest-prefix", "--no-dest-prefix")?;
    let prefix = invocation.text("prefix");
    let replacement = match given {
        given if no_prefix || !given.is_empty() => given,
        _ => prefix.clone(),
    };
    if is_own_source && replacement.starts_with(&prefix) {
        return Err(Failure::arguments("the mirror would copy its own writes without end")
            .with_hint("name another cluster, or a --dest-prefix outside --prefix"));
    }
    let mirror = Mirror {
        target,
        prefix,
        replacement,
        extra_keys: match (prunes, keeps) {
            (true, _) => ExtraKeys::Delete,
            (_, true) => ExtraKeys::Keep,
            _ => ExtraKeys::Refuse,
        },
        operations_max: usize::try_from(invocation.unsigned("max-txn-ops")).unwrap_or(1).max(1),
        total: std::cell::Cell::new(0),
    };
    let copying = mirror.copy(&source, invocation.integer("rev"));
    tokio::pin!(copying);
    loop {
        tokio::select! {
            copied = &mut copying => return copied,
            () = tokio::time::sleep(PROGRESS_INTERVAL) => line(mirror.total.get().to_string())?,
        }
    }
}

/// Replaces the TLS files and the credentials by those of the `--dest-` flags.
pub fn destination_settings(
    invocation: &Invocation,
    mut settings: Settings,
) -> Result<Settings, Failure> {
    let text = |name: &str| invocation.text(name);
    let tls = Tls::read(&ClientTls {
        cert: text("dest-cert"),
        key: text("dest-key"),
        cacert: text("dest-cacert"),
        insecure_transport: invocation.flag("dest-insecure-transport"),
        ..Default::default()
    })?;
    let user = text("dest-user");
    let password = text("dest-password");
    settings.tls = tls;
    settings.credentials = password_of(&user, &password, "Destination Password: ")?;
    Ok(settings)
}

/// What happens to the destination's keys that the source lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExtraKeys {
    Refuse,
    Keep,
    Delete,
}

/// The source's keys, under their names at the destination.
struct Renamed<'a, S>(&'a Mirror, S);

impl<S: Source> Source for Renamed<'_, S> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, instar_plan::Error> {
        let mut page = self.1.page().await?;
        page.iter_mut().for_each(|pair| pair.key = self.0.renamed(&pair.key));
        Ok(page)
    }
}

fn span(prefix: &str) -> Span {
    range(prefix, Bytes::new(), true, false)
}

async fn count(client: &Client, prefix: &str) -> Result<(pb::ResponseHeader, i64), Failure> {
    let (key, range_end) = span(prefix);
    let request = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let response = rpc!(client, Read, kv.range(request))?;
    Ok((response.header.unwrap_or_default(), response.count))
}

fn deletion(key: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
}

struct Mirror {
    target: Client,
    prefix: String,
    replacement: String,
    extra_keys: ExtraKeys,
    operations_max: usize,
    /// The number of keys written or deleted.
    total: std::cell::Cell<u64>,
}

impl Mirror {
    async fn copy(&self, source: &Client, revision: i64) -> Result<(), Failure> {
        // With a start revision, only changes are copied.
        let start = match revision {
            ..=1 => self.copy_base(source).await? + 1,
            revision => revision,
        };
        self.copy_changes(source, start).await
    }

    /// Copies the existing keys, and returns the revision at which they were read.
    async fn copy_base(&self, source: &Client) -> Result<i64, Failure> {
        let (header, keys) = count(source, &self.prefix).await?;
        let remote = Remote::patient(source);
        let read = || Pager::new(&remote, span(&self.prefix), At::Revision(header.revision));
        if self.extra_keys != ExtraKeys::Keep {
            self.handle_extra_keys(read(), keys, header.cluster_id).await?;
        }
        let mut pager = read();
        while let page = pager.page().await?
            && !page.is_empty()
        {
            for pair in page {
                let request = pb::PutRequest {
                    key: self.renamed(&pair.key),
                    value: pair.value,
                    ..Default::default()
                };
                rpc!(self.target, Idempotent, kv.put(request))?;
                self.total.set(self.total.get() + 1);
            }
        }
        Ok(header.revision)
    }

    async fn handle_extra_keys(
        &self,
        source: impl Source,
        source_keys: i64,
        cluster_id: u64,
    ) -> Result<(), Failure> {
        let (header, keys) = count(&self.target, &self.replacement).await.map_err(|failure| {
            let failure = failure.map(|why| format!("cannot read the destination: {why}"));
            failure.with_hint("to write without reading it, pass --keep-extra")
        })?;
        if keys == 0 {
            return Ok(());
        }
        let (from, to) = (&self.prefix, &self.replacement);
        let is_nested = from != to && (from.starts_with(to) || to.starts_with(from));
        if self.extra_keys == ExtraKeys::Delete && is_nested && header.cluster_id == cluster_id {
            return Err(Failure::arguments(
                "--prune could delete keys of the source, because both clusters have the same ID \
                 and one prefix contains the other",
            ));
        }
        if self.extra_keys == ExtraKeys::Delete && source_keys == 0 {
            let message = format!(
                "the source has no key under {}, so --prune would delete all {keys} in the destination",
                go::quote(from.as_bytes())
            );
            return Err(Failure::error(message).with_hint(
                "check --prefix, or delete the destination's keys with `del --prefix`",
            ));
        }
        let remote = Remote::patient(&self.target);
        let target = Pager::new(&remote, span(to), At::Revision(header.revision));
        let (mut pairs, mut deletions) = (Pairs::new(Renamed(self, source), target), Vec::new());
        while let Some((key, [in_source, _])) = pairs.next().await? {
            if in_source.is_some() {
                continue;
            }
            if self.extra_keys == ExtraKeys::Refuse {
                let key = go::quote(&key);
                let message =
                    format!("the destination has keys that the source lacks, such as {key}");
                return Err(Failure::error(message).with_hint(
                    "nothing was written. Pass --prune to delete such keys, or --keep-extra to keep \
                     them; `instarctl diff` lists them",
                ));
            }
            deletions.push(pb::RequestOp { request: Some(deletion(key)) });
            if deletions.len() == self.operations_max {
                self.commit(std::mem::take(&mut deletions)).await?;
            }
        }
        self.commit(deletions).await?;
        if self.total.get() > 0 {
            err_line!(
                "Deleted the destination's keys that the source lacks: {}.",
                self.total.get()
            );
        }
        Ok(())
    }

    /// Copies changes with one transaction per revision, or several for a large revision.
    async fn copy_changes(&self, source: &Client, start_revision: i64) -> Result<(), Failure> {
        let (key, range_end) = span(&self.prefix);
        let request =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut stream = WatchStream::open(source, request).await?;
        while let Some(response) = stream.next(source).await? {
            if response.compact_revision != 0 {
                let message = "etcdserver: mvcc: required revision has been compacted";
                return Err(Failure::error(message));
            }
            if response.canceled {
                let failure = Failure::relayed(response.cancel_reason);
                return Err(failure.map(|why| format!("the source has ended the watch: {why}")));
            }
            let mut last = 0;
            let mut operations = Vec::new();
            for event in response.events {
                let pair = event.kv.unwrap_or_default();
                let is_next = last != 0 && pair.mod_revision > last;
                if is_next || operations.len() == self.operations_max {
                    self.commit(std::mem::take(&mut operations)).await?;
                }
                last = pair.mod_revision;
                let key = self.renamed(&pair.key);
                let request = if event.r#type == EventType::Delete as i32 {
                    deletion(key)
                } else {
                    Request::RequestPut(pb::PutRequest {
                        key,
                        value: pair.value,
                        ..Default::default()
                    })
                };
                operations.push(pb::RequestOp { request: Some(request) });
            }
            self.commit(operations).await?;
        }
        Err(Failure::error("the source has closed the watch"))
    }

    async fn commit(&self, operations: Vec<pb::RequestOp>) -> Result<(), Failure> {
        if operations.is_empty() {
            return Ok(());
        }
        self.total.set(self.total.get() + operations.len() as u64);
        let request = pb::TxnRequest { success: operations, ..Default::default() };
        // The operations are from one revision, so no key occurs twice and a retry leaves the same
        // keys.
        rpc!(self.target, Idempotent, kv.txn(request))?;
        Ok(())
    }

    /// Maps a key to its name at the destination.
    fn renamed(&self, key: &Bytes) -> Bytes {
        match key.strip_prefix(self.prefix.as_bytes()) {
            Some(rest) => [self.replacement.as_bytes(), rest].concat().into(),
            None => key.clone(),
        }
    }
}
