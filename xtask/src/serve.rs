//! `cargo xtask serve`: builds the server, runs it, and says how to use it once it is ready.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::cluster::READY;
use crate::setup::{self, at};

const CONSOLE: &str = "serving the web console";

pub fn run(flags: &[String]) -> Result<(), String> {
    let server = setup::build_quick_server()?;
    let spawned = Command::new(&server).args(flags).stderr(Stdio::piped()).spawn();
    let mut process = spawned.map_err(at(&server))?;
    let log = BufReader::new(process.stderr.take().expect("it is piped"));
    let copied = copy_log(log, &mut io::stderr());
    let status = process.wait().map_err(at(&server))?;
    copied.map_err(|error| format!("cannot show the server's log: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("instar exited with {status}")) }
}

/// Adds the first steps to the log. Their address comes from it, because many settings change that.
fn copy_log(log: impl BufRead, out: &mut impl Write) -> io::Result<()> {
    let mut console = None;
    for line in log.split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        writeln!(out, "{line}")?;
        if console.is_none() && line.contains(CONSOLE) {
            console = line.split('"').find(|it| it.starts_with("http")).map(str::to_owned);
        }
        if line.contains(READY)
            && let Some(url) = console.take()
        {
            writeln!(out, "{}", first_steps(&url))?;
        }
    }
    Ok(())
}

fn first_steps(console: &str) -> String {
    let server = console.trim_end_matches("/ui/");
    format!(
        r#"
Instar is ready; Ctrl-C stops it. In another terminal, set "greeting" to "hello" (both in base64):

  curl {server}/v3/kv/put -d '{{"key":"Z3JlZXRpbmc=","value":"aGVsbG8="}}'

web console: {console}
This is the test build. `cargo xtask install` builds a faster server, and its client instarctl.
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(log: &str) -> String {
        let mut out = Vec::new();
        copy_log(log.as_bytes(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn put_has_the_logged_address_and_waits_until_the_server_is_ready() {
        let starting = format!("{{\"msg\":\"{CONSOLE}\",\"url\":\"http://127.0.0.1:9/ui/\"}}\n");
        assert_eq!(shown(&starting), starting);
        assert!(shown(&(starting + READY)).contains("curl http://127.0.0.1:9/v3/kv/put "));
    }

    /// The README's commands are run by a test.
    #[test]
    fn put_is_that_of_the_readme() {
        let steps = first_steps("http://127.0.0.1:2379/ui/");
        let put = steps.lines().find(|line| line.contains("curl")).unwrap();
        assert!(include_str!("../../README.md").contains(put.trim()), "{put}");
    }
}
