//! `module dev`, on a project in C, which builds fastest.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tests::case::{TestContext, Verdict};
use tests::cluster::free_port;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::skip::is_installed;
use tests::wait::Wait;
use tokio::process::Child;

use super::{ctl_at, fails};

/// Long enough for a busy host to compile the state machine, or the module.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Logs the name of the procedure.
const LOG: &str = "instar_module_log_write(INSTAR_MODULE_LOG_LEVEL_INFO, procedure);";

/// The running command. It leads a process group that also has its server.
struct Dev {
    process: Child,
    output: PathBuf,
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Only a failed test leaves it running.
        if let Ok(pid) = self.pid() {
            _ = killpg(pid, Signal::SIGKILL);
        }
    }
}

impl Dev {
    fn start(ctx: &TestContext, project: &Path, temporary: &Path, port: u16) -> Result<Self> {
        let output = ctx.directory.join("dev.log");
        let file = std::fs::File::create(&output)?;
        let mut command =
            Ctl::instarctl()?.command(&format!("module dev --config=../maximum --port={port}"));
        command.arg("--server").arg(ctx.subject.binary()?);
        command.current_dir(project).env("TMPDIR", temporary).process_group(0);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Ok(Self { process: command.spawn()?, output })
    }

    fn pid(&self) -> Result<Pid> {
        Ok(Pid::from_raw(self.process.id().context("it has exited")?.try_into()?))
    }

    /// Waits until it has printed `part` that many times.
    async fn printed(&mut self, part: &str, times: usize) -> Result<()> {
        let wait = Wait::new(&format!("`module dev` prints {part:?}")).at_most(TIMEOUT);
        loop {
            let output = std::fs::read_to_string(&self.output)?;
            if output.matches(part).count() >= times {
                return Ok(());
            }
            ensure!(self.process.try_wait()?.is_none(), "it exited without {part:?}: {output}");
            wait.pause(&output).await?;
        }
    }
}

/// Replaces a file at once, so that no build sees it half written.
fn save(path: &Path, text: &str) -> Result<()> {
    let hidden = path.with_file_name(".saved");
    std::fs::write(&hidden, text)?;
    Ok(std::fs::rename(hidden, path)?)
}

pub async fn dev_reloads_on_save(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let ctl = ctl_at(&address, &ctx)?;
    ctl.succeeds("module new mine --lang c").await?;
    let (project, temporary) = (ctx.directory.join("mine"), ctx.directory.join("temporary"));
    std::fs::create_dir(&temporary)?;
    save(&ctx.directory.join("maximum"), "100")?;
    let source = project.join("main.c");
    let template = std::fs::read_to_string(&source)?;
    save(&source, "not C")?;

    let mut dev = Dev::start(&ctx, &project, &temporary, port)?;
    dev.printed("Waiting for a file to change", 1).await?;
    ctl.succeeds("put /mine/count 1").await?;
    let has_clang = is_installed("clang") && is_installed("wasm-ld");
    if has_clang {
        edit(&mut dev, &ctl, &source, &template).await?;
    }

    kill(dev.pid()?, Signal::SIGINT)?;
    let status = tokio::time::timeout(TIMEOUT, dev.process.wait()).await??;
    ensure!(status.success(), "{status}");
    ensure!(std::fs::read_dir(&temporary)?.next().is_none(), "the server's data remains");
    ensure!(std::net::TcpStream::connect(&address).is_err(), "the server is still running");
    if !has_clang {
        return Ok(Verdict::Skipped("without clang, no module was loaded".to_owned()));
    }
    Ok(Verdict::Passed)
}

async fn edit(dev: &mut Dev, ctl: &Ctl, source: &Path, template: &str) -> Result<()> {
    save(source, template)?;
    dev.printed("Loaded mine", 1).await?;
    ensure!(ctl.trimmed("module call mine add 2").await? == "3");

    save(source, "not C")?;
    dev.printed("Still serving the previous version", 1).await?;
    ensure!(ctl.trimmed("module query mine get").await? == "3");

    let edited = template.replace("before + by", "before + 10 * by");
    save(source, &edited.replacen("(void)moment;", &format!("(void)moment; {LOG}"), 1))?;
    dev.printed("Loaded mine", 2).await?;
    ensure!(ctl.trimmed("module call mine add 2").await? == "23");
    dev.printed("INFO  add", 1).await?;

    save(&source.with_file_name("../maximum"), "23")?;
    dev.printed("Loaded mine", 3).await?;
    fails(ctl, "module call mine add 1", &["exceed the maximum"]).await
}
