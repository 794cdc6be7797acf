//! A client of one live query, which checks the order of its results.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use tests::client::Client;
use tests::watching::{Log, WatchStream};

pub fn request(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), ..Default::default() }
}

/// The revision and the value of each result of one watcher.
pub fn results(log: &Log, id: i64) -> Vec<(i64, Bytes)> {
    let own = log.responses.iter().filter(|response| response.watch_id == id);
    let events = own.flat_map(|response| &response.events);
    events.flat_map(|event| &event.kv).map(|kv| (kv.mod_revision, kv.value.clone())).collect()
}

pub struct Watcher {
    pub key: String,
    pub stream: WatchStream,
}

impl Watcher {
    pub async fn open(client: &Client, key: &str) -> Result<Self> {
        Self::resume(client, key, 0).await
    }

    pub async fn resume(client: &Client, key: &str, start_revision: i64) -> Result<Self> {
        let request = pb::WatchCreateRequest { start_revision, ..request(key) };
        let stream = WatchStream::open_with(client, request, true, false).await?;
        stream.wait("the response to the request", |log| !log.created.is_empty()).await?;
        Ok(Watcher { key: key.to_owned(), stream })
    }

    /// Fails if a result is older than the one before it, or equal to it.
    pub fn results(&self) -> Result<Vec<(i64, Bytes)>> {
        let all = self.stream.log(|log| results(log, 0));
        for pair in all.windows(2) {
            ensure!(pair[0].0 <= pair[1].0 && pair[0].1 != pair[1].1, "{}: {pair:?}", self.key);
        }
        Ok(all)
    }

    /// Why the server has rejected or cancelled the watcher, if it has.
    pub fn reason(&self) -> Option<String> {
        self.stream.log(|log| {
            log.responses.iter().find(|it| it.canceled).map(|it| it.cancel_reason.clone())
        })
    }

    /// Waits until the last result is `expected`.
    pub async fn gets(&self, expected: impl AsRef<[u8]>) -> Result<()> {
        let expected = expected.as_ref();
        let what = format!("{} to be {}", self.key, String::from_utf8_lossy(expected));
        let is_done = |log: &Log| {
            results(log, 0).last().is_some_and(|(_, value)| value == expected)
                || log.responses.iter().any(|it| it.canceled)
        };
        self.stream.wait(&what, is_done).await?;
        if let Some(reason) = self.reason() {
            bail!("waiting for {what}: {reason}");
        }
        self.results().map(drop)
    }

    /// Waits until the last result is that of a get. Nothing may be written meanwhile.
    pub async fn is_current(&self, client: &Client) -> Result<()> {
        let got = client.get(&self.key).await?.kvs.pop().context("a get has no result")?;
        self.gets(got.value).await
    }

    pub async fn ends_with(&self, part: &str) -> Result<()> {
        let is_ended = |log: &Log| log.responses.iter().any(|it| it.canceled);
        self.stream.wait(&format!("{} to end", self.key), is_ended).await?;
        let reason = self.reason().unwrap_or_default();
        ensure!(reason.contains(part), "{} has ended with: {reason}", self.key);
        Ok(())
    }
}
