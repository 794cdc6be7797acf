//! `snapshot save`: downloads a snapshot, verifies its checksum, and may encrypt it.

use std::fs;
use std::io::Write;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, SHA256};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use instar_archive::envelope::{self, Recipients};
use proto::etcdserverpb as pb;

use super::{CHECKSUM_BYTES, SECTOR_BYTES};
use crate::client::Client;
use crate::command_line::Invocation;
use crate::commands::rpc;
use crate::failure::{self, Failure};
use crate::output::line;
use crate::settings::Settings;
use crate::{go, logging};

const ETCD_DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn run(mut invocation: Invocation) -> Result<(), Failure> {
    let [path]: [String; 1] = invocation
        .arguments
        .clone()
        .try_into()
        .map_err(|_| Failure::arguments("snapshot save expects one argument <filename>"))?;
    if envelope::has_private_key(path.as_ref()) {
        return Err(Failure::arguments(format!(
            "{path} has a private key, so it is not replaced; choose another file name"
        )));
    }
    let recipients = recipients(&invocation)?;
    let mut settings = Settings::read(&mut invocation)?;
    if settings.endpoints.len() > 1 && invocation.path[0] != "etcdctl" {
        settings = healthy_member(&invocation, &settings).await?;
    }
    if settings.endpoints.len() != 1 {
        let endpoints = settings.endpoints.join(" ");
        let message =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(Failure::new(failure::INTERRUPTED, message));
    }
    // A large store takes long, so there is no timeout unless one is given.
    let given = invocation.is_given("command-timeout");
    let timeout = given.then(|| invocation.duration("command-timeout"));
    let part = format!("{path}.part");
    let saved = save_to(&settings, timeout, recipients.as_ref(), &part, &path).await;
    if saved.is_err() {
        // The file may not have been created.
        drop(fs::remove_file(&part));
    }
    let version = saved.map_err(|failure| failure.with_code(failure::INTERRUPTED))?;
    line(format!("Snapshot saved at {path}"))?;
    match version.as_str() {
        "" => Ok(()),
        version => line(format!("Server version {version}")),
    }
}

/// Chooses the endpoint that serves, and has applied the most entries.
async fn healthy_member(invocation: &Invocation, settings: &Settings) -> Result<Settings, Failure> {
    let status = async |address: &String| {
        let client =
            Client::connect(&settings.at(address), Some(invocation.duration("command-timeout")))
                .await?;
        rpc!(client, Read, maintenance.status(pb::StatusRequest {}))
    };
    let statuses = join_all(settings.endpoints.iter().map(status)).await;
    let healthy = settings.endpoints.iter().zip(&statuses).filter_map(|(address, status)| {
        let status = status.as_ref().ok().filter(|status| !status.is_learner)?;
        instar_doctor::serving(address, status).map(|_| (status.raft_applied_index, address))
    });
    let Some((_, address)) = healthy.max() else {
        let errors = statuses.iter().filter_map(|status| status.as_ref().err());
        let why = errors.take(1).map(|error| format!(" ({error})")).collect::<String>();
        let failure =
            Failure::new(failure::INTERRUPTED, format!("none of the endpoints is healthy{why}"));
        return Err(
            failure.with_hint("to save the data of a member that may lag, give only its endpoint")
        );
    };
    logging::log("info", "chose a healthy member", &[("endpoint", address)]);
    Ok(settings.at(address))
}

/// `None` without `--recipient`. An empty one is an error: it may come from an unset variable.
fn recipients(invocation: &Invocation) -> Result<Option<Recipients>, Failure> {
    if !invocation.is_given("recipient") {
        return Ok(None);
    }
    let keys = invocation.list("recipient").join(",");
    let keys = keys.split([',', ' ', '\n']).filter(|key| !key.is_empty());
    match Recipients::parse(&Vec::from_iter(keys.map(str::to_owned))) {
        Ok(recipients) if recipients.encrypt() => Ok(Some(recipients)),
        Ok(_) => Err(Failure::arguments("--recipient is empty")),
        Err(error) => Err(Failure::arguments(format!("--recipient: {error}"))),
    }
}

/// Downloads a snapshot to `part`, then renames it to `path`. Returns the server's version.
pub async fn save_to(
    settings: &Settings,
    timeout: Option<Duration>,
    recipients: Option<&Recipients>,
    part: &str,
    path: &str,
) -> Result<String, Failure> {
    let started = Instant::now();
    let mut file = instar_storage::create_private(part.as_ref()).map_err(|error| {
        let why = go::path_error("open", part, &error);
        Failure::error(format!("could not open {part} ({why})"))
    })?;
    logging::log("info", "created temporary db file", &[("path", part)]);
    let receiving = async {
        let client = Client::connect(settings, timeout).await?;
        let Some(recipients) = recipients else { return receive(&client, &mut file).await };
        let mut encrypted = recipients.encrypt_to(&mut file)?;
        let received = receive(&client, &mut encrypted).await?;
        encrypted.finish()?;
        Ok(received)
    };
    let (bytes, version) = match timeout {
        Some(timeout) => {
            let received = tokio::time::timeout(timeout, receiving).await;
            received.map_err(|_| Failure::deadline())??
        }
        None => receiving.await?,
    };
    file.sync_all()?;
    fs::rename(part, path).map_err(|error| {
        let why = go::io_error(&error);
        Failure::error(format!("could not rename {part} to {path} ({why})"))
    })?;
    let size = go::size(bytes);
    let took = go::duration(started.elapsed());
    logging::log("info", "fetched snapshot", &[("size", &size), ("took", &took)]);
    logging::log("info", "saved", &[("path", path)]);
    Ok(version)
}

async fn receive(client: &Client, file: &mut impl Write) -> Result<(u64, String), Failure> {
    let (bytes, version) = download(client, file).await?;
    warn_about_quota(client, bytes).await;
    Ok((bytes, version))
}

/// Writes a snapshot to a file and verifies the trailing checksum. Returns its size and version.
pub async fn download(client: &Client, file: &mut impl Write) -> Result<(u64, String), Failure> {
    let mut stream = rpc!(client, Read, maintenance.snapshot(pb::SnapshotRequest {}))?;
    let mut bytes = 0u64;
    let mut version = String::new();
    let mut digest = Context::new(&SHA256);
    // The last bytes received, which are the checksum if the stream ends here.
    let mut tail: Vec<u8> = Vec::new();
    let mut bar = None;
    while let Some(chunk) = stream.message().await? {
        let bar = bar.get_or_insert_with(|| progress(chunk.remaining_bytes));
        if !chunk.version.is_empty() {
            version = chunk.version;
        }
        file.write_all(&chunk.blob)?;
        bytes += chunk.blob.len() as u64;
        tail.extend_from_slice(&chunk.blob);
        let hashable = tail.len().saturating_sub(CHECKSUM_BYTES);
        digest.update(&tail[..hashable]);
        tail.drain(..hashable);
        bar.inc(chunk.blob.len() as u64);
    }
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    if bytes % SECTOR_BYTES != CHECKSUM_BYTES as u64 {
        return Err(Failure::error(format!("sha256 checksum not found [bytes: {bytes}]")));
    }
    if digest.finish().as_ref() != tail {
        return Err(Failure::error("the snapshot was corrupted in transit: SHA-256 mismatch"));
    }
    Ok((bytes, version))
}

/// etcd counts the whole file against its quota, and the file is larger than Instar's own.
async fn warn_about_quota(client: &Client, bytes: u64) {
    let status = async { rpc!(client, Never, maintenance.status(pb::StatusRequest {})) };
    // The backup is complete, so a member that does not tell its quota is no reason to fail or wait.
    let quota = match tokio::time::timeout(STATUS_TIMEOUT, status).await {
        Ok(Ok(pb::StatusResponse { db_size_quota: quota @ 1.., .. })) => quota.unsigned_abs(),
        _ => ETCD_DEFAULT_QUOTA_BYTES,
    };
    // A quarter more leaves room for the writes until its first compaction.
    let needed = bytes + bytes / 4;
    if needed > quota {
        let message = "to restore this backup in etcd, raise its --quota-backend-bytes";
        let [needed, quota] = [needed, quota].map(|it| it.to_string());
        logging::log("warn", message, &[("needed", &needed), ("quota", &quota)]);
    }
}

fn progress(remaining: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bytes}/{total_bytes} {wide_bar} {eta}");
    let bar = ProgressBar::new(remaining);
    match style {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}
