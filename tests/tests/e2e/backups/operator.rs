//! An operator's tools: `instarctl` (current or released) and clients for Instar's own gRPC
//! services.

use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::instar::v1 as pb;
use proto::instar::v1::machine_client::MachineClient;
use proto::instar::v1::module_client::ModuleClient;
use serde_json::Value;
use tests::cluster::{Cluster, Member};
use tokio::process::Command;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// Root's name and password. Used when the member has a token.
pub const ROOT: (&str, &str) = ("root", "secret");

/// An `instarctl` binary and the flags passed before every command.
pub struct Ctl {
    program: PathBuf,
    flags: Vec<String>,
}

impl Ctl {
    /// For commands that work on files.
    pub fn offline(program: &Path) -> Self {
        Self { program: program.to_owned(), flags: Vec::new() }
    }

    /// For commands sent to `member`. They run as root if the member has a token.
    pub fn of(program: &Path, member: &Member) -> Self {
        let mut flags =
            vec![format!("--endpoints={}", member.address), "--command-timeout=120s".to_owned()];
        flags.push("--dial-timeout=30s".to_owned());
        flags.extend(member.token.is_some().then(|| format!("--user={}:{}", ROOT.0, ROOT.1)));
        Self { program: program.to_owned(), flags }
    }

    pub async fn run(&self, args: &[&str]) -> Result<Output> {
        let mut command = Command::new(&self.program);
        let output = command.args(&self.flags).args(args).kill_on_drop(true).output().await;
        output.with_context(|| format!("run {}", self.program.display()))
    }

    /// Runs a command that must succeed. Returns its stdout and stderr.
    pub async fn succeeds(&self, args: &[&str]) -> Result<(String, String)> {
        let output = self.run(args).await?;
        let log = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), "{} {args:?}: {log}", self.program.display());
        Ok((String::from_utf8(output.stdout)?, log))
    }

    pub async fn json(&self, args: &[&str]) -> Result<Value> {
        let (printed, _) = self.succeeds(&[args, &["-w", "json"]].concat()).await?;
        serde_json::from_str(&printed).context(printed)
    }

    /// Uploads `NAME.wasm` from `directory` and activates it.
    pub async fn activate_module(&self, directory: &Path, name: &str, grant: &str) -> Result<()> {
        let file = text(&directory.join(format!("{name}.wasm")));
        self.json(&["module", "put", &file, "--grant", grant]).await?;
        self.json(&["module", "activate", name]).await.map(drop)
    }

    /// Uploads and activates a state machine, which leaves it on probation.
    pub async fn activate_machine(&self, file: &Path) -> Result<()> {
        let put = self.json(&["machine", "put", &text(file)]).await?;
        let digest = put["digest"].as_str().with_context(|| format!("no digest in {put}"))?;
        self.succeeds(&["machine", "prepare", digest]).await?;
        self.succeeds(&["machine", "activate", digest]).await.map(drop)
    }

    pub async fn save(&self, backup: &Path) -> Result<()> {
        self.succeeds(&["snapshot", "save", &text(backup)]).await.map(drop)
    }

    /// Restores the data directories of a cluster that has not started. Returns the log of the last
    /// restore.
    pub async fn restore(&self, cluster: &Cluster, backup: &Path, more: &[&str]) -> Result<String> {
        let mut log = String::new();
        for member in &cluster.members {
            let args = crate::restore::restore_arguments(member, backup, more);
            (_, log) = self.succeeds(&args.iter().map(String::as_str).collect::<Vec<_>>()).await?;
        }
        Ok(log)
    }
}

pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// A connection to a member's Module and Machine services that sends the member's token.
pub struct Services {
    channel: Channel,
    token: Option<String>,
}

impl Services {
    pub fn of(member: &Member) -> Result<Self> {
        let channel = Endpoint::from_shared(format!("http://{}", member.address))?.connect_lazy();
        Ok(Self { channel, token: member.token.clone() })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("token is a valid header"));
        }
        request
    }

    /// Calls a module procedure. Returns its result, or null if the result is not JSON.
    pub async fn call(
        &self,
        name: &str,
        procedure: &str,
        argument: Value,
    ) -> Result<Value, Status> {
        let request = self.request(pb::CallModuleRequest {
            name: name.to_owned(),
            procedure: procedure.to_owned(),
            argument: Bytes::from(argument.to_string()),
        });
        let response = ModuleClient::new(self.channel.clone()).call(request).await?;
        Ok(serde_json::from_slice(&response.into_inner().result).unwrap_or_default())
    }

    pub async fn modules(&self) -> Result<Vec<pb::ModuleStatus>, Status> {
        let request = self.request(pb::ListModulesRequest {});
        Ok(ModuleClient::new(self.channel.clone()).list(request).await?.into_inner().modules)
    }

    pub async fn machines(&self) -> Result<pb::Machines, Status> {
        let request = self.request(pb::ListRequest {});
        Ok(MachineClient::new(self.channel.clone()).list(request).await?.into_inner())
    }
}
