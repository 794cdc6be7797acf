//! Runs the commands of the README and of the operator's pages. CONTRIBUTING.md describes the
//! page format.
//!
//! Unlike the tutorial, these pages start their own servers. Each page gets an empty directory
//! and free ports, so it never reaches a server that listens on the ports that it shows.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Program, READY_TIMEOUT, instarctl};
use tests::wait::Wait;
use tests::{needs_etcd, needs_program};

use super::page::{self, Action, Mode};
use super::servers::{Ports, Servers};
use super::{HINT_PREFIX, INTERRUPT, JSON_LOG_PREFIX};
use crate::maintenance::corrupt;
use crate::terminal::Terminal;

macro_rules! page {
    ($path:literal) => {
        ($path, include_str!(concat!("../../../../", $path)))
    };
}

const PAGES: [(&str, &str); 13] = [
    page!("README.md"),
    page!("CONTRIBUTING.md"),
    page!("docs/archive.md"),
    page!("docs/backup.md"),
    page!("docs/deployment.md"),
    page!("docs/export.md"),
    page!("docs/operations.md"),
    page!("docs/overload.md"),
    page!("docs/security.md"),
    page!("docs/sites.md"),
    page!("docs/tenants.md"),
    page!("docs/tls.md"),
    page!("docs/undo.md"),
];
const MIGRATION_PAGES: [(&str, &str); 3] =
    [page!("docs/from-etcd.md"), page!("docs/takeover.md"), page!("docs/migration.md")];
/// What the README's skipped build commands would produce.
const BUILT_FILES: [(&str, &[u8]); 2] = [
    ("target/machines/kv-1.1.8.wasm", machines::KV_1_1),
    ("examples/prefix-quota/prefix-quota.wasm", modules::PREFIX_QUOTA),
];
/// Name, client port and peer port of each member that the `cluster` directive starts.
const CLUSTER: [(&str, u16, u16); 3] =
    [("m1", 2379, 2380), ("m2", 22379, 22380), ("m3", 32379, 32380)];
/// Spells out the default endpoint, so that its port is replaced. `instarctl` rejects the
/// variable together with the flag.
const DEFAULT_ENDPOINT: &str = r#"instarctl() {
  case "$*" in
    *--endpoints*) command instarctl "$@" ;;
    *) ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS:-127.0.0.1:2379} command instarctl "$@" ;;
  esac
}"#;

/// Every command of the README and of the operator's pages gives the result that the page shows.
pub async fn manual_commands_run(ctx: TestContext) -> Result<Verdict> {
    needs_program!("curl");
    needs_program!("openssl");
    run_pages(&ctx, &PAGES, &[]).await
}

/// The same for the migration pages, which need the real etcd.
pub async fn migration_commands_run(ctx: TestContext) -> Result<Verdict> {
    let etcd = needs_etcd!();
    let programs = [("etcd", etcd.server.clone()), ("etcdutl", etcd.etcdutl.clone())];
    run_pages(&ctx, &MIGRATION_PAGES, &programs).await
}

/// The production page, with loopback addresses for its hosts and a directory for its bucket.
pub async fn production_commands_run(ctx: TestContext) -> Result<Verdict> {
    let etcd = needs_etcd!();
    let (path, text) = page!("docs/production.md");
    let [high, low] = tests::cluster::free_port().to_be_bytes();
    let archive = ctx.directory.join("archive");
    fs::create_dir(&archive)?;
    let text = text
        .replace("10.0.0.", &format!("127.{high}.{low}."))
        .replace("s3://bucket/prod", &format!("file://{}", archive.display()));
    run_pages(&ctx, &[(path, &text)], &[("etcdctl", etcd.etcdctl.clone())]).await
}

async fn run_pages(
    ctx: &TestContext,
    pages: &[(&str, &str)],
    extra_programs: &[(&str, PathBuf)],
) -> Result<Verdict> {
    let bin = ctx.directory.join("bin");
    fs::create_dir_all(&bin)?;
    let programs = [("instar", Program::Instar.binary()?), ("instarctl", instarctl()?)];
    for (name, path) in programs.iter().chain(extra_programs) {
        symlink(path, bin.join(name)).with_context(|| format!("link {name}"))?;
    }
    for (path, text) in pages {
        let started = Instant::now();
        let steps = page::parse(text).context(path.to_string())?;
        ensure!(!steps.is_empty(), "{path} has no commands");
        let mut runner = Runner::new(&ctx.directory, &path.replace('/', "-")).await?;
        for step in &steps {
            runner.step(&step.action).await.with_context(|| format!("{path}:{}", step.line))?;
        }
        ctx.note(format!("{path}: {:.1} s", started.elapsed().as_secs_f64()));
    }
    Ok(Verdict::Passed)
}

/// The state of one page while it runs.
struct Runner {
    directory: PathBuf,
    /// What each terminal runs first.
    setup: String,
    ports: Ports,
    servers: Servers,
    terminal: Terminal,
    background: Option<Terminal>,
    /// The latest value of each `<NAME>`.
    placeholders: BTreeMap<String, String>,
}

impl Runner {
    async fn new(root: &Path, name: &str) -> Result<Self> {
        let directory = root.join(name);
        for (path, bytes) in BUILT_FILES {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().context("the file has no directory")?)?;
            fs::write(path, bytes)?;
        }
        let root = root.display();
        let setup = format!("export PATH='{root}/bin':$PATH; cd '{root}/{name}'");
        // Without a shared cache, each new member would spend seconds compiling the state machine.
        let cache = format!("export ETCD_MACHINE_CACHE_DIR='{root}/machine-cache'");
        let servers = Servers::new(&directory, format!("{setup}\n{cache}"));
        let mut ports = Ports::default();
        let setup = format!("{setup}\n{}", ports.localize(DEFAULT_ENDPOINT));
        let terminal = Terminal::open(&setup, &directory).await?;
        let placeholders = BTreeMap::new();
        Ok(Self { directory, setup, ports, servers, terminal, background: None, placeholders })
    }

    async fn step(&mut self, action: &Action) -> Result<()> {
        let (text, expected, mode) = match action {
            Action::Directive(directive) => return self.directive(directive).await,
            Action::Command { text, expected, mode } => (text, expected, *mode),
        };
        let command = text.split_once(" # ").map_or(text.as_str(), |(command, _)| command.trim());
        let is_server = matches!(command.split(' ').next(), Some("instar" | "etcd"));
        match mode {
            Mode::Skip => Ok(()),
            _ if is_server => {
                let command = self.fill_in(command);
                self.servers.start(&command, &mut self.ports)
            }
            Mode::Background => {
                self.servers.wait_ready().await?;
                let mut terminal = Terminal::open(&self.setup, &self.directory).await?;
                terminal.enter(&self.localize(command)).await?;
                self.background = Some(terminal);
                Ok(())
            }
            Mode::Once | Mode::Retry => self.run(command, expected, mode).await,
        }
    }

    /// Does what a page describes in prose, or prepares the situation that it describes.
    async fn directive(&mut self, directive: &str) -> Result<()> {
        let (verb, argument) = directive.split_once(' ').unwrap_or((directive, ""));
        match verb {
            "cluster" => self.start_cluster(argument)?,
            "start" => argument.split(' ').try_for_each(|name| self.servers.restart(name))?,
            "stop" => {
                self.servers.wait_ready().await?;
                for name in argument.split(' ') {
                    self.servers.stop(name).await?;
                }
            }
            "diverge" => corrupt(&self.directory.join(argument))?,
            "until" => self.run(argument, "", Mode::Retry).await?,
            "await" => {
                let terminal = self.background.as_mut().context("no background command")?;
                terminal.read_until(READY_TIMEOUT, |output, _| output.contains(argument)).await?;
            }
            "interrupt" => {
                let mut terminal = self.background.take().context("no background command")?;
                terminal.type_in(INTERRUPT).await?;
                let (output, exit) =
                    terminal.read_until(READY_TIMEOUT, |_, exit| exit.is_some()).await?;
                ensure!(exit == Some(0), "the background command exited with {exit:?}:\n{output}");
            }
            _ => bail!("unknown directive {verb:?}"),
        }
        Ok(())
    }

    fn start_cluster(&mut self, flags: &str) -> Result<()> {
        let members = CLUSTER.map(|(name, _, peer)| format!("{name}=http://127.0.0.1:{peer}"));
        let members = members.join(",");
        for (name, client, peer) in CLUSTER {
            let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
            let command = format!(
                "instar --name={name} --listen-client-urls={client} \
                 --advertise-client-urls={client} --listen-peer-urls={peer} \
                 --initial-advertise-peer-urls={peer} --initial-cluster={members} {flags}"
            );
            self.servers.start(&command, &mut self.ports)?;
        }
        Ok(())
    }

    /// Runs a command and checks its exit status, and its output if the page shows any.
    async fn run(&mut self, command: &str, expected: &str, mode: Mode) -> Result<()> {
        self.servers.wait_ready().await?;
        let must_fail = expected.lines().any(|line| line.starts_with("Error: "));
        let pattern = if expected.is_empty() { "…" } else { expected };
        let local_command = self.localize(command);
        let wait = Wait::new("the output matches").at_most(READY_TIMEOUT);
        loop {
            self.terminal.enter(&local_command).await?;
            let (output, exit) =
                self.terminal.read_until(READY_TIMEOUT, |_, exit| exit.is_some()).await?;
            let output = self.ports.to_page(&output);
            let is_noise =
                |line: &str| line.starts_with(JSON_LOG_PREFIX) || line.starts_with(HINT_PREFIX);
            let shown: Vec<&str> = output.lines().filter(|line| !is_noise(line)).collect();
            let values = page::match_output(pattern, &shown.join("\n"));
            if let Some(values) = values.filter(|_| (exit != Some(0)) == must_fail) {
                self.placeholders.extend(values);
                return Ok(());
            }
            let seen = format!(
                "`{command}` exited with {exit:?} and printed:\n{output}the page has:\n{expected}"
            );
            ensure!(mode == Mode::Retry, seen);
            wait.pause(&seen).await?;
        }
    }

    /// Replaces the page's placeholders and ports in a command.
    fn localize(&mut self, command: &str) -> String {
        let command = self.fill_in(command);
        self.ports.localize(&command)
    }

    fn fill_in(&self, command: &str) -> String {
        let values = self.placeholders.iter();
        values.fold(command.to_owned(), |command, (name, value)| command.replace(name, value))
    }
}
