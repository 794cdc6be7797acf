//! TLS flags and environment variables: etcdctl and instarctl against an etcd that requires client
//! certificates.

use std::path::Path;

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program, free_port};
use tests::needs_etcd;
use tests::wait::until;

use super::runner::{Side, finish, sides};
use super::scenarios::{next_lines, printed, text};
use tests::certificates::Authority;

/// The paths of a CA certificate, a certificate and key that it issued, and an unrelated CA
/// certificate.
pub struct Files {
    pub authority: String,
    other: String,
    pub cert: String,
    pub key: String,
    /// A Unix socket path whose file name matches the certificate.
    socket: String,
}

impl Files {
    pub fn make(directory: &Path) -> Result<Self> {
        let authority = Authority::new(directory, "authority")?;
        let own = authority.sign("somebody", |_| {})?;
        let other = Authority::new(directory, "other")?.file;
        let socket = directory.join("localhost").display().to_string();
        Ok(Self { authority: authority.file, other, cert: own.cert, key: own.key, socket })
    }

    /// Replaces the placeholders in `text` with paths and the server's address.
    fn expand(&self, text: &str, server: &str) -> String {
        let names = [
            ("AUTHORITY", &self.authority),
            ("OTHER", &self.other),
            ("CERT", &self.cert),
            ("KEY", &self.key),
            ("SERVER", &server.to_owned()),
            ("SOCKET", &self.socket),
        ];
        names.iter().fold(text.to_owned(), |text, (name, path)| {
            text.replace(&format!("={name}"), &format!("={path}"))
                .replace(&format!("//{name}"), &format!("//{path}"))
        })
    }
}

/// Leading `ETCDCTL_` words are environment variables. The later lines fail, each for a different
/// reason.
const LINES: [&str; 21] = [
    "put a b --endpoints=https://SERVER --cacert=AUTHORITY --cert=CERT --key=KEY",
    "get a --endpoints=SERVER --cacert=AUTHORITY --cert=CERT --key=KEY",
    "get a --endpoints=unixs://SOCKET --cacert=AUTHORITY --cert=CERT --key=KEY",
    "get a --endpoints=unix://SOCKET --cacert=AUTHORITY --cert=CERT --key=KEY",
    "get a --endpoints=SERVER --insecure-skip-tls-verify --cert=CERT --key=KEY",
    "get a --endpoints=SERVER --insecure-transport=false --cacert=AUTHORITY --cert=CERT --key=KEY",
    "ETCDCTL_CACERT=AUTHORITY ETCDCTL_CERT=CERT ETCDCTL_KEY=KEY get a --endpoints=SERVER",
    "ETCDCTL_ENDPOINTS=https://SERVER ETCDCTL_INSECURE_SKIP_TLS_VERIFY=true ETCDCTL_CERT=CERT ETCDCTL_KEY=KEY get a -w json",
    "ETCDCTL_ENDPOINTS=SERVER ETCDCTL_CACERT=AUTHORITY get a --cert=CERT --key=KEY --hex",
    "ETCDCTL_CACERT=OTHER get a --endpoints=SERVER --cacert=AUTHORITY --cert=CERT --key=KEY",
    "get a --endpoints=SERVER --cacert=/missing",
    "get a --endpoints=SERVER --cert=/missing --key=KEY",
    "get a --endpoints=SERVER --cert=CERT",
    "get a --endpoints=SERVER --key=KEY",
    "get a --endpoints=http://SERVER --cert=CERT",
    "get a --endpoints=SERVER --cacert=OTHER --cert=CERT --key=KEY --command-timeout=300ms",
    "get a --endpoints=SERVER --cacert=AUTHORITY --command-timeout=300ms",
    "put a b --endpoints=SERVER --cacert=AUTHORITY --command-timeout=300ms",
    "get a --endpoints=https://SERVER --cert=CERT --key=KEY --command-timeout=300ms",
    "get a --endpoints=http://SERVER --cacert=AUTHORITY --cert=CERT --key=KEY --command-timeout=300ms",
    "get a --endpoints=SERVER --command-timeout=300ms",
];

async fn run_line(side: &Side, line: &str) -> Result<String> {
    let mut args: Vec<&str> = line.split(' ').collect();
    let count = args.iter().take_while(|arg| arg.starts_with("ETCDCTL_")).count();
    let variables: Vec<&str> = args.drain(..count).collect();
    let mut command = side.etcdctl.command(&args);
    command.envs(variables.iter().filter_map(|variable| variable.split_once('=')));
    Ok(text(&finish(command, b"").await?))
}

pub async fn tls_flags_and_variables_match_etcdctl(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, ours] = sides(&ctx.directory).await?;
    let files = Files::make(&ctx.directory)?;
    let server = format!("127.0.0.1:{}", free_port());
    let secure = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("secure"))
        .flag("listen-client-urls", format!("https://{server},unixs://{}", files.socket))
        .flag("advertise-client-urls", format!("https://{server}"))
        .flag("cert-file", &files.cert)
        .flag("key-file", &files.key)
        .flag("trusted-ca-file", &files.authority)
        .flag("client-cert-auth", true);
    let _secure = secure.start().await?;
    let mut different = Vec::new();
    for line in LINES {
        let line_with_paths = files.expand(line, &server);
        let (expected, printed) =
            (run_line(&etcd, &line_with_paths).await?, run_line(&ours, &line_with_paths).await?);
        if expected != printed {
            different.push(format!("{line}\n  etcd: {expected}\n  ours: {printed}"));
        }
    }
    ensure!(different.is_empty(), "{} differ:\n{}", different.len(), different.join("\n"));
    mirror(&ours, &files, &server).await?;
    metrics(&ours, &files, &server).await?;
    Ok(Verdict::Passed)
}

/// Regression test: `check datascale` reads the server's metrics before it starts, which failed
/// over TLS.
async fn metrics(ours: &Side, files: &Files, server: &str) -> Result<()> {
    let args = "check datascale --endpoints=SERVER --cacert=AUTHORITY --cert=CERT --key=KEY";
    let args = files.expand(args, server);
    let mut check = ours.etcdctl.spawn(&args)?;
    let first = next_lines(&mut printed(&mut check)?, 1).await?;
    ensure!(first[0].starts_with("Start data scale check for work load [10000 "), "{first:?}");
    // `checks.rs` runs a check to completion.
    check.kill().await?;
    Ok(())
}

/// The `--dest-*` TLS flags of `make-mirror` apply to the destination.
async fn mirror(ours: &Side, files: &Files, server: &str) -> Result<()> {
    ours.run(&["put", "mirrored", "yes"]).await?;
    let args =
        "make-mirror SERVER --keep-extra --dest-cacert=AUTHORITY --dest-cert=CERT --dest-key=KEY";
    let args = files.expand(args, server).replace("SERVER", server);
    let mut mirror = ours.ctl().spawn(&args)?;
    let get = "get mirrored --endpoints=SERVER --cacert=AUTHORITY --cert=CERT --key=KEY";
    let get = files.expand(get, server);
    until("the key is mirrored", async || {
        ensure!(mirror.try_wait()?.is_none(), "the mirror exited");
        Ok(run_line(ours, &get).await?.contains("yes"))
    })
    .await?;
    mirror.kill().await?;
    Ok(())
}
