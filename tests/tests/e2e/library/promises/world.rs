//! A cluster's clients, and what the checks remember between events.

use std::cell::RefCell;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tests::client::Client;
use tests::cluster::Cluster;
use tests::ctl::{Ctl, ROOT, text};
use tests::wait::eventually;
use tonic::Status;

use super::checks::{self, Step};

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct World {
    pub modules: Vec<&'static str>,
    pub directory: PathBuf,
    /// As root.
    pub ctl: Ctl,
    pub root: Client,
    pub alice: Client,
    pub bob: Client,
    /// The number of rounds that have ended.
    pub rounds: u64,
    /// The job that the last round has taken.
    pub held: RefCell<Value>,
    /// A job that was taken after the backup.
    pub lost: RefCell<Value>,
    address: String,
}

impl World {
    pub async fn new(
        cluster: &Cluster,
        modules: Vec<&'static str>,
        directory: &Path,
    ) -> Result<World> {
        let client = cluster.client(0);
        let mut world = World {
            modules,
            directory: directory.to_owned(),
            ctl: Ctl::instarctl()?,
            root: client.clone(),
            alice: client.clone(),
            bob: client,
            rounds: 0,
            held: RefCell::default(),
            lost: RefCell::default(),
            address: String::new(),
        };
        world.connect(cluster).await?;
        Ok(world)
    }

    pub async fn connect(&mut self, cluster: &Cluster) -> Result<()> {
        self.address.clone_from(&cluster.members[0].address);
        self.ctl = self.as_root(&Ctl::instarctl()?);
        let client = cluster.client(0).without_token();
        for (own, user) in
            [(&mut self.root, ROOT.0), (&mut self.alice, "alice"), (&mut self.bob, "bob")]
        {
            *own = eventually("a login", async || Ok(client.as_user(user, ROOT.1).await?)).await?;
        }
        Ok(())
    }

    fn as_root(&self, ctl: &Ctl) -> Ctl {
        ctl.at(&self.address)
            .as_user(ROOT.0, ROOT.1)
            .flags("--dial-timeout=60s --command-timeout=600s")
    }

    fn config_file(&self, module: &str, yaml: &str) -> Result<String> {
        let path = self.directory.join(format!("{module}.yaml"));
        fs::write(&path, yaml)?;
        Ok(text(&path))
    }

    pub async fn install(&self, installer: &Ctl, module: &str) -> Result<()> {
        let setup = checks::setup(module)?;
        let config = self.config_file(module, setup.config)?;
        let mount = format!("/rpc/{module}/");
        let arguments = ["module", "install", module, "--config", &config, "--mount", &mount];
        let installer = self.as_root(installer).flags(&arguments).flags("--allow-role alice");
        installer.succeeds(setup.flags).await.map(drop)
    }

    pub async fn configure(&self, module: &str, yaml: &str) -> Result<()> {
        let config = self.config_file(module, yaml)?;
        self.ctl.succeeds(&["module", "configure", module, "--config", &config]).await.map(drop)
    }

    pub async fn step(&self, step: Step) -> Result<()> {
        for module in &self.modules {
            checks::check(self, module, step)
                .await
                .with_context(|| format!("{module}: {step:?}"))?;
        }
        Ok(())
    }

    /// Checks every promise, and that no module has failed.
    pub async fn round(&mut self, event: &str) -> Result<()> {
        self.step(Step::Round).await.with_context(|| format!("after {event}"))?;
        self.rounds += 1;
        for module in self.root.modules().await?.modules {
            ensure!(module.enabled && module.last_failure.is_empty(), "after {event}: {module:?}");
        }
        Ok(())
    }
}

/// The first page of a query.
pub async fn query(
    client: &Client,
    module: &str,
    procedure: &str,
    argument: Value,
) -> Result<Value, Status> {
    let pages = client.query_json(module, procedure, argument, QUERY_TIMEOUT).await?;
    Ok(pages.into_iter().next().unwrap_or_default())
}

/// Returns the message of a request that must have been rejected for this reason.
pub fn rejected(result: Result<impl Debug, Status>, reason: &str) -> Result<String> {
    match result {
        Err(status) if status.message().contains(reason) => Ok(status.message().to_owned()),
        other => bail!("expected a rejection with {reason:?}, and got {other:?}"),
    }
}
