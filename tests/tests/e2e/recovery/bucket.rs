//! The archive in a mock of S3 on loopback, which has Object Lock and can misbehave.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::{Mutex, MutexGuard};
use tests::case::{TestContext, Verdict};
use tests::needs_instar;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::s3::{CREDENTIALS, in_bucket};

#[derive(Clone, Default)]
struct Bucket(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    objects: BTreeMap<String, Vec<u8>>,
    /// How often a download of each object gets 503 first.
    failures: usize,
    /// How many further downloads get no response at all.
    hangs: usize,
    attempts: BTreeMap<String, usize>,
    in_flight: usize,
    most_in_flight: usize,
}

impl Bucket {
    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock()
    }

    /// Serves the requests of one connection.
    async fn serve(self, stream: TcpStream) -> Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
            let mut body = vec![0; header("content-length: ").map_or(Ok(0), str::parse)?];
            stream.read_exact(&mut body).await?;
            let target = head.split(' ').nth(1).context("no target")?;
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            let key = path.trim_start_matches("/archive/").to_owned();
            let (status, body) = if !head.starts_with("PUT") {
                if query.is_empty() { self.get(key).await } else { (200, self.list(query)) }
            } else if header("x-amz-checksum-sha256: ").is_some() {
                self.lock().objects.insert(key, body);
                (200, Vec::new())
            } else {
                (400, Vec::new())
            };
            let (length, last) = (body.len(), body.len().saturating_sub(1));
            let head = format!(
                "HTTP/1.1 {status} -\r\ncontent-length: {length}\r\netag: 1\r\n\
                 content-range: bytes 0-{last}/{length}\r\n\
                 last-modified: Tue, 01 Jan 2030 00:00:00 GMT\r\n\r\n"
            );
            stream.write_all(&[head.as_bytes(), &body].concat()).await?;
        }
    }

    /// Every object is smaller than a part, so its range is all of it.
    async fn get(&self, key: String) -> (u16, Vec<u8>) {
        let hangs = self.lock().hangs;
        if hangs > 0 {
            self.lock().hangs = hangs - 1;
            std::future::pending::<()>().await;
        }
        self.lock().in_flight += 1;
        tokio::time::sleep(Duration::from_millis(40)).await;
        let contents = &mut *self.lock();
        contents.most_in_flight = contents.most_in_flight.max(contents.in_flight);
        contents.in_flight -= 1;
        let attempts = contents.attempts.entry(key.clone()).or_default();
        *attempts += 1;
        match contents.objects.get(&key) {
            _ if *attempts <= contents.failures => (503, Vec::new()),
            Some(object) => (206, object.clone()),
            None => (404, Vec::new()),
        }
    }

    fn list(&self, query: &str) -> Vec<u8> {
        let query = query.replace("%2F", "/");
        let value =
            |name| query.split('&').find_map(|it| it.strip_prefix(name)).unwrap_or_default();
        let (prefix, after) = (value("prefix="), value("start-after="));
        let mut elements = BTreeSet::new();
        for (key, object) in &self.lock().objects {
            let Some(rest) = key.strip_prefix(prefix).filter(|_| key.as_str() > after) else {
                continue;
            };
            elements.insert(match rest.split_once('/') {
                Some((name, _)) if value("delimiter=") == "/" => {
                    format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                _ => format!(
                    "<Contents><Key>{key}</Key><Size>{}</Size>\
                     <LastModified>2030-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            });
        }
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(elements)).into()
    }
}

pub async fn outage_latency_and_foreign_keys_do_not_stop_an_export(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let (listener, bucket) = (TcpListener::bind("127.0.0.1:0").await?, Bucket::default());
    let (archive, variables) = in_bucket(&ctx, listener.local_addr()?.port(), &CREDENTIALS)?;
    for key in ["some/prefix//empty", "some/prefix/backup//empty", "some/prefix/../up"] {
        bucket.lock().objects.insert(key.to_owned(), Vec::new());
    }
    let served = bucket.clone();
    let mut server = tokio::task::JoinSet::new();
    server.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A connection fails when its client exits, and any other failure shows in that client.
            tokio::spawn(served.clone().serve(stream));
        }
    });
    let mut cluster = archive.unencrypted(1).prepare()?;
    cluster.members[0].variables = variables;
    cluster.start_all().await?;
    let (client, mut last) = (cluster.client(0), 0);
    archive.wait_for(1).await?;
    for number in 0..10 {
        last = archive.put(&client, &format!("key/{number}"), "").await?;
    }
    bucket.lock().failures = 5;
    bucket.lock().hangs = 1;
    archive.check_export(&client, last, &[]).await?;
    ensure!(bucket.lock().most_in_flight > 1, "the segments were downloaded one by one");
    Ok(Verdict::Passed)
}
