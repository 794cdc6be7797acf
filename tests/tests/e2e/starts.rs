//! Generated first starts. Where etcd serves, Instar must serve, or refuse as `differences.md` says.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tests::case::{Case, TestContext, Verdict};
use tests::client::within;
use tests::cluster::{ClusterSpec, Member, Program};
use tests::ctl::{Ctl, text};
use tests::wait::Wait;
use tests::{needs_etcd, needs_instar};

use crate::starts;

pub const CASES: &[Case] = &tests::cases![
    starts::some_settings_work_as_with_etcd: early,
    starts::all_settings_work_as_with_etcd: compiling slow,
];

const DIFFERENCES: &str = include_str!("../../../docs/differences.md");
/// The settings that Instar may refuse. Its message and that page must name them.
const REFUSED: [&str; 3] = ["ETCD_ARCHIVE_URL", "--client-cert-auth", "--peer-client-cert-auth"];
/// These would reach outside the test, or lock the host's memory.
const UNTRIED: [&str; 2] = ["enable-distributed-tracing", "memory-mlock"];

const NUMBERS: &[&str] =
    &["0", "1", "-1", "0x400", "104857600", "4294967296", "9223372036854775807"];
const DURATIONS: &[&str] = &["0", "-1s", "1ms", "1.5h", "2562047h"];
const SWITCHES: &[&str] = &["TRUE", "false"];
/// `@` is the member's working directory.
const TEXTS: &[(&str, &[&str])] = &[
    ("archive-url", &["https://downloads.test/etcd.tar.gz"]),
    ("auth-token", &["", "simple,ttl=1m"]),
    ("auto-compaction-retention", &["", "5m", "0.5h"]),
    ("cipher-suites", &[""]),
    ("cors", &["", "*", "http://a.test:1,*"]),
    ("feature-gates", &["", "AllAlpha=true", "AllBeta=false"]),
    ("host-whitelist", &["", "a.test, b.test"]),
    ("initial-cluster-token", &["", "größe 1"]),
    ("listen-metrics-urls", &["", "unix:@/metrics", "http://127.0.0.1:0"]),
    ("log-format", &["", "console"]),
    ("log-level", &["", "WARN", "warning", "dpanic"]),
    ("log-outputs", &["", "file://@/etcd.log", "/dev/null", "stdout,etcd.log"]),
    ("metrics", &["", "all"]),
    ("tls-min-version", &["", "TLS1.3"]),
    ("wal-dir", &["", "@/logs/wal", "@/m0/wal", "@/m0/member/wal", "logs/"]),
];
/// What an installer does to the data directory, `m0`, before the first start.
const PREPARATIONS: [&str; 8] = [
    "true",
    "mkdir -m 777 m0",
    "mkdir -p m0/lost+found && touch m0/.keep m0/notes.txt",
    "mkdir disk && ln -s disk m0",
    "mkdir -p m0/member/lost+found",
    "mkdir -p m0/member/wal m0/member/snap",
    "mkdir m0 disk && ln -s ../disk m0/member",
    "mkdir -p m0/member disk && ln -s ../../disk m0/member/snap",
];

/// How a server gets its settings.
#[derive(Clone, Copy, Debug)]
enum Source {
    Flags,
    Variables,
    File,
    Utf16File,
}

type Setting = (String, &'static str);

#[derive(Debug)]
struct Start<'a> {
    setting: &'a Setting,
    source: Source,
    preparation: &'static str,
}

/// Each flag in etcd's help, with unusual values of its default's type.
async fn settings() -> Result<Vec<Setting>> {
    let help = Ctl::new(Program::Etcd.binary()?).succeeds("--help").await?;
    let mut flags = TEXTS.to_vec();
    for (name, default) in
        help.lines().filter_map(|line| line.strip_prefix("  --")?.split_once(' '))
    {
        match default.trim_matches([' ', '\'']) {
            _ if UNTRIED.contains(&name) => {}
            "true" | "false" => flags.push((name, SWITCHES)),
            default if default.parse::<u64>().is_ok() => flags.push((name, NUMBERS)),
            default if instar_config::parse_duration(default).is_ok() => {
                flags.push((name, DURATIONS))
            }
            _ => {}
        }
    }
    ensure!(flags.len() > TEXTS.len() + 30, "etcd's help has too few flags: {help}");
    Ok(flags
        .iter()
        .flat_map(|(name, values)| values.iter().map(|it| (name.to_string(), *it)))
        .collect())
}

impl Start<'_> {
    fn configure(&self, member: &mut Member) -> Result<()> {
        let directory = member.data_directory.parent().context("no parent")?.to_owned();
        let (script, file) = (directory.join("start.sh"), directory.join("etcd.yml"));
        let (server, here) = (text(&std::path::absolute(&member.binary)?), text(&directory));
        fs::write(
            &script,
            format!("cd '{here}' && {} && exec '{server}' \"$@\"", self.preparation),
        )?;
        member.set_flag(&self.setting.0, &self.setting.1.replace('@', &here));
        let flags = std::mem::replace(&mut member.flags, vec![text(&script)]);
        member.binary = "sh".into();
        let pairs = flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
        match self.source {
            Source::Flags => member.flags.extend(flags),
            Source::Variables => {
                let variable =
                    |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
                member
                    .variables
                    .extend(pairs.map(|(name, value)| (variable(name), value.to_owned())));
            }
            Source::File => {
                fs::write(&file, yaml(pairs).join("\n"))?;
                member.set_flag("config-file", &text(&file));
            }
            Source::Utf16File => {
                let content = format!("\u{feff}{}", yaml(pairs).join("\r\n"));
                fs::write(
                    &file,
                    Vec::from_iter(content.encode_utf16().flat_map(u16::to_le_bytes)),
                )?;
                member.variables.push(("ETCD_CONFIG_FILE".to_owned(), text(&file)));
            }
        }
        Ok(())
    }

    /// The error has the end of the log.
    async fn serve(&self, program: Program, scratch: &Path) -> Result<()> {
        let directory = tempfile::tempdir_in(scratch)?;
        let mut cluster = ClusterSpec::new(program, 1, directory.path()).prepare()?;
        let member = &mut cluster.members[0];
        self.configure(member)?;
        member.spawn()?;
        let wait = Wait::new("the member serves").at_most(Duration::from_secs(20));
        while let Err(status) = within(Duration::from_secs(5), member.client().get("key")).await {
            if member.ended()?.is_some() {
                bail!("{}", member.log().lines().last().unwrap_or_default());
            }
            wait.pause(&status.to_string()).await?;
        }
        Ok(())
    }
}

fn yaml<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let line = |(name, value)| match name {
        "log-outputs" => format!("{name}: [{value}]"),
        _ => format!("{name}: {value}"),
    };
    pairs.map(line).collect()
}

async fn compare(ctx: TestContext, count: usize) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let (settings, mut random) = (settings().await?, StdRng::seed_from_u64(ctx.seed));
    let sources = [Source::Flags, Source::Variables, Source::File, Source::Utf16File];
    let all = Vec::from_iter(settings.iter().flat_map(|it| sources.map(|source| (it, source))));
    let (mut served, mut differences) = (0, Vec::new());
    for (&(setting, source), preparation) in
        all.sample(&mut random, count).zip(PREPARATIONS.into_iter().cycle())
    {
        let start = Start { setting, source, preparation };
        let Err(error) = start.serve(Program::Instar, &ctx.directory).await else {
            served += 1;
            continue;
        };
        let error = error.to_string();
        let is_listed = REFUSED.iter().any(|it| error.contains(it) && DIFFERENCES.contains(it));
        if !is_listed && start.serve(Program::Etcd, &ctx.directory).await.is_ok() {
            differences.push(format!("{start:?}: {error}"));
        }
    }
    let tried = count.min(all.len());
    ctx.note(format!("Instar served after {served} of {tried} starts"));
    ensure!(differences.is_empty(), "only etcd serves after:\n{}", differences.join("\n"));
    ensure!(served > tried / 3, "most starts are invalid for both servers");
    Ok(Verdict::Passed)
}

pub async fn some_settings_work_as_with_etcd(ctx: TestContext) -> Result<Verdict> {
    compare(ctx, 40).await
}

pub async fn all_settings_work_as_with_etcd(ctx: TestContext) -> Result<Verdict> {
    compare(ctx, usize::MAX).await
}
