//! A real Kubernetes API server as a tenant, with the flags that Kamaji gives it.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use http::Method;
use serde_json::json;
use tests::cluster::free_port;
use tests::wait::Wait;
use tokio::process::{Child, Command};

use super::users::{User, Users};
use crate::cluster::Cluster;
use crate::grpc::{Api, Endpoint};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const START_POLL: Duration = Duration::from_millis(250);

pub struct ApiServer {
    api: Api,
    _process: Child,
}

pub fn program() -> Option<PathBuf> {
    Some(Path::new(&std::env::var_os("INSTAR_KUBERNETES")?).join("kube-apiserver"))
}

impl ApiServer {
    pub async fn start(
        program: &Path,
        cluster: &Cluster,
        users: &Users,
        user: &User,
    ) -> Result<Self> {
        let (port, certificates) = (free_port(), users.certificates);
        let (ca, own) = (&certificates.authority.file, &user.identity);
        let servers = Vec::from_iter(user.members.iter().map(ToString::to_string)).join(",");
        let flags = [
            format!("--etcd-servers={servers}"),
            format!("--etcd-prefix=/{}", user.name),
            format!("--etcd-cafile={ca}"),
            format!("--etcd-certfile={}", own.cert),
            format!("--etcd-keyfile={}", own.key),
            "--etcd-compaction-interval=0".to_owned(),
            "--bind-address=127.0.0.1".to_owned(),
            "--advertise-address=127.0.0.1".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            format!("--secure-port={port}"),
            format!("--client-ca-file={ca}"),
            format!("--tls-cert-file={}", own.cert),
            format!("--tls-private-key-file={}", own.key),
            format!("--service-account-key-file={}", own.cert),
            format!("--service-account-signing-key-file={}", own.key),
            "--service-account-issuer=https://127.0.0.1".to_owned(),
            "--service-cluster-ip-range=10.96.0.0/24".to_owned(),
        ];
        let log = File::create(cluster.directory().join(format!("{}.log", user.name)))?;
        let mut command = Command::new(program);
        command.args(flags).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let process = command.spawn().with_context(|| format!("start {}", program.display()))?;
        let socket = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let address = Endpoint { socket, tls: Some(&certificates.connector) };
        let wait = Wait::new("the API server is ready").at_most(START_TIMEOUT).every(START_POLL);
        let ready = wait.eventually(async || {
            let api = Api::connect(address).await?;
            api.send_json(Method::GET, "/readyz", &json!({})).await?;
            api.send_json(Method::POST, MAPS, &config_map(0)).await.map(|()| api)
        });
        Ok(Self { api: ready.await?, _process: process })
    }

    pub async fn update(&self, value: u64) -> Result<()> {
        self.api.send_json(Method::PUT, &format!("{MAPS}/bench"), &config_map(value)).await
    }
}

fn config_map(value: u64) -> serde_json::Value {
    json!({"metadata": {"name": "bench"}, "data": {"value": value.to_string()}})
}
