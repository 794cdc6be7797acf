//! What occupies the disk of a running member, for its metrics.

use std::io;
use std::path::Path;

use crate::DiskBudget;
use crate::budget::{DataFile, occupied_bytes};
use crate::data_dir::{MACHINES, SET_ASIDE, SNAPSHOTS, STATE_DEFRAGMENTED};
use crate::file::names_in;
use crate::replaced::REPLACED;
use crate::takeover::BACKUP;

/// The bytes of each use, without reusable pages and the reserve. `member` is the directory of the state.
pub fn disk_usage(member: &Path, budget: &DiskBudget) -> io::Result<Vec<(&'static str, u64)>> {
    let of = |name: &str| occupied_bytes(&member.join(name));
    let mut set_aside = 0;
    for directory in member.ancestors().take(2) {
        for name in names_in(directory)? {
            if name.to_string_lossy().starts_with(SET_ASIDE) {
                set_aside += occupied_bytes(&directory.join(name))?;
            }
        }
    }
    let state = budget.in_use_bytes(DataFile::State);
    let pinned = budget.pins().pinned_bytes().min(state);
    Ok(vec![
        ("state", state - pinned),
        ("pinned", pinned),
        ("log", budget.in_use_bytes(DataFile::Log)),
        ("copies", of(SNAPSHOTS)? + of(STATE_DEFRAGMENTED)? + budget.scratch_bytes()),
        ("compiled", of(MACHINES)?),
        ("set_aside", set_aside),
        ("replaced", of(REPLACED)?),
        ("etcd_backup", of(BACKUP)?),
    ])
}
