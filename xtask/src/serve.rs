//! `cargo xtask serve`: builds both programs, runs the server, and says how to use it once it is ready.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::cluster::READY;
use crate::setup::{self, at};

const CONSOLE: &str = "serving the web console";

pub fn run(flags: &[String]) -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Err(
            "the server needs Linux: run this command in a Linux container or virtual machine"
                .to_owned(),
        );
    }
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
    let ctl = setup::test_directory().join("instarctl").display().to_string();
    format!(
        r#"
Instar is ready; Ctrl-C stops it. In another terminal:

  {ctl} --endpoints={server} put greeting hello

web console: {console}
This is the test build. `cargo xtask install` installs faster builds of both programs.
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
        assert!(
            shown(&(starting + READY)).contains("instarctl --endpoints=http://127.0.0.1:9 put ")
        );
    }
}
