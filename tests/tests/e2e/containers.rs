//! Tests of the container image. One starts the tutorial's cluster from `compose/compose.yaml`,
//! runs the tutorial, kills a container and tears the cluster down. The other starts the image with
//! the commands used for etcd's image.
//!
//! `INSTAR_IMAGE` names the image (the Compose file reads it too) and `INSTAR_ENGINE` the container
//! engine, docker or podman. Names, volumes and ports come from the Compose file, so no other
//! cluster from that file may be running on this host.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::wait::{Wait, eventually};

use super::tutorial::{Members, run_tutorial};

pub const IMAGE: &str = "INSTAR_IMAGE";
const ENGINE: &str = "INSTAR_ENGINE";
const COMPOSE_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compose/compose.yaml");
/// A separate project name, so that the test does not touch a user's volumes.
const PROJECT: &str = "instar-test";
const NAMES: [&str; 3] = ["etcd1", "etcd2", "etcd3"];
/// The client addresses that the Compose file publishes.
const ADDRESSES: [&str; 3] = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"];
/// The index of the member that leads in the tutorial.
const LEADER: usize = 1;
/// Selects runc, because podman's default runtime is missing or forbidden on some hosts.
const PODMAN: &str = "[engine]\nruntime = \"runc\"\n";
const PODMAN_FILE: &str = "CONTAINERS_CONF";
/// The open file limit of a member, capped by the hard limit of this process.
const FILES: u64 = 65_536;
const FILES_VARIABLE: &str = "INSTAR_OPEN_FILES";
const STANDALONE: &str = "instar-test-lone";
/// Common commands for starting etcd's image, each with the mount point of its volume.
const ETCD_COMMANDS: [(&str, &[&str]); 2] = [
    ("/etcd-data", &["/usr/local/bin/etcd", "--name=s1", "--data-dir=/etcd-data"]),
    ("/var/lib/etcd", &["etcd", "--name=s1"]),
];

/// The container engine.
#[derive(Clone)]
struct Engine {
    program: String,
    /// Holds the engine's settings, and is the home directory of the tutorial's terminals.
    directory: PathBuf,
}

impl Engine {
    /// Uses the engine that `INSTAR_ENGINE` names.
    fn new(directory: &Path) -> Result<Self> {
        let engine = Self { program: variable(ENGINE)?, directory: directory.to_owned() };
        std::fs::write(engine.settings(), PODMAN).context("write podman's settings")?;
        Ok(engine)
    }

    fn settings(&self) -> PathBuf {
        self.directory.join("containers.conf")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env(PODMAN_FILE, self.settings());
        command
    }

    /// Runs an engine command to completion and returns its stdout.
    fn run(&self, args: &[&str]) -> Result<String> {
        run(self.command(&self.program).args(args))
    }

    /// Runs a Compose command.
    fn compose(&self, args: &[&str]) -> Result<String> {
        let mut command = if self.is_podman() {
            self.command("podman-compose")
        } else {
            self.command(&self.program)
        };
        if !self.is_podman() {
            command.arg("compose");
        }
        command.env(FILES_VARIABLE, open_files()?.to_string());
        run(command.args(["-f", COMPOSE_FILE, "-p", PROJECT]).args(args))
    }

    /// Returns the last lines of a container's log.
    fn log(&self, container: &str) -> String {
        let output = self.command(&self.program).args(["logs", "--tail=12", container]).output();
        let text = output.map(|output| [output.stdout, output.stderr].concat());
        String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
    }

    fn is_podman(&self) -> bool {
        self.program.ends_with("podman")
    }
}

fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("{name} is not set"))
}

fn open_files() -> Result<u64> {
    Ok(FILES.min(getrlimit(Resource::RLIMIT_NOFILE)?.1))
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {error}");
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The Compose cluster. Dropping it removes the containers, volumes and network.
struct Containers {
    engine: Engine,
}

impl Containers {
    fn up(engine: Engine) -> Result<Self> {
        let existing = engine.run(&["ps", "--all", "--format", "{{.Names}}"])?;
        let taken = NAMES.iter().find(|name| existing.lines().any(|line| line == **name));
        ensure!(taken.is_none(), "container {taken:?} already exists; remove it first");
        let containers = Self { engine };
        containers.engine.compose(&[&["up", "-d", "--no-build"][..], &NAMES].concat())?;
        Ok(containers)
    }

    fn member(at: usize) -> Client {
        Client::new(ADDRESSES[at])
    }

    /// Waits until all members agree on a leader, then transfers leadership to `LEADER`.
    async fn set_leader(&self) -> Result<()> {
        let wait = Wait::new("the members agree on a leader");
        loop {
            let mut statuses = Vec::new();
            for at in 0..NAMES.len() {
                statuses.extend(Self::member(at).status().await);
            }
            let ids: Vec<u64> = statuses
                .iter()
                .map(|status| status.header.as_ref().map_or(0, |header| header.member_id))
                .collect();
            let leader = statuses.first().and_then(|status| {
                let is_followed = statuses.iter().all(|other| other.leader == status.leader);
                ids.iter().position(|id| is_followed && *id == status.leader)
            });
            match leader {
                Some(leader) if statuses.len() == NAMES.len() => {
                    if leader != LEADER {
                        Self::member(leader).move_leader(ids[LEADER]).await?;
                    }
                    return Ok(());
                }
                _ => wait.pause(&format!("{statuses:?}")).await?,
            }
        }
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        // Removal fails for anything that was never created. The test checks for leftovers
        // afterwards.
        self.engine.compose(&["down", "-v"]).ok();
        // podman-compose does not remove the network.
        self.engine.run(&["network", "rm", &format!("{PROJECT}_cluster")]).ok();
    }
}

impl Members for Containers {
    fn script(&self) -> String {
        let (settings, program) = (self.engine.settings(), &self.engine.program);
        let settings = settings.display();
        format!("export {PODMAN_FILE}='{settings}'\ndocker() {{ command {program} \"$@\"; }}")
    }

    fn directory(&self) -> &Path {
        &self.engine.directory
    }

    fn localize(&self, line: &str) -> String {
        line.to_owned()
    }

    fn to_page_names(&self, text: &str) -> String {
        text.to_owned()
    }

    async fn stop(&mut self, name: &str) -> Result<()> {
        let at = NAMES.iter().position(|other| *other == name).context("no such member")?;
        let stopped = Self::member(at).status().await?.header.unwrap_or_default().member_id;
        self.engine.run(&["stop", name])?;
        // Wait for a new leader: a member that still follows the stopped one would try to reach it
        // and report the failure.
        let wait = Wait::new(&format!("no member follows {name}"));
        for other in (0..NAMES.len()).filter(|other| *other != at) {
            let client = Self::member(other);
            while client.status().await.is_ok_and(|status| status.leader == stopped) {
                wait.pause(NAMES[other]).await?;
            }
        }
        Ok(())
    }

    async fn start(&mut self, name: &str) -> Result<()> {
        self.engine.run(&["start", name]).map(drop)
    }

    fn client(&self) -> Client {
        Self::member(0)
    }
}

/// Starts the Compose cluster, runs the tutorial, kills and restarts a container, and tears
/// everything down.
pub async fn compose_cluster_runs_the_tutorial(ctx: TestContext) -> Result<Verdict> {
    let (image, engine) = (variable(IMAGE)?, Engine::new(&ctx.directory)?);
    if let Err(error) = engine.compose(&["version"]) {
        return Ok(Verdict::Skipped(format!("Compose is not available: {error:#}")));
    }
    ctx.note(format!("{image} with {}", engine.run(&["--version"])?));
    let user = engine.run(&["image", "inspect", "--format", "{{.Config.User}}", &image])?;
    ensure!(!matches!(user.as_str(), "" | "0" | "root"), "the image runs as {user:?}");
    let started = Instant::now();
    let mut containers = Containers::up(engine.clone())?;
    containers.set_leader().await?;
    ctx.note(format!("three containers serve after {:.1} s", started.elapsed().as_secs_f64()));
    if let Err(error) = exercise(&ctx, &mut containers).await {
        for name in NAMES {
            ctx.note(format!("{name}\n{}", engine.log(name)));
        }
        return Err(error);
    }
    drop(containers);
    let left = engine.run(&["ps", "--all", "--format", "{{.Names}}"])?;
    ensure!(!left.lines().any(|line| NAMES.contains(&line)), "leftover containers: {left}");
    Ok(Verdict::Passed)
}

async fn exercise(ctx: &TestContext, containers: &mut Containers) -> Result<()> {
    check_health(&containers.engine)?;
    let commands = run_tutorial(containers).await?;
    ctx.note(format!("ran {commands} tutorial commands"));
    survive_a_kill(&containers.engine).await
}

/// Runs the Compose file's health check.
fn check_health(engine: &Engine) -> Result<()> {
    for name in NAMES {
        engine.run(&["exec", name, "instarctl", "endpoint", "health", "--command-timeout=2s"])?;
        if engine.is_podman() {
            engine.run(&["healthcheck", "run", name])?;
        }
    }
    Ok(())
}

/// A killed container catches up on missed writes soon after it restarts.
async fn survive_a_kill(engine: &Engine) -> Result<()> {
    engine.run(&["kill", NAMES[0]])?;
    let put = async || Ok(Containers::member(1).put("killed", "missed").await?);
    eventually("a write succeeds after the kill", put).await?;
    engine.run(&["start", NAMES[0]])?;
    eventually("the restarted member catches up", async || {
        let found = Containers::member(0).get_serializable("killed").await?.kvs;
        ensure!(found.first().is_some_and(|pair| pair.value == "missed"), "{found:?}");
        Ok(())
    })
    .await
}

/// A single container with a new volume. Dropping it removes both.
struct Standalone(Engine);

impl Standalone {
    fn start(engine: Engine, volume: &str, command: &[&str]) -> Result<Self> {
        let (image, volume) = (variable(IMAGE)?, format!("--volume={volume}"));
        let files = format!("--ulimit=nofile={0}:{0}", open_files()?);
        let run =
            ["run", "--detach", "--name", STANDALONE, "--network=none", "--ulimit=nproc=4096:4096"];
        let with = [files.as_str(), volume.as_str(), image.as_str()];
        let standalone = Self(engine);
        standalone.0.run(&[&run[..], &with, command].concat())?;
        Ok(standalone)
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        // Removal fails if the container never started.
        self.0.run(&["rm", "--force", "--volumes", STANDALONE]).ok();
    }
}

/// etcd's image has no entrypoint, so its users name the binary in the command. This image must
/// accept those commands, and a new volume at etcd's usual mount points must be writable by the
/// non-root user.
pub async fn image_accepts_etcd_commands(ctx: TestContext) -> Result<Verdict> {
    let engine = Engine::new(&ctx.directory)?;
    for (volume, command) in ETCD_COMMANDS {
        let _standalone = Standalone::start(engine.clone(), volume, command)?;
        let put = async || engine.run(&["exec", STANDALONE, "etcdctl", "put", "greeting", "hello"]);
        let served = eventually(&format!("{command:?} serves"), put).await;
        served.with_context(|| engine.log(STANDALONE))?;
        let files = engine.run(&["exec", STANDALONE, "ls", volume])?;
        ensure!(!files.is_empty(), "{command:?} wrote no data to {volume}");
    }
    Ok(Verdict::Passed)
}
