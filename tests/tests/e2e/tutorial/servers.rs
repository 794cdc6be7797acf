//! The servers that a page of the manual starts, and the ports that stand in for the page's own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::cluster::{READY_TIMEOUT, free_port};
use tests::wait::Wait;
use tokio::process::{Child, Command};

/// The line that Instar and etcd log once they serve.
const READY: &str = "ready to serve client requests";
const LOOPBACK: &str = "127.0.0.1:";
/// The default URLs, spelled out so that their ports are replaced. A later flag overrides them.
const DEFAULT_URLS: &str = "--listen-client-urls=http://127.0.0.1:2379 \
    --advertise-client-urls=http://127.0.0.1:2379 --listen-peer-urls=http://127.0.0.1:2380 \
    --initial-advertise-peer-urls=http://127.0.0.1:2380";

/// Maps each loopback port of a page to a free one.
#[derive(Default)]
pub struct Ports(BTreeMap<u16, u16>);

impl Ports {
    pub fn localize(&mut self, command: &str) -> String {
        replace_ports(command, |port| *self.0.entry(port).or_insert_with(free_port))
    }

    pub fn to_page(&self, output: &str) -> String {
        let on_page = |port| self.0.iter().find(|(_, local)| **local == port);
        replace_ports(output, |port| on_page(port).map_or(port, |(page, _)| *page))
    }
}

fn replace_ports(text: &str, mut replace: impl FnMut(u16) -> u16) -> String {
    let mut parts = text.split(LOOPBACK);
    let mut replaced = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
        let (digits, rest) = part.split_at(end);
        let port = digits.parse().map_or(digits.to_owned(), |port| replace(port).to_string());
        replaced.extend([LOOPBACK, &port, rest]);
    }
    replaced
}

struct Server {
    /// With local ports.
    command: String,
    /// Killed on drop.
    process: Option<Child>,
    log: PathBuf,
}

/// Servers by their `--name`.
pub struct Servers {
    directory: PathBuf,
    /// Shell commands that run before each server's command.
    setup: String,
    by_name: BTreeMap<String, Server>,
    starts: usize,
}

impl Servers {
    pub fn new(directory: &Path, setup: String) -> Self {
        Self { directory: directory.to_owned(), setup, by_name: BTreeMap::new(), starts: 0 }
    }

    /// Runs a page's `instar …` or `etcd …` command, without waiting until the server is ready.
    pub fn start(&mut self, command: &str, ports: &mut Ports) -> Result<()> {
        let (program, flags) = command.split_once(' ').unwrap_or((command, ""));
        let name = flags.split(' ').find_map(|flag| flag.strip_prefix("--name="));
        // The folder of a configuration file has the member's name.
        let name = name.or_else(|| flags.strip_suffix("/instar.yaml")?.rsplit('/').next());
        let command = ports.localize(&format!("{program} {DEFAULT_URLS} {flags}"));
        self.spawn(name.unwrap_or("default"), command)
    }

    /// Starts a stopped server with its previous command.
    pub fn restart(&mut self, name: &str) -> Result<()> {
        let command = self.server(name)?.command.clone();
        self.spawn(name, command)
    }

    fn spawn(&mut self, name: &str, command: String) -> Result<()> {
        let is_running = self.by_name.get(name).is_some_and(|server| server.process.is_some());
        ensure!(!is_running, "{name} is already running");
        self.starts += 1;
        let log = self.directory.join(format!("{}-{name}.log", self.starts));
        let file = File::create(&log).context("create the server's log")?;
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("{}\nexec {command}", self.setup));
        shell.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let process = Some(shell.kill_on_drop(true).spawn().context("start bash")?);
        self.by_name.insert(name.to_owned(), Server { command, process, log });
        Ok(())
    }

    /// Sends SIGTERM, unless the server has exited already, and waits for its exit.
    pub async fn stop(&mut self, name: &str) -> Result<()> {
        let process = self.server(name)?.process.take();
        let mut process = process.with_context(|| format!("{name} is not running"))?;
        if let Some(pid) = process.id() {
            kill(Pid::from_raw(i32::try_from(pid)?), Signal::SIGTERM)?;
        }
        let exit = tokio::time::timeout(READY_TIMEOUT, process.wait()).await;
        exit.with_context(|| format!("{name} did not exit"))??;
        Ok(())
    }

    /// Waits until every running server has been ready once since its start.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let wait = Wait::new("the servers are ready").at_most(READY_TIMEOUT);
        for (name, server) in &mut self.by_name {
            let Some(process) = &mut server.process else { continue };
            while !String::from_utf8_lossy(&fs::read(&server.log)?).contains(READY) {
                if let Some(status) = process.try_wait()? {
                    bail!("{name} exited before it was ready: {status}");
                }
                wait.pause(&format!("{name} is not")).await?;
            }
        }
        Ok(())
    }

    fn server(&mut self, name: &str) -> Result<&mut Server> {
        self.by_name.get_mut(name).with_context(|| format!("no server is named {name}"))
    }
}
