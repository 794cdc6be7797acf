//! An interactive bash on a pseudo-terminal, for tests that type commands as a user would.
//!
//! A command's output is the text between its echoed line and the next prompt. The prompt includes
//! the exit code.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use pty_process::{Command, Pty, Size};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;

/// The command that sets the prompt this module looks for. Its own echo does not match, because it
/// contains no exit code.
pub const PROMPTS: &str = "PS1='exit=$?=> '";
const PROMPT: (&str, &str) = ("exit=", "=> ");
/// Wide enough that the shell never wraps a typed line.
const SIZE: (u16, u16) = (50, 2_000);
const ESCAPE: char = '\u{1b}';
const READ_BYTES: usize = 4_096;
const PROMPT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Terminal {
    pty: Pty,
    /// Killed when the terminal is dropped.
    _shell: Child,
    /// The output since the last line was entered.
    printed: Vec<u8>,
}

impl Terminal {
    /// Opens a terminal whose shell has run `script`, with `directory` as its home.
    pub async fn open(script: &str, directory: &Path) -> Result<Self> {
        let startup = directory.join("startup.sh");
        std::fs::write(&startup, format!("{script}\n{PROMPTS}\n")).context("write a script")?;
        let (pty, shell) = pty_process::open().context("open a pseudo-terminal")?;
        pty.resize(Size::new(SIZE.0, SIZE.1)).context("resize the terminal")?;
        let command = Command::new("bash").args(["--noprofile", "--noediting", "--rcfile"]);
        let command = command.arg(&startup).env("TERM", "dumb").env("HOME", directory);
        let child = command.kill_on_drop(true).spawn(shell).context("start bash")?;
        let mut terminal = Self { pty, _shell: child, printed: Vec::new() };
        terminal.read_until(PROMPT_TIMEOUT, |_, exit| exit.is_some()).await?;
        Ok(terminal)
    }

    /// Enters a line and discards earlier output.
    pub async fn enter(&mut self, line: &str) -> Result<()> {
        self.printed.clear();
        self.type_in(&format!("{line}\n")).await
    }

    /// Sends input to the running command.
    pub async fn type_in(&mut self, text: &str) -> Result<()> {
        self.pty.write_all(text.as_bytes()).await.context("type into a terminal")
    }

    /// Reads until `is_done` accepts the output and the exit code, and returns both. The exit code
    /// is `None` until the next prompt appears.
    pub async fn read_until(
        &mut self,
        timeout: Duration,
        is_done: impl Fn(&str, Option<i32>) -> bool,
    ) -> Result<(String, Option<i32>)> {
        let reading = async {
            loop {
                let (printed, exit) = output(&self.printed);
                if is_done(&printed, exit) {
                    return anyhow::Ok((printed, exit));
                }
                let mut bytes = [0; READ_BYTES];
                let count = self.pty.read(&mut bytes).await.context("read a terminal")?;
                ensure!(count > 0, "the terminal was closed");
                self.printed.extend(&bytes[..count]);
            }
        };
        let read = tokio::time::timeout(timeout, reading).await;
        read.unwrap_or_else(|_| {
            let printed = output(&self.printed).0;
            Err(anyhow!("timed out after {timeout:?}; output so far: {printed}"))
        })
    }
}

/// Extracts the output between the echoed line and the next prompt, and the exit code from that
/// prompt.
fn output(bytes: &[u8]) -> (String, Option<i32>) {
    let text = without_escapes(&String::from_utf8_lossy(bytes));
    let prompt = text.rsplit_once(PROMPT.0).and_then(|(before, prompt)| {
        let exit = prompt.strip_suffix(PROMPT.1)?.parse().ok()?;
        Some((before, exit))
    });
    let (text, exit) = prompt.map_or((text.as_str(), None), |(text, exit)| (text, Some(exit)));
    let after = text.split_once('\n').map_or("", |(_, after)| after);
    // Skip job control messages, which can appear at any time.
    let lines = after.split_inclusive('\n').filter(|line| !line.starts_with("[1]"));
    (lines.collect(), exit)
}

/// Removes escape sequences, such as cursor position queries and colours.
fn without_escapes(text: &str) -> String {
    let mut parts = text.split(ESCAPE);
    let first = parts.next().unwrap_or_default().to_owned();
    let is_end = |c: char| c.is_ascii_alphabetic();
    let text = parts
        .fold(first, |text, part| text + part.split_once(is_end).map_or("", |(_, after)| after));
    text.replace('\r', "")
}
