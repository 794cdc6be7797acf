//! Runs an unmodified Kubernetes control plane (API server, controller manager and scheduler) and
//! `kubectl` on a cluster.
//!
//! `INSTAR_KUBERNETES` names the directory with these binaries. There are no kubelets: nodes are
//! only API objects, so pods are created, watched and scheduled, but never run.

mod recipes;
pub mod soak;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rcgen::KeyPair;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, free_port};
use tests::ctl::Ctl;
use tests::wait::Wait;
use tokio::process::{Child, Command};

pub use self::recipes::recipes_work;
use crate::metrics::metric;

pub const PROGRAMS: &str = "INSTAR_KUBERNETES";
/// Each attempt runs `kubectl`, which is expensive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TOKEN: &str = "of-the-test";
/// The static token file. It makes the test a cluster administrator.
const USERS: &str = "of-the-test,operator,1,system:masters\n";
const NODES: usize = 3;
/// The first version of Kubernetes that reads through RangeStream.
const RANGE_STREAM_SINCE: (u32, u32) = (1, 37);

/// The control plane's processes. Dropping this kills them.
pub(crate) struct ControlPlane {
    programs: PathBuf,
    directory: PathBuf,
    running: Vec<Child>,
}

impl ControlPlane {
    pub(crate) async fn start(directory: &Path, cluster: &Cluster) -> Result<Self> {
        Self::start_with(directory, cluster, &[]).await
    }

    /// `flags` are for the API server.
    pub(crate) async fn start_with(
        directory: &Path,
        cluster: &Cluster,
        flags: &[String],
    ) -> Result<Self> {
        let programs =
            std::env::var_os(PROGRAMS).with_context(|| format!("{PROGRAMS} is not set"))?;
        let mut plane = Self {
            programs: programs.into(),
            directory: directory.to_owned(),
            running: Vec::new(),
        };
        let port = free_port();
        plane.write_files(port)?;
        plane.start_api_server(port, cluster, flags)?;
        wait("the API server is ready")
            .eventually(async || plane.kubectl("get --raw /readyz").await)
            .await?;
        let client = plane.file("client.yaml");
        let controller_flags = [
            format!("--kubeconfig={client}"),
            format!("--service-account-private-key-file={}", plane.file("accounts.key")),
            "--use-service-account-credentials".to_owned(),
            "--secure-port=0".to_owned(),
            // No kubelet sends node heartbeats.
            "--node-monitor-grace-period=1h".to_owned(),
        ];
        plane.spawn("kube-controller-manager", &controller_flags)?;
        let scheduler_flags = [format!("--kubeconfig={client}"), "--secure-port=0".to_owned()];
        plane.spawn("kube-scheduler", &scheduler_flags)?;
        Ok(plane)
    }

    /// Returns once no process can write any more.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for process in &mut self.running {
            process.kill().await?;
        }
        Ok(())
    }

    fn file(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    fn write_files(&self, port: u16) -> Result<()> {
        let accounts = KeyPair::generate()?;
        let client = format!(
            "{{apiVersion: v1, kind: Config, current-context: it, \
             clusters: [{{name: it, cluster: {{server: 'https://127.0.0.1:{port}', insecure-skip-tls-verify: true}}}}], \
             users: [{{name: it, user: {{token: {TOKEN}}}}}], \
             contexts: [{{name: it, context: {{cluster: it, user: it}}}}]}}"
        );
        std::fs::write(self.file("accounts.key"), accounts.serialize_pem())?;
        std::fs::write(self.file("accounts.pub"), accounts.public_key_pem())?;
        std::fs::write(self.file("users.csv"), USERS)?;
        std::fs::write(self.file("client.yaml"), client)?;
        Ok(())
    }

    fn start_api_server(&mut self, port: u16, cluster: &Cluster, more: &[String]) -> Result<()> {
        let scheme =
            if more.iter().any(|it| it.starts_with("--etcd-cafile")) { "https" } else { "http" };
        let members: Vec<_> =
            cluster.members.iter().map(|member| format!("{scheme}://{}", member.address)).collect();
        let flags = [
            format!("--etcd-servers={}", members.join(",")),
            format!("--secure-port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--cert-dir={}", self.file("certificates")),
            format!("--token-auth-file={}", self.file("users.csv")),
            "--authorization-mode=RBAC".to_owned(),
            "--service-cluster-ip-range=10.0.0.0/16".to_owned(),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            format!("--service-account-key-file={}", self.file("accounts.pub")),
            format!("--service-account-signing-key-file={}", self.file("accounts.key")),
        ];
        self.spawn("kube-apiserver", &[&flags, more].concat())
    }

    fn spawn(&mut self, program: &str, flags: &[String]) -> Result<()> {
        self.spawn_at(&self.programs.join(program), flags)
    }

    fn spawn_at(&mut self, path: &Path, flags: &[String]) -> Result<()> {
        let program = path.file_name().context("not a program")?.display();
        let log = std::fs::File::create(self.file(&format!("{program}.log")))?;
        let mut command = Command::new(path);
        command.args(flags).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        self.running.push(command.spawn().with_context(|| format!("start {program}"))?);
        Ok(())
    }

    /// Runs `kubectl` with space-separated arguments and returns its stdout.
    pub(crate) async fn kubectl(&self, arguments: &str) -> Result<String> {
        let mut command = Command::new(self.programs.join("kubectl"));
        command.arg(format!("--kubeconfig={}", self.file("client.yaml")));
        let output = command.args(arguments.split(' ')).stdin(Stdio::null()).output().await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kubectl {arguments}: {error}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// The API server's major and minor version.
    async fn version(&self) -> Result<(u32, u32)> {
        let reply: serde_json::Value =
            serde_json::from_str(&self.kubectl("get --raw /version").await?)?;
        let text = reply["gitVersion"].as_str().unwrap_or_default();
        let mut numbers = text.trim_start_matches('v').split('.').map(|it| it.parse().ok());
        let mut next = || numbers.next().flatten().with_context(|| format!("no version: {reply}"));
        Ok((next()?, next()?))
    }

    /// Creates nodes whose status is Ready.
    pub(crate) async fn add_nodes(&self) -> Result<()> {
        self.create_nodes(NODES).await
    }

    async fn create_nodes(&self, count: usize) -> Result<()> {
        let resources = "{cpu: '64', memory: 256Gi, pods: '500'}";
        let node = |number| {
            format!(
                "---\n{{apiVersion: v1, kind: Node, metadata: {{name: node{number}}}, status: {{capacity: {resources}, \
                 allocatable: {resources}, conditions: [{{type: Ready, status: 'True', reason: Test}}]}}}}\n"
            )
        };
        std::fs::write(self.file("nodes.yaml"), (0..count).map(node).collect::<String>())?;
        self.kubectl(&format!("create -f {}", self.file("nodes.yaml"))).await.map(drop)
    }

    /// Scales the deployment to `pods` replicas and waits until all are scheduled.
    pub(crate) async fn scale(&self, pods: usize) -> Result<()> {
        let scale = async || self.kubectl(&format!("scale deployment web --replicas={pods}")).await;
        wait("the deployment is scaled").eventually(scale).await?;
        wait("the pods are scheduled")
            .eventually(async || {
                let nodes = self.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}").await?;
                let placed = nodes.split_whitespace().count();
                ensure!(placed == pods, "{placed} of {pods} pods are scheduled");
                Ok(())
            })
            .await
    }
}

fn wait(what: &str) -> Wait {
    Wait::new(what).every(POLL_INTERVAL)
}

async fn replace_machine(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0);
    let digest = client.put_machine(machines::KV_1_1).await?.digest;
    client.prepare_machine(&digest).await?;
    client.activate_machine(&digest, None).await?;
    Ok(())
}

/// The number of RangeStream calls that ended with a gRPC code, on all members.
async fn range_streams(cluster: &Cluster, code: &str) -> Result<f64> {
    let series =
        format!("grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"RangeStream\"");
    let mut calls = 0.0;
    for member in &cluster.members {
        calls += metric(&member.address, &series).await?;
    }
    Ok(calls)
}

/// The control plane keeps working while the leader is killed and the state machine is replaced.
pub async fn control_plane_survives_failover_and_upgrade(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let started = Instant::now();
    let plane = ControlPlane::start(&ctx.directory, &cluster).await?;
    ctx.note(format!("ready after {:.1} s", started.elapsed().as_secs_f64()));
    plane.add_nodes().await?;
    plane.kubectl("create deployment web --image=none --replicas=0").await?;
    plane.scale(20).await?;
    let (version, streams) = (plane.version().await?, range_streams(&cluster, "OK").await?);
    ctx.note(format!("Kubernetes {}.{}: {streams} RangeStream calls", version.0, version.1));
    ensure!(version < RANGE_STREAM_SINCE || streams > 0.0, "RangeStream was not called");
    // After this code, the API server would fall back to Range.
    ensure!(range_streams(&cluster, "Unimplemented").await? == 0.0, "RangeStream was rejected");

    let leader = cluster.leader().await?;
    cluster.members[leader].kill();
    plane.scale(40).await?;
    cluster.members[leader].start().await?;
    if ctx.is_instar() {
        replace_machine(&cluster).await?;
    }
    plane.scale(60).await?;

    plane.kubectl("create namespace gone").await?;
    plane.kubectl("create configmap of-it --namespace=gone").await?;
    // This returns once the controllers have deleted everything in the namespace.
    plane.kubectl("delete namespace gone --timeout=120s").await?;
    plane.kubectl("get --raw /readyz").await?;
    drop(plane);
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Follows "Kubernetes" in docs/undo.md, while the control plane keeps running.
pub async fn deleted_namespace_is_undone(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (plane, ctl) = (ControlPlane::start(&ctx.directory, &cluster).await?, Ctl::instarctl()?);
    let ctl = ctl.of(&cluster.members[0]);
    plane.kubectl("create namespace shop").await?;
    plane.kubectl("-n shop create configmap settings --from-literal=color=blue").await?;
    plane.kubectl("-n shop create secret generic token --from-literal=value=secret").await?;
    plane.kubectl("-n shop create deployment web --image=none --replicas=2").await?;
    let has_pods = async |count: usize| {
        let pods = plane.kubectl("-n shop get pods -o name").await?;
        ensure!(pods.lines().count() == count, "{pods}");
        Ok(())
    };
    wait("the pods exist").eventually(async || has_pods(2).await).await?;
    let list = "-n shop get deployment/web configmap/settings secret/token namespace/shop \
                -o jsonpath={range.items[*]}{.metadata.uid}{.data}{.status.phase}{end}";
    let before = plane.kubectl(list).await?;
    plane.kubectl("delete namespace shop --timeout=120s").await?;
    ensure!(plane.kubectl(list).await.is_err(), "the namespace still exists");
    plane.kubectl("create configmap later").await?;

    // The oldest revision created the namespace, and the next marked it for deletion.
    let history = ctl.json("history /registry/namespaces/shop -w json").await?;
    let marked = history["revisions"].as_array().and_then(|all| all.iter().rev().nth(1));
    let revision = marked.and_then(|it| it["revision"].as_i64()).context("no revision")? - 1;
    let keys =
        ctl.succeeds(&format!("get /registry/ --prefix --keys-only --rev {revision}")).await?;
    let prefixes = keys.lines().filter_map(|key| Some(key.split_once("/shop/")?.0));
    let prefixes = String::from_iter(prefixes.map(|kind| format!(" --prefix {kind}/shop/")));
    ctl.succeeds(&format!(
        "undo --to-rev {revision} -y --only-key /registry/namespaces/shop{prefixes}"
    ))
    .await?;

    ensure!(plane.kubectl(list).await? == before, "other objects after the undo");
    plane.kubectl("get configmap later").await?;
    plane.kubectl("-n shop scale deployment web --replicas=3").await?;
    wait("the controllers manage it").eventually(async || has_pods(3).await).await?;
    Ok(Verdict::Passed)
}
