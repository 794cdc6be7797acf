//! The rehearsal and `doctor` must predict the take-over, however etcd is set up.
//!
//! Other cases run etcd on this host too, so each rehearsal names its process or its data directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member, Program, free_port};
use tests::ctl::{Ctl, text};
use tests::etcd::Release;
use tests::wait::until;

use super::facts::wait_published;
use super::rehearsal::without_arguments;
use super::{DOES_NOT_VOTE, TOOK_OVER, etcd, put, without_etcd};
use crate::migration::writes;

const PASSED: &str = "Verdict: passed";

/// How etcd gets its settings.
#[derive(Clone, Copy, Debug)]
enum Form {
    Flags,
    Variables,
    File,
}

/// What etcd tolerates, and a take-over may not.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Oddity {
    None,
    AbsoluteSnapLink,
    RelativeSnapLink,
    EarlierBackup,
    Rancher,
    StalePeerUrl,
    LeftoverForce,
    UnusableTracing,
}

const FORMS: [Form; 3] = [Form::Flags, Form::Variables, Form::File];
const ODDITIES: [Oddity; 8] = [
    Oddity::None,
    Oddity::AbsoluteSnapLink,
    Oddity::RelativeSnapLink,
    Oddity::EarlierBackup,
    Oddity::Rancher,
    Oddity::StalePeerUrl,
    Oddity::LeftoverForce,
    Oddity::UnusableTracing,
];

#[derive(Clone, Copy, Debug)]
struct SetUp {
    form: Form,
    oddity: Oddity,
    has_peer: bool,
}

impl SetUp {
    /// Part of the message with which the take-over is refused.
    fn refusal(self) -> Option<&'static str> {
        match self.oddity {
            Oddity::RelativeSnapLink => Some("relative link"),
            Oddity::EarlierBackup => Some("from an earlier take-over"),
            Oddity::Rancher => Some("RKE2"),
            Oddity::StalePeerUrl if self.has_peer => Some("does not lead to this process"),
            Oddity::LeftoverForce if self.has_peer => Some("would split this member"),
            Oddity::UnusableTracing => Some("trace exporter"),
            _ => None,
        }
    }

    /// Changes a member that has run once, and is stopped.
    fn apply_oddity(self, member: &mut Member) -> Result<()> {
        let files = member.data_directory.join("member");
        let moved_snap = member.data_directory.join("snap");
        match self.oddity {
            Oddity::None | Oddity::StalePeerUrl => {}
            Oddity::AbsoluteSnapLink | Oddity::RelativeSnapLink => {
                fs::rename(files.join("snap"), &moved_snap)?;
                let is_relative = self.oddity == Oddity::RelativeSnapLink;
                let target = if is_relative { Path::new("../snap") } else { &moved_snap };
                symlink(target, files.join("snap"))?;
            }
            Oddity::EarlierBackup => {
                let wal = member.data_directory.with_extension("wal");
                fs::rename(files.join("wal"), &wal)?;
                fs::create_dir(wal.join("etcd-backup"))?;
                fs::write(wal.join("etcd-backup/0.wal"), "")?;
                member.set_flag("wal-dir", &text(&wal));
            }
            Oddity::Rancher => {
                let parent = member.data_directory.with_file_name("rke2/server/db");
                fs::create_dir_all(&parent)?;
                fs::rename(&member.data_directory, parent.join("etcd"))?;
                member.data_directory = parent.join("etcd");
                fs::write(member.data_directory.join("name"), &member.name)?;
                member.set_flag("data-dir", &text(&parent.join("etcd")));
            }
            Oddity::LeftoverForce => member.set_flag("force-new-cluster", "true"),
            Oddity::UnusableTracing => {
                member.set_flag("enable-distributed-tracing", "true");
                member.set_flag("distributed-tracing-address", "a b");
            }
        }
        Ok(())
    }

    fn apply_form(self, member: &mut Member) -> Result<()> {
        match self.form {
            Form::Flags => return Ok(()),
            Form::Variables => member.variables = variables(member),
            Form::File => {
                let file = member.log_path.with_extension("yaml");
                let lines = settings(member).into_iter().map(|(key, it)| format!("{key}: {it}\n"));
                fs::write(&file, String::from_iter(lines))?;
                member.variables = vec![("ETCD_CONFIG_FILE".to_owned(), text(&file))];
            }
        }
        member.flags.clear();
        Ok(())
    }

    async fn start(self, directory: &Path) -> Result<Cluster> {
        let spec = etcd(Release::V3_7, 1, directory)?.flag("strict-reconfig-check", false);
        let mut cluster = spec.start().await?;
        // etcd acts on --force-new-cluster at each start, so the peer must join afterwards.
        let is_forced = self.oddity == Oddity::LeftoverForce;
        if self.has_peer && !is_forced {
            cluster.grow(0, false).await?;
        }
        let member = &mut cluster.members[0];
        put(member, "kept", "").await?;
        member.kill();
        self.apply_oddity(member)?;
        if self.oddity == Oddity::StalePeerUrl {
            let (old, new) = (member.peer_url(), format!("http://127.0.0.1:{}", free_port()));
            member.flags.iter_mut().for_each(|flag| *flag = flag.replace(&old, &new));
            member.set_flag("initial-cluster-state", "existing");
        }
        self.apply_form(member)?;
        member.start().await?;
        if self.has_peer && is_forced {
            cluster.grow(0, false).await?;
        }
        wait_published(&cluster).await?;
        Ok(cluster)
    }

    async fn must_be_judged_alike(self, ctx: &TestContext, name: &str) -> Result<()> {
        let mut cluster = self.start(&ctx.directory.join(name)).await?;
        let member = &mut cluster.members[0];
        let rehearsed = rehearse(ctx, member, &format!("--pid={}", pid(member)?)).await?;
        let doctor = Ctl::instarctl()?.with_long_timeouts().of(member);
        let doctor = doctor.run(&["doctor", "--data-dir", &text(&member.data_directory)]).await?;

        member.kill();
        member.binary = Program::Instar.binary()?;
        member.spawn()?;
        let outcome = if self.has_peer { DOES_NOT_VOTE } else { TOOK_OVER };
        until("Instar accepts the member, or exits", async || {
            Ok(member.ended()?.is_some() || member.log().contains(outcome))
        })
        .await?;
        let log = member.log();
        let expected = match self.refusal() {
            Some(cause) => [cause; 3],
            None => [outcome, PASSED, "directories suit Instar"],
        };
        for (printed, part) in [&log, &rehearsed, &doctor.stdout].into_iter().zip(expected) {
            ensure!(printed.contains(part), "no {part:?} in {printed}");
        }
        let is_refused = !log.contains(outcome);
        ensure!(rehearsed.contains("Verdict: failed") == is_refused, "{rehearsed}\n{log}");
        Ok(())
    }
}

fn pid(member: &Member) -> Result<u32> {
    member.pid().context("the member does not run")
}

fn settings(member: &Member) -> std::collections::BTreeMap<String, String> {
    let pairs = member.flags.iter().map(|it| it[2..].split_once('=').unwrap_or((&it[2..], "true")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn variables(member: &Member) -> Vec<(String, String)> {
    let variable = |name: String| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
    settings(member).into_iter().map(|(name, value)| (variable(name), value)).collect()
}

/// Returns all that the rehearsal prints while clients write.
async fn rehearse(ctx: &TestContext, member: &Member, arguments: &str) -> Result<String> {
    let command = without_arguments(ctx, "--for=500ms")?;
    let output = writes::during(&[member.client()], ctx.seed, command.run(arguments)).await?;
    ensure!(output.succeeded() == output.stdout.contains(PASSED), "{}", output.stdout);
    Ok(output.stdout + &output.stderr)
}

pub async fn random_set_up_is_judged_alike(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut random = StdRng::seed_from_u64(ctx.seed);
    for round in 0..ctx.scale {
        let set_up = SetUp {
            form: *FORMS.choose(&mut random).context("no form")?,
            oddity: *ODDITIES.choose(&mut random).context("no oddity")?,
            has_peer: random.random(),
        };
        let judged = set_up.must_be_judged_alike(&ctx, &round.to_string()).await;
        judged.with_context(|| format!("{set_up:?}"))?;
    }
    Ok(Verdict::Passed)
}

pub async fn each_set_up_is_judged_alike(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let mut random = StdRng::seed_from_u64(ctx.seed);
    for oddity in ODDITIES {
        let depends_on_peers = matches!(oddity, Oddity::StalePeerUrl | Oddity::LeftoverForce);
        for has_peer in [false, true].into_iter().filter(|it| !it || depends_on_peers) {
            let form = *FORMS.choose(&mut random).context("no form")?;
            let set_up = SetUp { form, oddity, has_peer };
            let judged = set_up.must_be_judged_alike(&ctx, &format!("{oddity:?}{has_peer}")).await;
            judged.with_context(|| format!("{set_up:?}"))?;
        }
    }
    Ok(Verdict::Passed)
}

pub async fn rehearsal_finds_the_process_or_checks_the_description(
    ctx: TestContext,
) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let cluster = etcd(Release::V3_7, 2, &ctx.directory)?.start().await?;
    let member = &cluster.members[0];
    let listed = without_arguments(&ctx, "--for=1s")?
        .fails(&[""; 0], "several etcd processes")
        .await?
        .stderr;
    for member in &cluster.members {
        let line = format!("--pid={} (data in {})", pid(member)?, text(&member.data_directory));
        ensure!(listed.contains(&line), "no {line:?} in {listed}");
    }
    let lines = variables(member).into_iter().map(|(name, it)| format!("{name}=\"{it}\"\n"));
    let all = String::from_iter(lines);
    fs::write(ctx.directory.join("etcd"), &all)?;
    fs::write(ctx.directory.join("etcd.env"), &all)?;
    fs::write(ctx.directory.join("partial"), all.replace("ETCD_BCRYPT_COST", "#"))?;
    fs::write(ctx.directory.join("compose.yaml"), "services: {etcd: {}}")?;
    let by_directory = format!("--data-dir={}", text(&member.data_directory));
    for (arguments, parts) in [
        (&*by_directory, [PASSED, "Write pause"]),
        ("--env-file=etcd", [PASSED, "Write pause"]),
        ("etcd.env", ["Verdict: incomplete", "--env-file"]),
        ("--env-file=partial", ["Verdict: incomplete", "has a different value for --bcrypt-cost"]),
        ("compose.yaml", ["Verdict: incomplete", "none of etcd's settings"]),
        ("missing", ["Verdict: incomplete", "no such file"]),
        ("--pid=0", ["Verdict: incomplete", "/proc/0/cmdline"]),
    ] {
        let printed = rehearse(&ctx, member, arguments).await?;
        ensure!(parts.iter().all(|it| printed.contains(it)), "{arguments}: {printed}");
        ensure!(printed.matches("pause").count() <= 1, "two estimates: {printed}");
    }
    Ok(Verdict::Passed)
}

/// etcd has a relative data directory and a configuration file, on a mount that only its own namespace has.
pub async fn rehearsal_reads_a_container(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    if !Ctl::new("unshare").run("--mount true").await.is_ok_and(|it| it.succeeded()) {
        return Ok(Verdict::Skipped("a mount namespace needs root and unshare".to_owned()));
    }
    let mut cluster = etcd(Release::V3_7, 1, &ctx.directory)?.prepare()?;
    let member = &mut cluster.members[0];
    let [volume, inner] = ["volume", "inner"].map(|name| ctx.directory.join(name));
    [&volume, &inner].into_iter().try_for_each(fs::create_dir)?;
    member.set_flag("data-dir", "data");
    let lines = settings(member).into_iter().map(|(key, value)| format!("{key}: {value}\n"));
    fs::write(volume.join("settings.yaml"), String::from_iter(lines))?;
    symlink(inner.join("settings.yaml"), volume.join("link"))?;
    let script = r#"mount --bind "$0" "$1" && cd "$1" && exec "$2" --config-file="$1/link""#;
    let program = text(&std::mem::replace(&mut member.binary, "unshare".into()));
    let words = ["--mount", "sh", "-c", script, &text(&volume), &text(&inner), &program];
    member.flags = words.map(str::to_owned).to_vec();
    member.start().await?;
    let printed = rehearse(&ctx, member, &format!("--pid={}", pid(member)?)).await?;
    ensure!(printed.contains(PASSED), "{printed}");
    Ok(Verdict::Passed)
}
