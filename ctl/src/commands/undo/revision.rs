//! Plans the revert of one revision. A key that a later revision has changed is a conflict.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use instar_plan::read::{Span, TXN_KEYS, after, look_up};
use instar_plan::{Planner, Restore, Spool, Storage};
use xxhash_rust::xxh3::xxh3_128;

use crate::client::Client;
use crate::commands::support::past_events::{self, End, check_revision};
use crate::commands::support::remote::Remote;
use crate::failure::{Cause, Failure};

/// The size of the keys that are compared with the later history at once.
const GROUP_BYTES: usize = 32 << 20;
/// What a key takes in memory besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 256;

pub async fn plan(
    planner: &mut Planner<'_, Remote<'_>>,
    spans: &[Span],
    revision: i64,
    rules: Restore,
) -> Result<(), Failure> {
    let client = planner.cluster.client;
    for span in spans {
        check_revision(client, span, revision - 1).await?;
        let latest = check_revision(client, span, revision).await?;
        // A module can change a key twice in one revision, but a plan cannot.
        let (mut keys, mut seen) = (Spool::<Bytes>::new(Storage::Disk), HashSet::new());
        let add = |event: past_events::Event| {
            if seen.insert(xxh3_128(&event.key)) {
                keys.push(&event.key)?;
            }
            Ok(())
        };
        complete(past_events::read(client, span.clone(), revision..=revision, add).await?)?;
        drop(seen);
        let mut position = 0;
        while position < keys.end() {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < GROUP_BYTES
                && let Some(key) = keys.read(&mut position)?
            {
                bytes += key.len() + KEY_OVERHEAD_BYTES;
                group.push(key);
            }
            let deleted = deleted_later(client, &group, revision, latest).await?;
            for keys in group.chunks(TXN_KEYS) {
                let (before, now) = tokio::try_join!(
                    look_up(planner.cluster, keys, revision - 1),
                    look_up(planner.cluster, keys, 0)
                )?;
                for ((key, before), now) in keys.iter().zip(before).zip(now) {
                    let has_changed = now
                        .as_ref()
                        .map_or_else(|| deleted.contains(key), |it| it.mod_revision != revision);
                    planner.restore(key.clone(), [before, now], has_changed, rules).await?;
                }
            }
        }
    }
    Ok(())
}

fn complete(end: End) -> Result<(), Failure> {
    let End::Compacted(_) = end else { return Ok(()) };
    let message = "required revision has been compacted";
    Err(Failure { cause: Cause::Compacted, ..Failure::error(message) })
}

/// An absent key has no `mod_revision`, so only the history shows that it has changed since.
async fn deleted_later(
    client: &Client,
    group: &[Bytes],
    revision: i64,
    latest: i64,
) -> Result<HashSet<Bytes>, Failure> {
    let mut keys: HashMap<&[u8], bool> = group.iter().map(|it| (&it[..], false)).collect();
    let (first, last) = (keys.keys().min(), keys.keys().max());
    let [first, last] = [first, last].map(|key| key.copied().unwrap_or_default());
    let span = (Bytes::copy_from_slice(first), after(last));
    let mark = |event: past_events::Event| {
        let is_later_delete = event.is_delete && event.revision > revision;
        keys.get_mut(&event.key[..]).into_iter().for_each(|it| *it |= is_later_delete);
        Ok(())
    };
    // Not from the next revision, which a new history may have skipped.
    complete(past_events::read(client, span, revision..=latest, mark).await?)?;
    Ok(group.iter().filter(|key| keys[&key[..]]).cloned().collect())
}
