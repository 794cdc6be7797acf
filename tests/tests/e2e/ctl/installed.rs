//! What `instarctl` prints about itself: shell completions, man pages and its version.

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::ctl::{Ctl, finish};

/// The names that `instarctl` runs under, each with one of its subcommands.
const PROGRAMS: [(&str, &str); 3] =
    [("instarctl", "doctor"), ("etcdctl", "make-mirror"), ("etcdutl", "hashkv")];
const SHELLS: [&str; 4] = ["bash", "zsh", "fish", "powershell"];

async fn printed(program: &str, args: &[&str]) -> Result<String> {
    let mut command = Ctl::instarctl()?.command(args);
    command.arg0(program);
    let output = finish(command, b"").await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && error.is_empty(), "{program} {args:?}: {error}");
    Ok(String::from_utf8(output.stdout)?)
}

pub async fn completions_and_man_pages_are_generated(_: TestContext) -> Result<Verdict> {
    for (program, subcommand) in PROGRAMS {
        for shell in SHELLS {
            let script = printed(program, &["completion", shell]).await?;
            let is_complete = script.contains(program) && script.contains(subcommand);
            ensure!(is_complete, "{program} for {shell}: {script}");
            if shell == "bash" {
                let checked = Ctl::new("bash").with_input(&script).run("-n").await?;
                ensure!(checked.succeeded() && checked.stderr.is_empty(), "{checked:?}");
            }
        }
        let page = printed(program, &["help", "--man"]).await?;
        let title = format!(".TH {} 1 \"\" \"Instar ", program.to_uppercase());
        ensure!(page.contains(&title) && page.contains(&format!(".SS {subcommand}\n")), "{page}");
    }
    Ok(Verdict::Passed)
}

pub async fn only_instarctl_adds_to_etcds_version_lines(_: TestContext) -> Result<Verdict> {
    let etcdctl = printed("etcdctl", &["version"]).await?;
    ensure!(etcdctl == "etcdctl version: 3.7.5\nAPI version: 3.7\n", "{etcdctl}");
    let own = printed("instarctl", &["version"]).await?;
    let start = format!("instarctl version: {}\n{etcdctl}Git SHA: ", env!("CARGO_PKG_VERSION"));
    ensure!(own.strip_prefix(&start).is_some_and(|commit| !commit.trim().is_empty()), "{own}");
    let by_flag = printed("instarctl", &["--version"]).await?;
    ensure!(by_flag == own, "{by_flag}");
    Ok(Verdict::Passed)
}
