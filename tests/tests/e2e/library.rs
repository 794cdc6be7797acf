//! Tests of the standard modules, used through `instarctl` as their pages describe.
//!
//! Compiling them takes most of the time, so all checks share one member and its restored copy.

mod applications;
mod configurations;
mod leases;
mod promises;
mod rules;
mod search;

use std::fs;
use std::ops::Deref;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::{Ctl, ROOT, text};
use tests::needs_instar;

pub use self::promises::{
    all_modules_keep_their_promises_on_three_members, modules_keep_their_promises_after,
    small_modules_keep_their_promises,
};
pub use self::rules::quota_counts_what_it_missed_while_disabled;
use crate::backups::fixture::log_in;

macro_rules! page {
    ($name:literal) => {
        ($name, include_str!(concat!("../../../docs/library/", $name, ".md")))
    };
}

/// Each module with its page, and its grants. The page's YAML is its configuration.
const MODULES: [((&str, &str), &[&str]); 8] = [
    (page!("policy"), &["/config/"]),
    (page!("audit"), &["/prod/", "/audit/"]),
    (page!("ttl"), &["/sessions/"]),
    (page!("counter"), &["/counters/"]),
    (page!("rate-limit"), &["/events/"]),
    (page!("queue"), &[]),
    (page!("quota"), &["/teams/"]),
    (page!("search"), &["/services/", "/secret/"]),
];
/// What the role `apps` may read and write.
const APP_PREFIXES: [&str; 8] = [
    "/config/",
    "/prod/",
    "/audit/",
    "/sessions/",
    "/counters/",
    "/events/",
    "/teams/",
    "/services/",
];

/// `instarctl`, run as one user.
struct User(Ctl);

impl Deref for User {
    type Target = Ctl;

    fn deref(&self) -> &Ctl {
        &self.0
    }
}

impl User {
    fn new(cluster: &Cluster, name: &str) -> Result<User> {
        let ctl = Ctl::instarctl()?.at(&cluster.members[0].address).as_user(name, ROOT.1);
        Ok(User(ctl.flags("--dial-timeout=60s --command-timeout=600s")))
    }

    /// Runs `module WORDS ARGUMENT`, and returns each page.
    async fn pages(&self, words: &str, argument: Value) -> Result<Vec<Value>> {
        let printed = self.flags("module").flags(words).succeeds(&[argument.to_string()]).await?;
        printed.lines().map(|page| serde_json::from_str(page).context(page.to_owned())).collect()
    }

    /// The same for a call, or a query with one page.
    async fn module(&self, words: &str, argument: Value) -> Result<Value> {
        let mut pages = self.pages(words, argument).await?;
        ensure!(pages.len() == 1, "{words}: {} pages", pages.len());
        Ok(pages.remove(0))
    }
}

/// The two users, and a directory for their files.
struct Users<'a> {
    root: User,
    app: User,
    directory: &'a Path,
}

impl Users<'_> {
    fn of<'a>(cluster: &Cluster, directory: &'a Path) -> Result<Users<'a>> {
        Ok(Users { root: User::new(cluster, ROOT.0)?, app: User::new(cluster, "app")?, directory })
    }

    /// Writes a configuration, and returns the flag that names it.
    fn config(&self, module: &str, yaml: impl AsRef<[u8]>) -> Result<String> {
        let path = self.directory.join(format!("{module}.yaml"));
        fs::write(&path, yaml)?;
        Ok(format!("--config={}", path.display()))
    }

    async fn configure(&self, module: &str, yaml: &str) -> Result<()> {
        let flag = self.config(module, yaml)?;
        self.root.succeeds(&["module", "configure", module, &flag]).await.map(drop)
    }
}

/// Each module installs, serves a role other than root, and keeps its data and settings in a
/// backup.
pub async fn standard_modules_work_with_auth_and_after_restore(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let plan = |name: &str| {
        let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory.join(name));
        plan.flag("bcrypt-cost", 4).flag("max-txn-ops", search::KEYS_PER_TXN)
    };
    let mut original = plan("original").start().await?;
    enable_auth(&original).await?;
    log_in(&mut original).await?;
    let users = Users::of(&original, &ctx.directory)?;
    rules::write_earlier_keys(&users).await?;
    install(&users).await?;
    configurations::examples_are_read_in_every_form(&users).await?;
    configurations::prefixes_outside_the_grants_are_rejected(&users).await?;
    applications::second_instance_is_independent(&users).await?;
    rules::before_backup(&users).await?;
    let job = applications::before_backup(&users).await?;
    rules::start_a_ttl(&users).await?;
    let backup = ctx.directory.join("backup.db");
    users.root.succeeds(&["snapshot", "save", &text(&backup)]).await?;
    original.members[0].terminate().await?;

    let mut restored = plan("restored").prepare()?;
    Ctl::instarctl()?.restore_exactly(&restored, &backup).await?;
    restored.start_all().await?;
    log_in(&mut restored).await?;
    let log = restored.members[0].log();
    let explains = log.contains("not ready until the modules are loaded");
    ensure!(explains && log.matches("loaded a module").count() == MODULES.len() + 1, "{log}");
    let users = Users::of(&restored, &ctx.directory)?;
    rules::after_restore(&users).await?;
    applications::after_restore(&users, job).await?;
    leases::large_lease_reaches_audit_and_quota(&users, &restored.client(0)).await?;
    leases::lease_does_not_avoid_max_delete(&users, &restored.client(0)).await?;
    leases::locks_report_a_rejection_and_can_be_released(&users, &restored.client(0)).await?;
    configurations::schemas_come_from_files(&users).await?;
    rules::large_document_fits_the_default_budget(&users, &restored.client(0)).await?;
    search::many_values_come_in_pages(&users, &restored.client(0)).await?;
    Ok(Verdict::Passed)
}

async fn enable_auth(cluster: &Cluster) -> Result<()> {
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    for (user, role) in [(ROOT.0, "root"), ("app", "apps")] {
        ctl.succeeds(&["user", "add", &format!("{user}:{}", ROOT.1)]).await?;
        ctl.succeeds(&["role", "add", role]).await?;
        ctl.succeeds(&["user", "grant-role", user, role]).await?;
    }
    for prefix in APP_PREFIXES {
        ctl.succeeds(&["role", "grant-permission", "apps", "--prefix", "readwrite", prefix])
            .await?;
    }
    ctl.succeeds(&["auth", "enable"]).await.map(drop)
}

/// The first configuration on a page.
fn example(page: &str) -> Option<&str> {
    Some(page.split_once("```yaml\n")?.1.split_once("```")?.0)
}

async fn install(users: &Users<'_>) -> Result<()> {
    let listed = users.root.succeeds(&["module", "install"]).await?;
    for ((name, page), grants) in MODULES {
        ensure!(listed.contains(name), "{name} is not listed: {listed}");
        let config = example(page).map(|yaml| users.config(name, yaml)).transpose()?;
        let mut arguments = vec!["module", "install", name, "--allow-role", "apps"];
        arguments.extend(grants.iter().flat_map(|grant| ["--grant", grant]));
        arguments.extend(config.as_deref());
        users.root.succeeds(&arguments).await?;
    }
    Ok(())
}
