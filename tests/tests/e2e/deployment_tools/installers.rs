//! The Kubernetes installers. Each has its settings here in the form in which it passes them, with
//! `{…}` for the values that differ between hosts.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Member, free_port};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::{eventually, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use tests::certificates::{Authority, Identity};

/// The flags that kubeadm and Talos have in common.
const FLAGS: &str = "
    --name={name} --data-dir={data}
    --listen-client-urls={client} --advertise-client-urls={client}
    --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}
    --cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth=true
    --peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={ca}
    --peer-client-cert-auth=true --listen-metrics-urls=http://{metrics}
    --initial-cluster={cluster} --initial-cluster-state={state}";

const KUBEADM_FOR_ETCD_3_5: &str = "--snapshot-count=10000
    --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s";
const KUBEADM: &str = "--snapshot-count=10000
    --feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s";
const TALOS_FOR_ETCD_3_5: &str = "--auto-tls=false --peer-auto-tls=false
    --experimental-initial-corrupt-check=true --experimental-compact-hash-check-enabled=true
    --experimental-watch-progress-notify-interval=5s";
const TALOS: &str = "--auto-tls=false --peer-auto-tls=false --listen-client-http-urls={http}
    --feature-gates=InitialCorruptCheck=true --feature-gates=CompactHashCheck=true
    --watch-progress-notify-interval=5s --tls-min-version=TLS1.3";

const KUBESPRAY: &str = "
    ETCD_NAME={name} ETCD_DATA_DIR={data} ETCD_PROXY=off ETCD_METRICS=basic ETCD_LOG_LEVEL=info
    ETCD_LISTEN_CLIENT_URLS={client} ETCD_ADVERTISE_CLIENT_URLS={client}
    ETCD_LISTEN_PEER_URLS={peer} ETCD_INITIAL_ADVERTISE_PEER_URLS={peer}
    ETCD_LISTEN_METRICS_URLS=http://{metrics} ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
    ETCD_INITIAL_CLUSTER={cluster} ETCD_INITIAL_CLUSTER_STATE={state}
    ETCD_ELECTION_TIMEOUT=5000 ETCD_HEARTBEAT_INTERVAL=250 ETCD_AUTO_COMPACTION_RETENTION=8
    ETCD_SNAPSHOT_COUNT=100000 ETCD_QUOTA_BACKEND_BYTES=2147483648 ETCD_MAX_REQUEST_BYTES=1572864
    ETCD_MAX_SNAPSHOTS=5 ETCD_MAX_WALS=5
    ETCD_CERT_FILE={cert} ETCD_KEY_FILE={key} ETCD_TRUSTED_CA_FILE={ca} ETCD_CLIENT_CERT_AUTH=true
    ETCD_PEER_CERT_FILE={cert} ETCD_PEER_KEY_FILE={key} ETCD_PEER_TRUSTED_CA_FILE={ca}
    ETCD_PEER_CLIENT_CERT_AUTH=True ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK=True
    ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s ETCDCTL_ENDPOINTS={client}";

/// The last key is what `--etcd-arg=auto-compaction-retention=1000` adds.
const RKE2: &str = "
name: {name}
data-dir: {data}
listen-client-urls: {client}
listen-client-http-urls: {http}
listen-metrics-urls: http://{metrics}
listen-peer-urls: {peer}
advertise-client-urls: {client}
initial-advertise-peer-urls: {peer}
initial-cluster: {cluster}
initial-cluster-state: {state}
client-transport-security:
  {cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}, client-cert-auth: true}
peer-transport-security:
  {cert-file: {cert}, key-file: {key}, trusted-ca-file: {ca}, client-cert-auth: true}
socket-options: {reuse-address: true, reuse-port: true}
snapshot-count: 10000
election-timeout: 5000
heartbeat-interval: 500
logger: zap
log-outputs: [stderr]
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
auto-compaction-retention: 1000
";

#[derive(Clone, Copy)]
enum Settings {
    /// In addition to `FLAGS`.
    Flags(&'static str),
    Variables(&'static str),
    /// A file in the data directory.
    File(&'static str),
}

/// The `--initial-cluster` with which a tool restarts a member that has joined.
#[derive(Clone, Copy)]
enum Restart {
    Unchanged,
    OnlyItself,
    Omitted,
}

struct Tool {
    settings: Settings,
    restart: Restart,
}

/// One host of a cluster that `tool` manages.
struct Host<'a> {
    tool: &'a Tool,
    member: Member,
    server: PathBuf,
    peer: String,
    metrics: String,
    authority: &'a Authority,
    identity: &'a Identity,
}

impl Host<'_> {
    fn pair(&self) -> String {
        format!("{}={}", self.member.name, self.peer)
    }

    /// Starts the member. An empty `cluster` leaves out the flags that have `{cluster}` and
    /// `{state}`.
    async fn start(&mut self, cluster: &str, state: &str) -> Result<()> {
        let data = self.member.data_directory.clone();
        let values = [
            ("{name}", self.member.name.clone()),
            ("{data}", data.display().to_string()),
            ("{client}", format!("https://{}", self.member.address)),
            ("{http}", format!("https://127.0.0.1:{}", free_port())),
            ("{metrics}", self.metrics.clone()),
            ("{peer}", self.peer.clone()),
            ("{cert}", self.identity.cert.clone()),
            ("{key}", self.identity.key.clone()),
            ("{ca}", self.authority.file.clone()),
            ("{cluster}", cluster.to_owned()),
            ("{state}", state.to_owned()),
        ];
        let fill = |text: &str| {
            values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
        };
        let is_kept = |word: &&str| !(cluster.is_empty() && word.starts_with("--initial-cluster"));
        let words = |text: &str| text.split_whitespace().filter(is_kept).map(fill).collect();
        let (variables, flags): (Vec<String>, Vec<String>) = match self.tool.settings {
            Settings::Flags(own) => (Vec::new(), words(&format!("{FLAGS} {own}"))),
            Settings::Variables(variables) => (words(variables), Vec::new()),
            Settings::File(text) => {
                fs::write(data.join("name"), &self.member.name)?;
                fs::write(data.join("config"), fill(text))?;
                (Vec::new(), vec![format!("--config-file={}", data.join("config").display())])
            }
        };
        self.member.binary = "env".into();
        self.member.flags = [variables, vec![self.server.display().to_string()], flags].concat();
        self.member.start().await.with_context(|| self.member.log())
    }

    /// `instarctl`, connected to this member. Its timeout leaves time for another attempt.
    fn ctl(&self) -> Result<Ctl> {
        let ctl = Ctl::instarctl()?.at(&format!("https://{}", self.member.address));
        Ok(ctl
            .flags("--dial-timeout=20s --command-timeout=20s")
            .flags(&self.authority.flags(self.identity)))
    }

    /// Adds `other` as a learner, starts it and promotes it. Returns its `--initial-cluster`.
    async fn admit(&self, other: &mut Host<'_>) -> Result<String> {
        let add = format!("member add {} --learner --peer-urls={}", other.member.name, other.peer);
        self.ctl()?.succeeds(&add).await?;
        let cluster = format!("{},{}", self.pair(), other.pair());
        other.start(&cluster, "existing").await?;
        let promote = format!("member promote {}", self.id_of(other).await?);
        until("the learner is promoted", async || {
            // An earlier attempt may have succeeded despite its error.
            let promoted = self.ctl()?.run(&promote).await?;
            Ok(promoted.succeeded() || promoted.stderr.trim_end().ends_with("a learner member"))
        })
        .await?;
        Ok(cluster)
    }

    async fn id_of(&self, other: &Host<'_>) -> Result<String> {
        let members = self.ctl()?.succeeds("member list").await?;
        let line = members.lines().find(|line| line.contains(&format!(" {},", other.peer)));
        Ok(line.and_then(|line| line.split(',').next()).context(members.clone())?.to_owned())
    }

    async fn answers(&self, path: &str) -> Result<bool> {
        let mut stream = TcpStream::connect(&self.metrics).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response.starts_with("HTTP/1.1 200"))
    }
}

/// Two hosts whose volumes are new.
fn hosts<'a>(
    ctx: &TestContext,
    tool: &'a Tool,
    directory: &Path,
    (authority, identity): (&'a Authority, &'a Identity),
) -> Result<Vec<Host<'a>>> {
    let mut cluster = ClusterSpec::new(ctx.subject, 2, directory).prepare()?;
    let members = cluster.members.drain(..).map(|member| {
        fs::create_dir_all(member.data_directory.join("lost+found"))?;
        let (server, peer) = (member.binary.clone(), member.peer_url().replace("http:", "https:"));
        let metrics = format!("127.0.0.1:{}", free_port());
        Ok(Host { tool, member, server, peer, metrics, authority, identity })
    });
    members.collect()
}

async fn install(first: &mut Host<'_>, second: &mut Host<'_>) -> Result<()> {
    first.start(&first.pair(), "new").await?;
    first.ctl()?.succeeds("put k v").await?;
    let cluster = first.admit(second).await?;
    second.member.kill();
    match second.tool.restart {
        Restart::Unchanged => second.start(&cluster, "existing").await?,
        Restart::OnlyItself => second.start(&second.pair(), "new").await?,
        Restart::Omitted => second.start("", "").await?,
    }
    for path in ["/livez", "/readyz", "/health", "/health?serializable=true"] {
        until(path, async || second.answers(path).await).await?;
    }
    ensure!(second.ctl()?.succeeds("get k").await? == "k\nv\n");
    second.ctl()?.succeeds("endpoint --cluster status").await?;
    ensure!(second.member.data_directory.join("member/wal").is_dir(), "member/wal is missing");
    let log = second.member.log();
    ensure!(log.contains("initial corruption checking passed"), "the check is off: {log}");
    ensure!(!log.contains("unrecognized env") && !log.contains("unknown key"), "{log}");
    Ok(())
}

/// With each tool's settings, a member founds a cluster, and a second one joins and restarts.
pub async fn installers_form_clusters(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd 3.7 rejects the older settings");
    let authority = Authority::new(&ctx.directory, "authority")?;
    let identity = authority.sign("member", |_| {})?;
    let run = async |name: &'static str, settings, restart| {
        let tool = Tool { settings, restart };
        let mut hosts = hosts(&ctx, &tool, &ctx.directory.join(name), (&authority, &identity))?;
        let [first, second] = &mut hosts[..] else { unreachable!("there are two hosts") };
        install(first, second).await.context(name)
    };
    // At the same time, because most of the time goes into the tools' long election timeouts.
    tokio::try_join!(
        run("kubeadm-for-3.5", Settings::Flags(KUBEADM_FOR_ETCD_3_5), Restart::OnlyItself),
        run("talos-for-3.5", Settings::Flags(TALOS_FOR_ETCD_3_5), Restart::Omitted),
        run("kubeadm", Settings::Flags(KUBEADM), Restart::OnlyItself),
        run("talos", Settings::Flags(TALOS), Restart::Omitted),
        run("kubespray", Settings::Variables(KUBESPRAY), Restart::Unchanged),
        run("rke2", Settings::File(RKE2), Restart::Unchanged),
    )?;
    Ok(Verdict::Passed)
}

/// `kubeadm upgrade` writes an `--initial-cluster` that lists only the member itself. For a founder
/// that has left and joined again, that describes its former member ID.
pub async fn kubeadm_upgrades_a_founder_that_rejoined(ctx: TestContext) -> Result<Verdict> {
    let authority = Authority::new(&ctx.directory, "authority")?;
    let identity = authority.sign("member", |_| {})?;
    let settings = Settings::Flags(KUBEADM);
    let tool = Tool { settings, restart: Restart::OnlyItself };
    let mut hosts = hosts(&ctx, &tool, &ctx.directory, (&authority, &identity))?;
    let [founder, other] = &mut hosts[..] else { unreachable!("there are two hosts") };
    founder.start(&founder.pair(), "new").await?;
    founder.admit(other).await?;
    let remove = format!("member remove {}", other.id_of(founder).await?);
    until("the founder is removed", async || {
        let removed = other.ctl()?.run(&remove).await?;
        Ok(removed.succeeded() || removed.stderr.contains("member not found"))
    })
    .await?;
    founder.member.kill();
    fs::remove_dir_all(&founder.member.data_directory)?;
    eventually("the other member leads", async || other.ctl()?.succeeds("put k v").await).await?;
    other.admit(founder).await?;
    founder.member.kill();
    founder.start(&founder.pair(), "new").await?;
    ensure!(founder.ctl()?.succeeds("get k").await? == "k\nv\n");
    Ok(Verdict::Passed)
}
