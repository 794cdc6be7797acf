//! Creates the data directories of a new cluster from a backup.

use bolt::Source;
use instar_config::InitialCluster;
use instar_storage::{DataDirError, NewMember, RestorePoint};
use proto::instar::log::History;
use proto::instar::log::history::Origin;

use crate::backup::{self, Backup, BackupError, BoxError, Extra, ExtraSelection, OrphanedKey};

/// What a restore without a bump adds to the log index. Modules of a cluster that stays in the previous
/// release's environment see no other skip.
const INDEX_BUMP: u64 = 1_000_000_000;

/// A restore of one backup for members of one cluster.
pub struct Restore<'a> {
    pub cluster: &'a InitialCluster,
    pub members: &'a [NewMember<'a>],
    /// The amount to add to the latest revision and the log index. With `None`, the new cluster's first
    /// leader skips all revisions that the old cluster can have issued.
    pub bump: Option<u64>,
    /// The amount to add to replicated time.
    pub bump_ms: u64,
    pub extra_buckets: ExtraSelection,
    /// A check that runs after the last row is restored. The data directories get their final names only if
    /// the check succeeds.
    pub confirm: &'a dyn Fn() -> Result<(), BoxError>,
}

/// What a restore found in the backup.
#[derive(Debug)]
pub struct RestoreReport {
    /// The revision of the new cluster.
    pub revision: u64,
    pub orphans: Vec<OrphanedKey>,
    /// All extra buckets in the backup, which hold Instar's own state, including those that were not
    /// restored. With `ExtraSelection::None` they are not read, and this is `None`.
    pub extra: Option<Extra>,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

impl Restore<'_> {
    /// Writes the data directories, each atomically.
    pub fn run(&self, backup: Backup<impl Source>) -> Result<RestoreReport, RestoreError> {
        // `None` is the workaround for corrupt extra buckets.
        let found = match self.extra_buckets {
            ExtraSelection::None => None,
            _ => backup.extra()?,
        };
        let bump = self.bump.unwrap_or(INDEX_BUMP);
        let (index, time_ms) = backup.position(found.as_ref(), bump, self.bump_ms)?;
        let manifest = found.as_ref().map(|extra| &extra.manifest);
        let history = History {
            id: 0,
            origin: Origin::Restored.into(),
            // The ID only names the ancestor, so a backup with a malformed one is still restored.
            ancestor_id: manifest
                .and_then(|it| u64::from_str_radix(&it.history, 16).ok())
                .unwrap_or(0),
            revision: manifest.map_or_else(|| backup.revision(), |it| Ok(it.revision))?,
            skips_revisions: self.bump.is_none(),
            ancestor_term: backup.term()?,
        };
        let kept = found.clone().and_then(|found| found.select(self.extra_buckets));
        let mut tables = backup::tables();
        tables.extend(kept.iter().flat_map(Extra::added_tables));
        tables.sort_by_key(|table| table.id);
        let first_machine = kept.as_ref().and_then(|kept| kept.first_machine.clone());
        let backup = backup.with_extra(kept);
        let format = backup.state_format()?;
        let position = RestorePoint { index, time_ms, history: Some(history), format };
        let mut report = RestoreReport { revision: 0, orphans: Vec::new(), extra: found };
        instar_storage::restore(self.cluster, self.members, tables, position, &mut |builder| {
            if let Some(component) = &first_machine {
                builder.keep_first_machine(component)?;
            }
            let mut sink = |table, key: &[u8], value: &[u8]| Ok(builder.put(table, key, value)?);
            let restored = backup.restore(self.bump.unwrap_or(0), &mut sink)?;
            (self.confirm)()?;
            report.revision = restored.revision;
            report.orphans = restored.orphans;
            Ok(report.revision)
        })?;
        Ok(report)
    }
}
