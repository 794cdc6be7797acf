//! Runs the commands of the documentation. This file covers `docs/tutorial.md` and
//! `docs/authentication.md`; `manual` covers the pages that start their own servers.
//!
//! Each command is typed into a terminal and must print what the page shows below it. Both pages
//! run once with `instarctl` and once with the real etcdctl. In a `console` block:
//!
//! - `$ ` starts a command.
//! - `> ` starts a line of input, which is typed once the output above it has appeared. `^C` is
//!   Ctrl-C.
//! - `! ` starts an expected error. That command must fail; all others must succeed.
//!
//! A `console background` block runs in its own terminal, while the following commands run. With
//! `first`, those wait until it has printed all its output. `docker` is emulated on a cluster of
//! processes. `sleep` is skipped: the next command is retried until its output matches.

mod manual;
pub mod page;
mod servers;

use std::fmt::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, instarctl};
use tests::wait::Wait;
use tests::{needs_etcd, needs_program};

pub use self::manual::{manual_commands_run, migration_commands_run, production_commands_run};
use super::terminal::{PROMPTS, Terminal};

const TUTORIAL: &str = include_str!("../../../docs/tutorial.md");
/// Lower bound on the number of commands, so that a parser that finds none cannot pass.
const MIN_TUTORIAL_COMMANDS: usize = 72;
const AUTH_PAGE: &str = include_str!("../../../docs/authentication.md");
const MIN_AUTH_COMMANDS: usize = 19;
/// Timeout for a command's expected output. It covers the expiry of a 60 s lease.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(90);
/// Index of the member that is the leader in the tutorial.
const LEADER: usize = 1;
/// Commands whose output contains times, IDs and sizes.
const VARYING_COMMANDS: [&str; 3] = ["endpoint", "member", "lease"];
const UNITS: [&str; 3] = ["kB", "MB", "GB"];
const INTERRUPT: &str = "\u{3}";
/// How a terminal echoes `INTERRUPT`.
const INTERRUPT_ECHO: &str = "^C";
/// Starts a line of etcdctl's own log, which also goes to the terminal.
const JSON_LOG_PREFIX: &str = "{\"level\":";
/// Starts the line that instarctl, unlike etcdctl, adds to an error.
const HINT_PREFIX: &str = "Hint: ";
/// Makes `date` print the time that the page shows.
const FIXED_DATE: &str = "date() { echo 2025-07-14-10-30-00; }";
/// The header of the leader column in `endpoint status -w table`.
const LEADER_COLUMN: &str = "IS LEADER";
const CELL_SEPARATOR: &str = " │ ";

/// A command on the page.
#[derive(Debug, Default)]
struct Step {
    command: String,
    /// The expected output, including the echo of the input.
    printed: String,
    typed: Vec<Input>,
    errors: Vec<String>,
    is_background: bool,
    /// Whether the next command waits until this one has printed all its output.
    is_first: bool,
}

#[derive(Debug)]
struct Input {
    /// The output that must appear before `text` is typed.
    after: String,
    text: String,
}

fn parse_steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut block: Option<&str> = None;
    for line in page.lines() {
        if line.starts_with("```") {
            block = line.strip_prefix("```console").filter(|_| block.is_none());
            continue;
        }
        let Some(words) = block else { continue };
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step {
                command: command.to_owned(),
                is_background: words.contains("background"),
                is_first: words.contains("first"),
                ..Step::default()
            });
        } else if let Some(step) = steps.last_mut() {
            step.add(line);
        }
    }
    steps
}

impl Step {
    /// Adds a line that follows the command on the page.
    fn add(&mut self, line: &str) {
        if let Some(error) = line.strip_prefix("! ") {
            self.errors.push(error.to_owned());
            return;
        }
        let typed = line.strip_prefix('>').map(|text| format!("{}\n", text.trim_start()));
        let is_interrupt = line == INTERRUPT_ECHO;
        if let Some(text) = typed.clone().or_else(|| is_interrupt.then(|| INTERRUPT.to_owned())) {
            self.typed.push(Input { after: self.printed.clone(), text });
        }
        if !is_interrupt {
            self.printed += &typed.unwrap_or_else(|| format!("{line}\n"));
        }
    }

    /// Compares output with the page's, ignoring values that differ from run to run.
    fn output_matches(&self, printed: &str, page: &str) -> bool {
        if VARYING_COMMANDS.iter().any(|word| self.command.contains(&format!(" {word} "))) {
            normalize(printed) == normalize(page)
        } else {
            printed == page
        }
    }

    /// Whether the output and the exit status match the page.
    fn result_matches(&self, printed: &str, exit: i32) -> bool {
        // Shells differ in what they print on exit.
        if self.command == "exit" || self.opens_shell() {
            return true;
        }
        let is_error = |line: &&str| self.errors.iter().any(|error| line.contains(error));
        let rest = printed.split_inclusive('\n');
        let rest: String = rest
            .filter(|line| {
                ![JSON_LOG_PREFIX, HINT_PREFIX].iter().any(|own| line.starts_with(own))
                    && !is_error(line)
            })
            .collect();
        let rest = rest.replace(&format!("{INTERRUPT_ECHO}\n"), "").replace(INTERRUPT_ECHO, "");
        let is_interrupted = self.typed.iter().any(|typed| typed.text == INTERRUPT);
        let exit_matches = is_interrupted || (exit == 0) == self.errors.is_empty();
        exit_matches
            && self.errors.iter().all(|error| printed.contains(error))
            && self.output_matches(&rest, &self.printed)
    }

    fn opens_shell(&self) -> bool {
        self.command.ends_with(" bash")
    }
}

/// Removes what differs from run to run: numbers, IDs, table borders, the order of the members, and
/// which of them is the leader.
fn normalize(text: &str) -> Vec<String> {
    let mut rows = Vec::new();
    for line in text.lines() {
        // Separate the endpoint from the rest of its row, so that any member may be the leader.
        let cells = line.split_once(CELL_SEPARATOR).filter(|_| text.contains(LEADER_COLUMN));
        let (endpoint, row) = cells.unwrap_or(("", line));
        rows.extend([endpoint, row].map(words));
    }
    rows.retain(|row| !row.is_empty());
    rows.sort_unstable();
    rows
}

/// The words and cell separators of a row, with numbers and units masked.
fn words(row: &str) -> String {
    let is_part = |c: char| c.is_alphanumeric() || ".│".contains(c);
    let words = row.split(|c: char| !is_part(c)).filter(|word| !word.is_empty());
    let words = words.map(|word| {
        let is_id = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
        if word.starts_with(|c: char| c.is_ascii_digit()) || is_id {
            "0"
        } else if UNITS.contains(&word) {
            "B"
        } else {
            word
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// The cluster that a page runs against.
pub(super) trait Members {
    /// The startup script of each shell. It defines `docker`.
    fn script(&self) -> String;
    /// The home directory of each terminal.
    fn directory(&self) -> &Path;
    /// Replaces the page's file and member names in a command with the real ones.
    fn localize(&self, line: &str) -> String;
    /// Replaces the real names in an output with the page's.
    fn to_page_names(&self, text: &str) -> String;
    async fn stop(&mut self, name: &str) -> Result<()>;
    async fn start(&mut self, name: &str) -> Result<()>;
    fn client(&self) -> Client;
}

/// A cluster of local processes, with one client binary linked as `etcdctl`.
struct Processes {
    cluster: Cluster,
    /// Stands in for `/tmp`, and holds the `etcdctl` link.
    directory: PathBuf,
}

impl Processes {
    async fn start(ctx: &TestContext, name: &str, etcdctl: &Path) -> Result<Self> {
        let directory = ctx.directory.join(name);
        let cluster = ClusterSpec::new(ctx.subject, 3, &directory).start().await?;
        symlink(etcdctl, directory.join("etcdctl")).context("link etcdctl")?;
        let leader = cluster.leader().await?;
        let id = cluster.id(leader, LEADER).await?;
        if leader != LEADER {
            cluster.client(leader).move_leader(id).await?;
        }
        Ok(Self { cluster, directory })
    }
}

impl Members for Processes {
    /// `docker exec NAME COMMAND` runs the command with that member as its endpoint.
    fn script(&self) -> String {
        let mut script = format!("export PATH='{}':$PATH\n", self.directory.display());
        for (at, member) in self.cluster.members.iter().enumerate() {
            _ = writeln!(script, "etcd{}={}", at + 1, member.address);
        }
        script.push_str("docker() { shift; [ \"$1\" = -it ] && shift; local at=$1; shift\n");
        script.push_str("[ \"$1\" = bash ] && set -- bash --norc --noediting\n");
        script + "env ETCDCTL_ENDPOINTS=\"${!at}\" \"$@\"; }"
    }

    fn directory(&self) -> &Path {
        &self.directory
    }

    fn localize(&self, line: &str) -> String {
        let mut line = line.replace("/tmp/", &format!("{}/", self.directory.display()));
        for (at, member) in self.cluster.members.iter().enumerate() {
            line = line.replace(&format!("etcd{}:2379", at + 1), &member.address);
        }
        line
    }

    fn to_page_names(&self, text: &str) -> String {
        let mut text = text.replace(&format!("{}/", self.directory.display()), "/tmp/");
        for (at, member) in self.cluster.members.iter().enumerate() {
            let name = format!("etcd{}", at + 1);
            text = text.replace(&member.address, &format!("{name}:2379"));
            text = text.replace(&member.peer_url(), &format!("http://{name}:2380"));
            text = text.replace(&format!(" {} ", member.name), &format!(" {name} "));
        }
        text
    }

    async fn stop(&mut self, name: &str) -> Result<()> {
        self.cluster.members[member_index(name)?].terminate().await.map(drop)
    }

    async fn start(&mut self, name: &str) -> Result<()> {
        self.cluster.members[member_index(name)?].spawn()
    }

    fn client(&self) -> Client {
        self.cluster.client(0)
    }
}

/// The state of a page while it runs.
struct Runner<'a, M> {
    members: &'a mut M,
    terminal: Terminal,
    /// The running background commands.
    background: Vec<(Terminal, &'a Step)>,
}

/// Runs the whole tutorial, and returns the number of commands.
pub(super) async fn run_tutorial(members: &mut impl Members) -> Result<usize> {
    run_page(members, TUTORIAL, MIN_TUTORIAL_COMMANDS).await
}

async fn run_page(members: &mut impl Members, page: &str, min_commands: usize) -> Result<usize> {
    let steps = parse_steps(page);
    ensure!(steps.len() >= min_commands, "only {} commands were found", steps.len());
    let script = format!("{}\n{FIXED_DATE}", members.script());
    let terminal = Terminal::open(&script, members.directory()).await?;
    let mut runner = Runner { members, terminal, background: Vec::new() };
    let mut retry = false;
    for step in &steps {
        if step.command.starts_with("sleep ") {
            retry = true;
            continue;
        }
        runner.step(step, retry).await.with_context(|| format!("$ {}", step.command))?;
        retry = false;
    }
    runner.finish_background().await?;
    Ok(steps.len())
}

impl<'a, M: Members> Runner<'a, M> {
    /// Runs a step. With `retry`, repeats it until its result matches the page.
    async fn step(&mut self, step: &'a Step, retry: bool) -> Result<()> {
        let words: Vec<&str> = step.command.split(' ').collect();
        match words.as_slice() {
            ["docker", "stop", names @ ..] => {
                ensure!(
                    step.printed.lines().eq(names.iter().copied()),
                    "the page must show the stopped members' names"
                );
                // Finish watches first: they fail once there is no leader.
                self.finish_background().await?;
                for name in names {
                    self.members.stop(name).await?;
                }
                return Ok(());
            }
            ["docker", "start", name] => {
                ensure!(
                    step.printed.trim_end() == *name,
                    "the page must show the started member's name"
                );
                return self.members.start(name).await;
            }
            _ if step.is_background => return self.start_background(step).await,
            _ => {}
        }
        let wait = Wait::new("the output matches").at_most(OUTPUT_TIMEOUT);
        loop {
            let (printed, exit) = self.run(step).await?;
            if step.result_matches(&printed, exit) {
                return Ok(());
            }
            let (expected, errors) = (&step.printed, &step.errors);
            let seen = format!(
                "exited with {exit} and printed:\n{printed}the page has:\n{expected}{errors:?}"
            );
            ensure!(retry, seen);
            wait.pause(&seen).await?;
        }
    }

    /// Types a command and its input. Returns its output and exit status.
    async fn run(&mut self, step: &Step) -> Result<(String, i32)> {
        let Self { members, terminal, .. } = self;
        terminal.enter(&members.localize(&step.command)).await?;
        if step.opens_shell() {
            terminal.read_until(OUTPUT_TIMEOUT, |printed, _| !printed.is_empty()).await?;
            terminal.enter(PROMPTS).await?;
        }
        for typed in &step.typed {
            let is_complete = |printed: &str, _| {
                step.output_matches(&members.to_page_names(printed), &typed.after)
            };
            terminal.read_until(OUTPUT_TIMEOUT, is_complete).await?;
            terminal.type_in(&typed.text).await?;
        }
        let (printed, exit) = terminal.read_until(OUTPUT_TIMEOUT, |_, exit| exit.is_some()).await?;
        Ok((members.to_page_names(&printed), exit.context("the command has no exit status")?))
    }

    /// Waits for the expected output of each background command, then ends it.
    async fn finish_background(&mut self) -> Result<()> {
        for (mut terminal, step) in std::mem::take(&mut self.background) {
            let is_complete = |printed: &str, _| step.output_matches(printed, &step.printed);
            let read = terminal.read_until(OUTPUT_TIMEOUT, is_complete).await;
            read.with_context(|| format!("in the background: $ {}", step.command))?;
        }
        Ok(())
    }

    async fn start_background(&mut self, step: &'a Step) -> Result<()> {
        let mut line = step.command.clone();
        if line.contains(" watch ") {
            // Watch from the next revision, so that a late start misses no event.
            let revision = self.members.client().status().await?.header.unwrap_or_default();
            _ = write!(line, " --rev={}", revision.revision + 1);
        }
        let mut terminal = Terminal::open(&self.members.script(), self.members.directory()).await?;
        terminal.enter(&line).await?;
        if step.is_first {
            let is_complete = |printed: &str, _| step.output_matches(printed, &step.printed);
            terminal.read_until(OUTPUT_TIMEOUT, is_complete).await?;
        }
        self.background.push((terminal, step));
        Ok(())
    }
}

fn member_index(name: &str) -> Result<usize> {
    let number: Option<usize> = name.strip_prefix("etcd").and_then(|number| number.parse().ok());
    number.and_then(|number| number.checked_sub(1)).with_context(|| format!("no member {name}"))
}

/// Every command of the tutorial prints what the page shows, with instarctl and with etcdctl.
pub async fn tutorial_output_matches_page(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = needs_etcd!().etcdctl.clone();
    let instarctl = instarctl()?;
    // Run both at once: most of the time goes into waiting for a lease to expire.
    tokio::try_join!(
        run_tutorial_with(&ctx, "instarctl", &instarctl),
        run_tutorial_with(&ctx, "etcdctl", &etcdctl)
    )?;
    Ok(Verdict::Passed)
}

/// The same for `docs/authentication.md`.
pub async fn authentication_output_matches_page(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = needs_etcd!().etcdctl.clone();
    needs_program!("curl");
    let run = async |name: &str, program: PathBuf| {
        let mut members = Processes::start(&ctx, name, &program).await?;
        let result = run_page(&mut members, AUTH_PAGE, MIN_AUTH_COMMANDS).await;
        result.with_context(|| format!("with {name}"))
    };
    tokio::try_join!(run("instarctl", instarctl()?), run("etcdctl", etcdctl))?;
    Ok(Verdict::Passed)
}

async fn run_tutorial_with(ctx: &TestContext, name: &str, program: &Path) -> Result<()> {
    let mut members = Processes::start(ctx, name, program).await?;
    let commands = run_tutorial(&mut members).await.with_context(|| format!("with {name}"))?;
    ctx.note(format!("{commands} commands with {name}"));
    Ok(())
}
