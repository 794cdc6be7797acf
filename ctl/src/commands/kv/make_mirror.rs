//! `make-mirror`: copies the existing keys, then their changes, revision by revision.

use std::time::Duration;

use bytes::Bytes;
use instar_config::ClientTls;
use instar_net::discovery::Tls;
use instar_plan::read::{At, Pager, Source};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;

use super::get::{exclusive, range};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::support::remote::Remote;
use crate::commands::support::watch_stream::WatchStream;
use crate::commands::{connect_without_deadline, rpc};
use crate::failure::Failure;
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
    let (source, _) = connect_without_deadline(&mut invocation).await?;
    let settings = destination_settings(&mut invocation, &destination)?;
    let target = Client::connect_without_deadline(&settings).await?;
    let given = invocation.text("dest-prefix");
    let no_prefix = invocation.flag("no-dest-prefix");
    exclusive(no_prefix && !given.is_empty(), "--dest-prefix", "--no-dest-prefix")?;
    let prefix = invocation.text("prefix");
    let replacement = match given {
        given if no_prefix || !given.is_empty() => given,
        _ => prefix.clone(),
    };
    let mirror = Mirror {
        target,
        prefix,
        replacement,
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

pub fn destination_settings(
    invocation: &mut Invocation,
    destination: &str,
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
    let mut settings = Settings::read(invocation)?.at(destination);
    settings.tls = tls;
    settings.credentials = password_of(&user, &password, "Destination Password: ")?;
    Ok(settings)
}

struct Mirror {
    target: Client,
    prefix: String,
    replacement: String,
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
        let remote = Remote::patient(source);
        let mut pager =
            Pager::new(&remote, range(&self.prefix, Bytes::new(), true, false), At::Revision(0));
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
        Ok(pager.revision())
    }

    /// Copies changes with one transaction per revision, or several for a large revision.
    async fn copy_changes(&self, source: &Client, start_revision: i64) -> Result<(), Failure> {
        let (key, range_end) = range(&self.prefix, Bytes::new(), true, false);
        let request =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut stream = WatchStream::open(source, request).await?;
        while let Some(response) = stream.next(source).await? {
            if response.compact_revision != 0 {
                let message = "etcdserver: mvcc: required revision has been compacted";
                return Err(Failure::error(message));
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
                    Request::RequestDeleteRange(pb::DeleteRangeRequest {
                        key,
                        ..Default::default()
                    })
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
        Ok(())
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
