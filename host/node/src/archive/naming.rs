//! The parts of an object's name that describe the cluster: its directory, its history ID, and the
//! recipients (public keys) for which the object is encrypted.

use std::io;

use aws_lc_rs::digest::{SHA256, digest};
use instar_archive::{Ancestor, History};
use instar_raft::membership::AppliedMembership;
use instar_storage::View;
use proto::instar::log::history::Origin;

/// The directory of a state's history. `None` until the state has a key that signs tokens.
///
/// Backups lack that key, so its hash tells a restored cluster from its ancestor. A forced cluster
/// keeps the key, and adds its history. An upgraded cluster therefore keeps its directory when it gets
/// its first history.
pub fn directory(view: &View, cluster_id: u64) -> io::Result<Option<String>> {
    let Some(key) = instar_apply::token_key(view).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let mut identity = [b"instar archive", &key[..]].concat();
    if let Some(History { id, ancestor: Some(Ancestor { is_forced: true, .. }) }) = history(view)? {
        identity.extend(id.to_be_bytes());
    }
    Ok(Some(format!("{cluster_id:016x}-{:08x}", short_hash(&identity))))
}

/// Whether `directory` is that of any history of a cluster.
pub fn is_of_cluster(directory: &str, cluster_id: u64) -> bool {
    directory.starts_with(&format!("{cluster_id:016x}-"))
}

/// `None` until the state's history has an ID.
pub fn history(view: &View) -> io::Result<Option<History>> {
    let membership = AppliedMembership::decode(&view.applied_state().membership)?;
    let Some(history) = membership.history.filter(|history| history.id != 0) else {
        return Ok(None);
    };
    let ancestor = Ancestor {
        id: history.ancestor_id,
        revision: history.revision,
        is_forced: history.origin() == Origin::Forced,
    };
    let has_ancestor = history.ancestor_id != 0;
    Ok(Some(History { id: history.id, ancestor: has_ancestor.then_some(ancestor) }))
}

/// Identifies a set of public keys. `None` if it is empty.
pub fn recipients(keys: &[String]) -> Option<u32> {
    let mut keys = Vec::from_iter(keys.iter().map(|key| key.to_ascii_lowercase()));
    keys.sort();
    keys.dedup();
    if keys.is_empty() { None } else { Some(short_hash(keys.join(",").as_bytes())) }
}

fn short_hash(bytes: &[u8]) -> u32 {
    let hash = digest(&SHA256, bytes);
    u32::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
