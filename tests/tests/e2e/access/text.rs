//! Users' text stays text on a terminal and in a shell.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, free_port, instarctl};
use tests::ctl::Ctl;
use tests::needs_instar;
use tokio::io::AsyncReadExt;

/// It sets the window's title, reverses the line and begins a row of its own.
const HOSTILE: &str = "\u{1b}]0;title\u{7}\u{9b}2J\u{202e}\rover\nforged";

/// Each command that shows stored text. `@` stands for the hostile text, and `LEASE` for its lease.
const COMMANDS: [&str; 26] = [
    "get /app/ --prefix",
    "get /app/ --prefix --keys-only",
    "put /app/@ @ --prev-kv --lease LEASE",
    "watch /app/ --prefix --rev=1",
    "elect -l /app/@",
    "lease timetolive LEASE --keys",
    "member list",
    "user list",
    "user get @",
    "user get @ --detail",
    "user grant-role @ @",
    "role list",
    "role get @",
    "role grant-permission @ read /app/@ --prefix",
    "history /app/",
    "export /app/",
    "diff /none/ /app/",
    "undo --to-rev 1 --prefix /app/ --dry-run",
    "top --once --by key",
    "top --once --by size",
    "doctor",
    "endpoint status",
    "upgrade status",
    "machine list",
    "user get missing@",
    "del /app/@/more --prev-kv",
];

/// What a command sends to a terminal, until it ends or has shown the text.
async fn on_terminal(endpoint: &str, words: &[String]) -> Result<String> {
    let (mut pty, end) = pty_process::open()?;
    pty.resize(pty_process::Size::new(50, 400))?;
    let command = pty_process::Command::new(instarctl()?).arg(format!("--endpoints={endpoint}"));
    let _child = command.arg("--command-timeout=60s").args(words).kill_on_drop(true).spawn(end)?;
    let is_endless = ["watch", "elect"].contains(&words[0].as_str());
    let mut seen = Vec::new();
    let read = async {
        // Reading fails once the command has ended.
        while pty.read_buf(&mut seen).await.is_ok_and(|bytes| bytes > 0)
            && !(is_endless && seen.len() > 60 && seen.ends_with(b"\n"))
        {}
    };
    tokio::time::timeout(Duration::from_secs(120), read).await?;
    // A progress line erases itself.
    Ok(String::from_utf8_lossy(&seen).replace("\r\n", "\n").replace("\r\u{1b}[2K", "\n"))
}

pub async fn stored_text_does_not_control_a_terminal(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcdctl prints the bytes");
    let mut cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    cluster.members[0].kill();
    cluster.members[0].set_flag("name", HOSTILE);
    cluster.members[0].flags.retain(|flag| !flag.starts_with("--initial-cluster="));
    cluster.members[0].start().await?;
    let (client, member) = (cluster.client(0), &cluster.members[0]);
    let ctl = Ctl::instarctl()?.of(member);
    let lease = format!("{:x}", client.grant(0, 600).await?.id);
    // A value's line break is the one thing that stays, so the values have none.
    let value = HOSTILE.replace('\n', "");
    client.put(&format!("/app/{HOSTILE}/more"), &value).await?;
    ctl.succeeds(&["user", "add", HOSTILE, "--no-password"]).await?;
    ctl.succeeds(&["role", "add", HOSTILE]).await?;
    for command in COMMANDS {
        for format in ["simple", "json", "fields", "table"] {
            let word = |word: &str| match word {
                "@" if command.starts_with("put") => value.clone(),
                _ => word.replace('@', HOSTILE).replace("LEASE", &lease),
            };
            let words =
                Vec::from_iter(command.split(' ').map(word).chain([format!("-w={format}")]));
            let shown = on_terminal(&member.address, &words).await?;
            let has_effect = shown.contains(['\u{1b}', '\u{7}', '\u{9b}', '\u{202e}', '\r'])
                || shown.contains("\nforged");
            ensure!(!has_effect, "{command} -w {format}: {shown:?}");
            ensure!(
                !shown.contains("unknown flag") && !shown.contains("unknown command"),
                "{command}: {shown}"
            );
        }
    }
    let ordinary = "größe\t\\x1b\nnext";
    client.put("/plain", ordinary).await?;
    let get = ["get", "/plain", "--print-value-only"].map(str::to_owned);
    ensure!(on_terminal(&member.address, &get).await? == format!("{ordinary}\n"));
    ensure!(ctl.succeeds("get /app/ --prefix").await? == format!("/app/{HOSTILE}\n{value}\n"));
    Ok(Verdict::Passed)
}

pub async fn suggested_commands_run_nothing(ctx: TestContext) -> Result<Verdict> {
    const NAME: &str = "m$(echo>ran)`echo>ran`";
    needs_instar!(ctx, "etcdctl does not quote for a shell");
    let cluster = ClusterSpec::new(Program::Instar, 1, &ctx.directory).start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    let paste = |script: &str| {
        let run = std::process::Command::new("sh")
            .args(["-c", script])
            .current_dir(&ctx.directory)
            .output()?;
        ensure!(!ctx.directory.join("ran").exists(), "{script}");
        Ok(String::from_utf8(run.stdout)?)
    };
    let name = "m$(echo>ran)";
    let installed = ctl.run(&["module", "install", "search", "--as", name]).await?.stderr;
    let refused = ctl.run(&["module", "remove", name]).await?.stderr;
    for message in [installed, refused] {
        let suggested = message.split('`').nth(1).unwrap_or_default();
        ensure!(paste(&format!("echo {suggested}"))?.contains(name), "{message}");
    }
    let url = format!("--peer-urls=http://127.0.0.1:{}", free_port());
    let added = ctl.succeeds(&["member", "add", NAME, "--learner", &url]).await?;
    let settings =
        Vec::from_iter(added.lines().filter(|line| line.starts_with("ETCD_"))).join("\n");
    ensure!(paste(&format!("{settings}\nprintf %s \"$ETCD_NAME\""))? == NAME, "{added}");
    Ok(Verdict::Passed)
}
