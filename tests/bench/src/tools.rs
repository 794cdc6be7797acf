//! Compares the command-line tools with etcd's: restore a backup, start a member from it, save a
//! backup, and get one key.
//!
//! Each result covers a whole process from start to exit: its wall time and peak memory. Both
//! subjects start from the same backup file, which this module writes.

use std::fs::File;
use std::io::{BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bolt::Writer;
use prost::Message;
use proto::mvccpb::KeyValue;
use sha2::{Digest, Sha256};

use super::cluster::{Cluster, Program, Subject};
use super::error::BenchError;
use super::process;
use super::requirements::Verdict;

/// The size of each value in the backup. Keys are 16 bytes.
const VALUE_BYTES: usize = 100;
/// The number of gets. The median is reported.
const GETS: usize = 50;
/// How often a running process's memory is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// The measured steps, in order.
const STEPS: [&str; 5] =
    ["snapshot restore", "server start", "snapshot save", "server during save", "get"];
const RESTORE: usize = 0;
const SAVE: usize = 2;
const GET: usize = 4;
/// Targets for the first subject's times, as fractions of the second's: restore and save no slower,
/// get in a third of the time.
const TIMES_MAX: [(usize, f64); 3] = [(RESTORE, 1.0), (SAVE, 1.0), (GET, 1.0 / 3.0)];
/// The memory target for restore and save is a fifth of the file size plus this allowance.
const MEMORY_ALLOWANCE_MIB: f64 = 64.0;
/// The buckets of an etcd database, other than `key` and `meta`.
const OTHER_BUCKETS: [&str; 8] =
    ["lease", "alarm", "cluster", "members", "members_removed", "auth", "authUsers", "authRoles"];

/// A server with its tools.
struct Tools {
    server: Subject,
    ctl: PathBuf,
    utl: PathBuf,
}

impl Tools {
    fn of(server: &Subject) -> Result<Self, BenchError> {
        let server = server.clone();
        match server.program {
            Program::Etcd => {
                let programs = tests::etcd::programs()?;
                Ok(Self { server, ctl: programs.etcdctl, utl: programs.etcdutl })
            }
            Program::Instar | Program::Floor => {
                let path = server.binary.with_file_name("instarctl");
                if !path.exists() {
                    return Err(BenchError::NoBinary { label: "instarctl".to_owned(), path });
                }
                Ok(Self { server, ctl: path.clone(), utl: path })
            }
        }
    }
}

/// The cost of a step. `ms` is `None` for a step that has no duration of its own.
#[derive(Clone, Copy, Default)]
struct Cost {
    ms: Option<f64>,
    peak_mib: f64,
}

/// The cost of each step.
type Costs = [Cost; STEPS.len()];

/// Measures the subjects alternately. Returns a Markdown table and the verdicts on the first
/// subject's targets.
pub fn compare(
    subjects: &[Subject],
    (keys, runs): (u64, usize),
    directory: &Path,
) -> Result<(String, Vec<Verdict>), BenchError> {
    let tools = subjects.iter().map(Tools::of).collect::<Result<Vec<_>, _>>()?;
    let scratch = tempfile::Builder::new().prefix("tools-").tempdir_in(directory);
    let scratch = scratch.map_err(BenchError::io("create a directory"))?;
    let backup = scratch.path().join("backup.db");
    write_backup(&backup, keys)?;
    let mut costs = vec![Vec::new(); tools.len()];
    for run in 1..=runs {
        for (tools, costs) in tools.iter().zip(&mut costs) {
            eprintln!("{}, run {run}", tools.server.label);
            costs.push(measure(tools, &backup, scratch.path())?);
        }
    }
    let costs: Vec<Costs> = costs.iter().map(|runs| medians(runs)).collect();
    let bytes = backup.metadata().map_err(BenchError::io("read the backup's size"))?.len();
    let mut table = format!("A backup of {keys} keys, {} MiB\n\n", bytes >> 20);
    table += "| | program | ms | peak MiB |\n|---|---|--:|--:|\n";
    for (at, step) in STEPS.iter().enumerate() {
        for (tools, costs) in tools.iter().zip(&costs) {
            let Cost { ms, peak_mib } = costs[at];
            let ms = ms.map_or("-".to_owned(), |ms| format!("{ms:.0}"));
            table += &format!("| {step} | {} | {ms} | {peak_mib:.0} |\n", tools.server.label);
        }
    }
    Ok((table, evaluate(&costs, (bytes >> 20) as f64)))
}

/// The medians of all runs, step by step.
fn medians(runs: &[Costs]) -> Costs {
    std::array::from_fn(|at| Cost {
        ms: median(runs.iter().filter_map(|run| run[at].ms).collect()),
        peak_mib: median(runs.iter().map(|run| run[at].peak_mib).collect()).unwrap_or_default(),
    })
}

/// Evaluates the first subject's targets. Returns no verdicts unless there are two subjects.
fn evaluate(costs: &[Costs], file_mib: f64) -> Vec<Verdict> {
    let [first, second] = costs else { return Vec::new() };
    let times = TIMES_MAX.iter().filter_map(|&(at, most)| {
        let ratio = first[at].ms? / second[at].ms?;
        let about = format!("{}, ms: {ratio:.2} (must be at most {most:.2})", STEPS[at]);
        Some(Verdict::new(ratio <= most, &about))
    });
    let most_mib = file_mib / 5.0 + MEMORY_ALLOWANCE_MIB;
    let memory = [RESTORE, SAVE].into_iter().map(|at| {
        let peak_mib = first[at].peak_mib;
        let about = format!(
            "{}, peak MiB: {peak_mib:.0} (must be at most {most_mib:.0}, absolute)",
            STEPS[at]
        );
        Verdict::new(peak_mib <= most_mib, &about)
    });
    times.chain(memory).collect()
}

fn measure(tools: &Tools, backup: &Path, scratch: &Path) -> Result<Costs, BenchError> {
    let mut restored = Cost::default();
    let cluster = Cluster::start_on(&tools.server, 1, scratch, &mut |server| {
        let mut command = Command::new(&tools.utl);
        command.args(["snapshot", "restore"]).arg(backup).args(restore_flags(server));
        restored = run(&mut command)?;
        Ok(())
    })?;
    let pids = cluster.pids();
    let started_peak_mib = peak_mib(&pids)?;
    let endpoints = format!("--endpoints={}", cluster.leader());
    let saved = scratch.join("saved.db");
    let mut save = Command::new(&tools.ctl);
    let saved_in = run(save.args([&endpoints, "snapshot", "save"]).arg(&saved))?;
    let server = Cost { ms: None, peak_mib: peak_mib(&pids)? - started_peak_mib };
    let mut times = Vec::new();
    for number in 1..=GETS as u64 {
        let mut get = Command::new(&tools.ctl);
        let started_at = Instant::now();
        let output = get.args([&endpoints, "get", &key(number)]).output();
        times.push(started_at.elapsed().as_secs_f64() * 1_000.0);
        let output = output.map_err(BenchError::io("run get"))?;
        if output.stdout.len() < VALUE_BYTES {
            return Err(BenchError::Load(format!("get did not find its key: {output:?}")));
        }
    }
    let got = run(Command::new(&tools.ctl).args([&endpoints, "get", &key(1)]))?;
    let started = Cost { ms: Some(millis(cluster.started_in())), peak_mib: started_peak_mib };
    Ok([restored, started, saved_in, server, Cost { ms: median(times), ..got }])
}

/// The server flags that `snapshot restore` needs to create its data directory.
fn restore_flags(server: &Command) -> Vec<String> {
    const KEPT: [&str; 5] = [
        "--data-dir",
        "--name",
        "--initial-cluster",
        "--initial-cluster-token",
        "--initial-advertise-peer-urls",
    ];
    let words: Vec<String> =
        server.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
    let kept = words.windows(2).filter(|pair| KEPT.contains(&pair[0].as_str()));
    kept.flatten().cloned().collect()
}

/// Runs a command to completion. Fails if it exits with an error.
fn run(command: &mut Command) -> Result<Cost, BenchError> {
    let name = command.get_program().display().to_string();
    let failed = || BenchError::io(format!("run {name}"));
    let started_at = Instant::now();
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut child = spawned.map_err(failed())?;
    let mut peak_kib = 0;
    let status = loop {
        // A process that has just exited has no memory statistics.
        let memory = process::memory_of(&[child.id()]).unwrap_or_default();
        peak_kib = memory.peak_kib.max(peak_kib);
        match child.try_wait().map_err(failed())? {
            Some(status) => break status,
            None => std::thread::sleep(SAMPLE_INTERVAL),
        }
    };
    let ms = Some(millis(started_at.elapsed()));
    if status.success() {
        return Ok(Cost { ms, peak_mib: peak_kib as f64 / 1024.0 });
    }
    let mut error = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_string(&mut error).map_err(failed())?;
    }
    Err(BenchError::Load(format!("{name} exited with {status}: {error}")))
}

fn peak_mib(pids: &[u32]) -> Result<f64, BenchError> {
    Ok(process::memory_of(pids)?.peak_kib as f64 / 1024.0)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// Keys in pseudo-random order, as if written by many clients, so that an index is not filled
/// sequentially.
fn key(number: u64) -> String {
    format!("{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Writes a backup in the format of `snapshot save`, with one revision per key.
fn write_backup(path: &Path, keys: u64) -> Result<(), BenchError> {
    let failed = |error: bolt::WriteError| BenchError::Load(format!("write the backup: {error}"));
    let io = || BenchError::io("write the backup");
    let file = File::options().read(true).write(true).create_new(true).open(path).map_err(io())?;
    let mut writer = Writer::seeking(BufWriter::new(file)).map_err(failed)?;
    writer.bucket(b"key").map_err(failed)?;
    for number in 1..=keys {
        let revision = number as i64 + 1;
        let (key, value) = (key(number).into(), vec![b'v'; VALUE_BYTES].into());
        let (create_revision, mod_revision) = (revision, revision);
        let pair = KeyValue { key, value, create_revision, mod_revision, version: 1, lease: 0 };
        let row = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
        writer.row(&row, &pair.encode_to_vec()).map_err(failed)?;
    }
    writer.bucket(b"meta").map_err(failed)?;
    writer.row(b"consistent_index", &(keys + 1).to_be_bytes()).map_err(failed)?;
    writer.row(b"term", &2u64.to_be_bytes()).map_err(failed)?;
    for bucket in OTHER_BUCKETS {
        writer.bucket(bucket.as_bytes()).map_err(failed)?;
    }
    let (_, sink) = writer.finish_seeking().map_err(failed)?;
    let mut file = sink.into_inner().map_err(|error| io()(error.into_error()))?;
    file.rewind().map_err(io())?;
    let mut sum = Sha256::new();
    std::io::copy(&mut file, &mut sum).map_err(io())?;
    file.write_all(&sum.finalize()).map_err(io())
}
