//! Helpers that interpret the status of state machines, shared by the server and its clients.

use std::fmt;

use crate::instar::v1::dry_run::Status;
use crate::instar::v1::rolled_back::Cause;
use crate::instar::v1::{Component, DryRun, Machines, MigrationLoad, RolledBack};

/// The schemas from this one on have an author's tables.
const FIRST_OWN_SCHEMA: u32 = 1_000;

/// Whether this version and schema belong to a built-in state machine. A custom state machine has a
/// version such as `0.1.0` or `1.0.0+mine`, or a schema of at least `FIRST_OWN_SCHEMA`.
pub fn is_built_in(version: &str, schema_version: u32) -> bool {
    let numbers: Result<Vec<u64>, _> = version.split('.').map(str::parse).collect();
    matches!(numbers.as_deref(), Ok([1..=u64::MAX, _, _])) && schema_version < FIRST_OWN_SCHEMA
}

impl Machines {
    pub fn component(&self, digest: &[u8]) -> Option<&Component> {
        self.components.iter().find(|it| it.digest == digest)
    }

    pub fn is_own_active(&self) -> bool {
        self.component(&self.active).is_some_and(Component::is_own)
    }

    /// Formats a state machine as its name and version. The start of its digest is added if another
    /// component has the same name and version, and is used alone if the name is unknown.
    pub fn title(&self, digest: &[u8]) -> String {
        let hex = digest.iter().take(6);
        let short = hex.fold("sha256:".to_owned(), |text, byte| format!("{text}{byte:02x}"));
        let Some(Component { name, version, .. }) =
            self.component(digest).filter(|it| !it.name.is_empty())
        else {
            return short;
        };
        let alike = self.components.iter().filter(|it| (&it.name, &it.version) == (name, version));
        if alike.count() > 1 {
            format!("{name} {version} ({short})")
        } else {
            format!("{name} {version}")
        }
    }

    /// If the last rollback was automatic, says which state machine was rolled back, and why.
    pub fn automatic_rollback(&self) -> Option<String> {
        let rollback @ RolledBack { machine, index, fault, .. } = self.rolled_back.as_ref()?;
        let why = match rollback.cause() {
            Cause::Operator => return None,
            Cause::Entry => fault,
            Cause::Query => "it failed on a read",
        };
        Some(format!(
            "{} was rolled back automatically at entry {index}: {why}",
            self.title(machine)
        ))
    }
}

impl fmt::Display for MigrationLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [during, after] = [self.during, self.after].map(|requests| {
            let requests = requests.unwrap_or_default();
            format!("{} generated and {} recent", requests.generated, requests.recent)
        });
        let steps = self.compaction_steps;
        write!(
            f,
            "{during} requests ran during the migration, {after} after it, and then {steps} steps of a compaction"
        )
    }
}

impl Component {
    /// Whether this is a custom state machine, whose rules a built-in one lacks.
    pub fn is_own(&self) -> bool {
        let is_described = !self.name.is_empty();
        !self.library.is_empty() || is_described && !is_built_in(&self.version, self.schema_version)
    }

    /// Picks the voter's dry run to report, preferring failed, then running, complete and
    /// incomplete runs. Among equals it picks the run that replayed the most writes. `None` if
    /// there is no such run.
    pub fn dry_run(&self) -> Option<&DryRun> {
        let with = |status| {
            let all = self.voters.iter().filter_map(|voter| voter.dry_run.as_ref());
            all.filter(move |it| it.status() == status)
        };
        let replayed = |it: &&DryRun| it.puts + it.transactions + it.deletes;
        let order = [Status::Failed, Status::Running, Status::Complete, Status::Incomplete];
        order.into_iter().find_map(|status| with(status).max_by_key(replayed))
    }
}
