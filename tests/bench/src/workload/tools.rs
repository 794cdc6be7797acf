//! The `tools` workload: restores a backup, starts a member from it, saves a backup, and gets one
//! key, with each server's own command-line tools.
//!
//! A tool's figures cover its whole process, from start to exit. All runs start from the same
//! backup file, which this module writes.

use std::fs::File;
use std::io::{BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bolt::Writer;
use prost::Message;
use proto::mvccpb::KeyValue;
use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, Setup, Subject};
use crate::meter::{Histogram, MIB, Sample, ms, now_ns};
use crate::{figure, usage};

/// The size of each value in the backup. Keys are 16 bytes.
const VALUE_BYTES: usize = 100;
/// The number of gets. The median is reported.
const GETS: u64 = 50;
/// How often a running process's memory is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// The server's flags that `snapshot restore` needs to create its data directory.
const RESTORE_FLAGS: [&str; 4] =
    ["--data-dir=", "--name=", "--initial-cluster=", "--initial-advertise-peer-urls="];
/// The buckets of an etcd database, other than `key` and `meta`.
const OTHER_BUCKETS: [&str; 8] =
    ["lease", "alarm", "cluster", "members", "members_removed", "auth", "authUsers", "authRoles"];

pub async fn run(setup: &Setup<'_>) -> Result<Sample> {
    let ctl = programs(setup.subject)?.ctl;
    let backup = setup.directory.join("backup.db");
    if !backup.exists() {
        write_backup(&backup, setup.config.keys).context("cannot write the backup")?;
    }
    let backup_mib = backup.metadata()?.len() as f64 / MIB;
    let mut sample = Sample { requests: GETS, ..Sample::default() };
    sample.add("backup, MiB", backup_mib);

    let cluster = Setup { members: 1, ..*setup }.prepare()?;
    let restore = cost(&mut restore_command(setup.subject, &cluster, &backup)?)?;
    sample.add(figure::RESTORE, restore.ms);
    sample.add("snapshot restore, peak MiB", restore.peak_mib);
    let measured = cluster.run(async |cluster| {
        let (pids, endpoints) = (cluster.pids(), format!("--endpoints={}", cluster.leader()));
        let command = |words: [&str; 2]| {
            let mut command = Command::new(&ctl);
            command.arg(&endpoints).args(words);
            command
        };
        let started_mib = usage::memory_of(&pids)?.peak;
        sample.add("server start, ms", ms(cluster.started_in));
        sample.add("server start, peak MiB", started_mib);
        let save = cost(command(["snapshot", "save"]).arg(cluster.directory().join("saved.db")))?;
        sample.add(figure::SAVE, save.ms);
        sample.add("snapshot save, peak MiB", save.peak_mib);
        sample.add("server during save, added MiB", usage::memory_of(&pids)?.peak - started_mib);
        let peak_mib = restore.peak_mib.max(save.peak_mib);
        sample.add(figure::TOOL_MEMORY, peak_mib / (64.0 + backup_mib / 5.0));
        let mut gets = Histogram::default();
        for number in (1..=setup.config.keys).cycle().take(GETS as usize) {
            let started_ns = now_ns();
            let output = command(["get", &key(number)]).output()?;
            gets.record_since(started_ns);
            ensure!(output.stdout.len() >= VALUE_BYTES, "get did not find its key: {output:?}");
        }
        sample.add(figure::GET, gets.quantile_ms(0.5));
        sample.add("get, peak MiB", cost(&mut command(["get", &key(1)]))?.peak_mib);
        Ok(sample)
    });
    measured.await
}

/// A server's counterparts of `etcdctl` and `etcdutl`.
struct Programs {
    ctl: PathBuf,
    utl: PathBuf,
}

fn programs(subject: &Subject) -> Result<Programs> {
    if subject.is_instar() {
        let path = subject.binary.with_file_name("instarctl");
        return Ok(Programs { ctl: path.clone(), utl: path });
    }
    let built = tests::etcd::programs()?;
    Ok(Programs { ctl: built.etcdctl, utl: built.etcdutl })
}

/// The command that restores a backup for the first member of a cluster that has not started.
pub fn restore_command(subject: &Subject, cluster: &Cluster, backup: &Path) -> Result<Command> {
    let is_needed = |flag: &&String| RESTORE_FLAGS.iter().any(|start| flag.starts_with(start));
    let flags = cluster.harness.members[0].flags.iter().filter(is_needed);
    let mut command = Command::new(programs(subject)?.utl);
    command.args(["snapshot", "restore"]).arg(backup).args(flags);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    Ok(command)
}

struct Cost {
    ms: f64,
    peak_mib: f64,
}

/// Runs a command to completion. Fails if it exits with an error.
fn cost(command: &mut Command) -> Result<Cost> {
    let started_at = Instant::now();
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.with_context(|| format!("cannot run {command:?}"))?;
    let mut peak_mib = 0.0_f64;
    while child.try_wait()?.is_none() {
        // A process that has just exited has no memory statistics.
        peak_mib = peak_mib.max(usage::memory_of(&[child.id()]).unwrap_or_default().peak);
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    let (ms, output) = (ms(started_at.elapsed()), child.wait_with_output()?);
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} exited with {}: {error}", output.status);
    Ok(Cost { ms, peak_mib })
}

/// Keys in pseudo-random order, as if written by many clients, so that an index is not filled
/// sequentially.
fn key(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Writes a backup in the format of `snapshot save`, with one revision per key.
fn write_backup(path: &Path, keys: u64) -> Result<()> {
    let mut writer = Writer::seeking(BufWriter::new(File::create_new(path)?))?;
    writer.bucket(b"key")?;
    for number in 1..=keys {
        let revision = number as i64 + 1;
        let (key, value) = (key(number).into(), vec![b'v'; VALUE_BYTES].into());
        let (create_revision, mod_revision) = (revision, revision);
        let pair = KeyValue { key, value, create_revision, mod_revision, version: 1, lease: 0 };
        let row = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        writer.row(&row, &pair.encode_to_vec())?;
    }
    writer.bucket(b"meta")?;
    writer.row(b"consistent_index", &(keys + 1).to_be_bytes())?;
    writer.row(b"term", &2u64.to_be_bytes())?;
    for bucket in OTHER_BUCKETS {
        writer.bucket(bucket.as_bytes())?;
    }
    let mut file = writer.finish_seeking()?.1.into_inner()?;
    file.rewind()?;
    let mut sum = Sha256::new();
    let mut block = vec![0; 1 << 20];
    while let length @ 1.. = std::io::Read::read(&mut file, &mut block)? {
        sum.update(&block[..length]);
    }
    Ok(file.write_all(&sum.finalize())?)
}
