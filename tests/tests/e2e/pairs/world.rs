//! A cluster with some features switched on, and three clients: its operator, the application that owns
//! `/app/`, and a stranger that owns `/other/`. Without authentication, the three are the same.
//!
//! Before any restore, the application takes a lease and attaches a key to it. [`World::check`] requires that it
//! still holds that lease, and that the module's keys match the application's.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::client::Client;
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::{Ctl, ROOT, text};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Authentication,
    /// The application and the stranger are tenants, which implies authentication.
    Tenant,
    /// `tests/modules/directory` is active. Only the operator may read or write its keys.
    Module,
    /// A state machine that is built on the library, and is not the built-in one.
    OwnMachine,
    Archive,
    /// The cluster was restored from a backup, with all the other features.
    Restored,
}

impl Feature {
    pub const ALL: [Self; 6] = [
        Self::Authentication,
        Self::Tenant,
        Self::Module,
        Self::OwnMachine,
        Self::Archive,
        Self::Restored,
    ];
}

pub struct World {
    pub directory: PathBuf,
    features: Vec<Feature>,
    cluster: Cluster,
    restores: usize,
    pub root: Ctl,
    pub app: Ctl,
    pub stranger: Ctl,
    /// The application's lease, unless a case has ended it.
    pub session: Option<String>,
}

/// Fails unless `output` has all parts.
pub fn has(output: &str, parts: &[&str]) -> Result<()> {
    parts.iter().try_for_each(|part| {
        ensure!(output.contains(part), "no {part:?} in: {output}");
        Ok(())
    })
}

/// Grants a lease, and returns its ID.
pub async fn grant(ctl: &Ctl) -> Result<String> {
    let granted = ctl.succeeds("lease grant 600").await?;
    Ok(granted.split(' ').nth(1).context("no lease")?.to_owned())
}

pub async fn renew(ctl: &Ctl, lease: &str) -> Result<()> {
    has(&ctl.succeeds(&["lease", "keep-alive", "--once", lease]).await?, &["keepalived with TTL"])
}

fn spec(directory: &Path, features: &[Feature], restores: usize) -> ClusterSpec {
    let spec = ClusterSpec::new(Program::Instar, 1, &directory.join(format!("cluster-{restores}")));
    let spec = spec.flag("bcrypt-cost", 4);
    if !features.contains(&Feature::Archive) {
        return spec;
    }
    let spec = spec.flag("archive-url", archive_url(directory)).flag("archive-interval", "100ms");
    spec.flag("archive-unencrypted", true)
}

pub fn archive_url(directory: &Path) -> String {
    format!("file://{}/archive", text(directory))
}

impl World {
    pub async fn start(directory: &Path, features: &[Feature]) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let cluster = spec(directory, features, 0).start().await?;
        let root = Ctl::instarctl()?.of(&cluster.members[0]).in_directory(directory);
        let mut world = World {
            directory: directory.to_owned(),
            features: features.to_vec(),
            cluster,
            restores: 0,
            app: root.clone(),
            stranger: root.clone(),
            root,
            session: None,
        };
        if world.has(Feature::OwnMachine) {
            world.activate_machine(&hostile::kv("none")).await?;
            world.root.succeeds("machine finalise").await?;
        }
        if world.has(Feature::Module) {
            fs::write(directory.join("directory.wasm"), ::modules::DIRECTORY)?;
            let flags = "--grant=/app/,/claims/,/derived/ --mount=/rpc/directory/ --allow-role=app --allow-role=other";
            world.root.succeeds(&format!("module deploy directory.wasm {flags}")).await?;
        }
        if world.has_users() {
            world.add_users().await?;
        }
        let session = grant(&world.app).await?;
        world.app.succeeds(&["put", "/app/users/first", "ann", "--lease", &session]).await?;
        world.session = Some(session);
        if world.has(Feature::Restored) {
            world.restore().await?;
        }
        Ok(world)
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn has_users(&self) -> bool {
        self.has(Feature::Authentication) || self.has(Feature::Tenant)
    }

    /// The error for the stranger's use of the application's lease. `None` without authentication.
    pub fn denial(&self) -> Option<&'static str> {
        if self.has(Feature::Tenant) {
            return Some("lease not found");
        }
        self.has_users().then_some("permission denied")
    }

    async fn add_users(&mut self) -> Result<()> {
        for name in ["app", "other"] {
            self.root.succeeds(&["role", "add", name]).await?;
            for prefix in [&format!("/{name}/"), "/rpc/", &format!("/claims/{name}")] {
                self.root
                    .succeeds(&["role", "grant-permission", name, "readwrite", prefix, "--prefix"])
                    .await?;
            }
            self.root.succeeds(&format!("user add {name}:{name}")).await?;
            self.root.succeeds(&["user", "grant-role", name, name]).await?;
        }
        self.root.succeeds(&format!("user add {}:{}", ROOT.0, ROOT.1)).await?;
        self.root.succeeds("auth enable").await?;
        self.connect()?;
        if self.has(Feature::Tenant) {
            self.root.succeeds("tenant create app").await?;
            self.root.succeeds("tenant create other").await?;
        }
        Ok(())
    }

    fn connect(&mut self) -> Result<()> {
        let ctl = Ctl::instarctl()?.of(&self.cluster.members[0]).in_directory(&self.directory);
        let has_users = self.has_users();
        let user =
            |name, password| if has_users { ctl.as_user(name, password) } else { ctl.clone() };
        self.root = user(ROOT.0, ROOT.1);
        self.app = user("app", "app");
        self.stranger = user("other", "other");
        Ok(())
    }

    /// Leaves a state machine on probation.
    pub async fn activate_machine(&self, component: &[u8]) -> Result<()> {
        let file = self.directory.join("machine.wasm");
        fs::write(&file, component)?;
        self.root.activate_machine(&file).await
    }

    /// Replaces the cluster with one that is restored from its backup.
    pub async fn restore(&mut self) -> Result<()> {
        let backup = self.directory.join("backup.db");
        self.root.save(&backup).await?;
        self.cluster.kill_all();
        self.restores += 1;
        self.cluster = spec(&self.directory, &self.features, self.restores).prepare()?;
        Ctl::instarctl()?.restore(&self.cluster, &backup, &[]).await?;
        self.cluster.start_all().await?;
        self.connect()
    }

    /// A connection of the application.
    pub async fn app_client(&self) -> Result<Client> {
        let client = self.cluster.client(0);
        Ok(if self.has_users() { client.as_user("app", "app").await? } else { client })
    }

    pub async fn revision(&self) -> Result<i64> {
        let got = self.root.json("get /app/ -w json").await?;
        got["header"]["revision"].as_i64().context("no revision")
    }

    /// The keys under a prefix, without it, and their values.
    pub async fn values(&self, prefix: &str) -> Result<Vec<(String, String)>> {
        let listed = self.root.succeeds(&["get", "--prefix", prefix]).await?;
        let lines = Vec::from_iter(listed.lines());
        Ok(lines
            .as_chunks::<2>()
            .0
            .iter()
            .map(|it| (it[0][prefix.len()..].to_owned(), it[1].to_owned()))
            .collect())
    }

    pub async fn check(&self) -> Result<()> {
        if let Some(session) = &self.session {
            renew(&self.app, session).await?;
        }
        if !self.has(Feature::Module) {
            return Ok(());
        }
        let users = self.values("/app/users/").await?;
        let mut expected = Vec::from_iter(users.iter().map(|(id, name)| format!("{name}/{id}")));
        expected.sort();
        let names =
            Vec::from_iter(self.values("/derived/names/").await?.into_iter().map(|(key, _)| key));
        ensure!(names == expected, "the index has {names:?} for {users:?}");
        let count = self.root.trimmed("get /derived/count --print-value-only").await?;
        ensure!(count == users.len().to_string(), "the count is {count} for {users:?}");
        Ok(())
    }
}
