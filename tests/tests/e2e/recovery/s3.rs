//! The archive in S3. Every address that a member or `instarctl` gets here is on loopback.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::distr::{Alphanumeric, SampleString};
use tests::case::{TestContext, Verdict};
use tests::cluster::{READY_TIMEOUT, free_port};
use tests::ctl::{Ctl, text};
use tests::needs_instar;
use tests::wait::{Wait, eventually, until};
use tokio::process::{Child, Command};

use super::support::{Archive, revision};

/// The variable with the path of SeaweedFS's program, `weed`.
pub const SERVER: &str = "INSTAR_SEAWEEDFS";
pub const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "of-the-test"), ("AWS_SECRET_ACCESS_KEY", "secret-of-the-test")];

/// An archive in a bucket at a port, and the variables that configure it.
pub fn in_bucket(
    ctx: &TestContext,
    port: u16,
    credentials: &[(&str, &str)],
) -> Result<(Archive, Vec<(String, String)>)> {
    let endpoint = format!("http://127.0.0.1:{port}");
    let settings = [
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_METADATA_ENDPOINT", &endpoint),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let variables = settings
        .iter()
        .chain(credentials)
        .map(|(name, value)| (name.to_string(), value.to_string()));
    let (mut archive, variables) = (Archive::new(ctx)?, Vec::from_iter(variables));
    archive.url = "s3://archive/some/prefix".to_owned();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let inherited = names.filter(|name| name.starts_with("AWS_"));
    archive.ctl = inherited.fold(archive.ctl.clone(), |ctl, name| ctl.env_remove(&name));
    archive.ctl =
        variables.iter().fold(archive.ctl.clone(), |ctl, (name, value)| ctl.env(name, value));
    Ok((archive, variables))
}

pub async fn metadata_service_needs_a_flag(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (archive, variables) = in_bucket(&ctx, listener.local_addr()?.port(), &[])?;
    archive.ctl.fails(&archive.words("status", &[]), "no credentials for S3").await?;
    archive.ctl.fails(&archive.words("verify", &[]), "no credentials for S3").await?;
    let mut cluster = archive.unencrypted(1).prepare()?;
    let member = &mut cluster.members[0];
    member.variables = variables;
    member.spawn()?;
    ensure!(!member.wait_exit(READY_TIMEOUT).await?.status.success());
    ensure!(member.log().contains("--archive-instance-credentials"), "{}", member.log());
    listener.set_nonblocking(true)?;
    ensure!(listener.accept().is_err() && !member.data_directory.exists(), "it went on");
    Ok(Verdict::Passed)
}

/// Starts SeaweedFS with its S3 gateway at `port`, and creates the bucket.
async fn start_server(ctx: &TestContext, port: u16) -> Result<Child> {
    let (directory, filer) = (ctx.directory.join("seaweedfs"), free_port());
    fs::create_dir_all(&directory)?;
    let mut command = Command::new(std::env::var_os(SERVER).context(SERVER)?);
    command.args([
        "server",
        "-s3",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        "-master.telemetry=false",
    ]);
    command.args(["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=100", "-volume.max=20"]);
    command.arg(format!("-dir={}", text(&directory))).current_dir(&directory).envs(CREDENTIALS);
    for (part, port) in
        [("master", free_port()), ("volume", free_port()), ("filer", filer), ("s3", port)]
    {
        command
            .args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", free_port())]);
    }
    let log = File::create(ctx.directory.join("seaweedfs.log"))?;
    let server = command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?;
    let (curl, bucket) = (Ctl::new("curl"), format!("http://127.0.0.1:{filer}/buckets/archive/"));
    let create =
        async || curl.succeeds(&["--fail", "--silent", "--request", "POST", &bucket]).await;
    Wait::new("the bucket exists").every(Duration::from_millis(500)).eventually(create).await?;
    Ok(server)
}

/// The cluster starts before the server. Its base and a segment are uploaded in several parts.
pub async fn archive_works_on_a_real_server(ctx: TestContext) -> Result<Verdict> {
    let port = free_port();
    let (archive, variables) = in_bucket(&ctx, port, &CREDENTIALS)?;
    let key = archive.ctl.trimmed("archive keygen key").await?;
    let spec = archive.cluster(3).flag("archive-recipient", key).flag("archive-retention", "8s");
    let mut cluster =
        spec.flag("archive-base-interval", "4s").flag("archive-interval", "1s").prepare()?;
    cluster.members.iter_mut().for_each(|member| member.variables = variables.clone());
    cluster.start_all().await?;
    let (client, ctl) = (cluster.client(0), archive.ctl.of(&cluster.members[0]));
    let put_large = async |prefix: &str| {
        for number in 0..20 {
            let value = Alphanumeric.sample_string(&mut rand::rng(), 1 << 20);
            client.put(&format!("{prefix}/{number}"), &value).await?;
        }
        anyhow::Ok(revision(client.put("last", prefix).await?.header))
    };
    let first = put_large("in the base").await?;
    eventually("doctor reports it", async || ctl.doctor_says("cannot access the archive").await)
        .await?;
    let _server = start_server(&ctx, port).await?;
    archive.wait_for(first).await?;

    let second = put_large("in the log").await?;
    let leader = cluster.leader().await?;
    cluster.members[leader].kill();
    cluster.members[leader].start().await?;
    ensure!(archive.wait_for(second).await?.len() == 1, "the change of leader has left a gap");
    archive.check_export(&client, second, &["--identity=key"]).await?;
    let has_expired = async || {
        ctl.succeeds("archive base").await?;
        Ok(archive.wait_for(second).await?[0]["start"]["revision"] == second)
    };
    until("the first base expires", has_expired).await?;
    let verify = archive.words("verify", &["--identity=key"]);
    // The retention may delete an object while it is being read.
    eventually("the archive is verified", async || archive.ctl.succeeds(&verify).await).await?;
    let wrong = archive.ctl.clone().env("AWS_SECRET_ACCESS_KEY", "wrong");
    wrong.fails(&archive.words("status", &[]), "403 Forbidden").await?;
    Ok(Verdict::Passed)
}
