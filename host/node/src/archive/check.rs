//! Checks, from the objects' names alone, that a chain's latest point can be restored: that the
//! chain has a base snapshot, and every log segment after it.

use instar_archive::{ArchivedLog, Catalog, Kind, Object, Point, Target};

use super::source::{UploadError, Uploader};

pub enum ChainState {
    /// This base and the segments after it restore the end, with this member's recipients.
    Sound(Object),
    NeedsBase {
        /// The last point that can be restored meanwhile.
        restorable: Option<Point>,
        /// Names the objects that have disappeared.
        loss: Option<String>,
    },
}

/// `end` is a segment that is known to have been archived. `had_base` says the same of a base.
pub fn chain(uploader: &Uploader, end: &Object, had_base: bool) -> Result<ChainState, UploadError> {
    let Uploader { store, source, .. } = uploader;
    let chain = &end.chain;
    let bases = store.list_nonempty(&format!("{chain}/base"), None)?;
    // Of two bases at one index, the one with this member's recipients counts.
    let own = uploader.name(chain, Kind::Base, &source.views.latest())?;
    let has_own_keys =
        |it: &Object| (it.is_encrypted, it.recipients) == (own.is_encrypted, own.recipients);
    let last = bases.into_iter().max_by_key(|it| (it.end.index, has_own_keys(it), it.end.time_ms));
    let Some(base) = last else {
        // The directory may also have the chains of a copy.
        let catalog = Catalog::new(store.list_nonempty(&chain.cluster, None)?, &chain.to_string());
        let restorable =
            catalog.history_with(Target::Latest).ok().and_then(|(_, it)| it.last_point());
        let loss = had_base.then(|| format!("{chain}/base has lost its base snapshots"));
        return Ok(ChainState::NeedsBase { restorable, loss });
    };

    // No revision is 0, so this name precedes those of all segments from the base's index on.
    let start = Point { index: base.end.index, ..Point::default() };
    let start = Object::new(chain.clone(), Kind::Segment { first: 0, checksum: 0 }, start);
    let mut objects = store.list_nonempty(&format!("{chain}/log"), Some(&start))?;
    objects.push(base.clone());
    let range = ArchivedLog::new(objects).ranges().pop().expect("a base begins a range");
    // Until the cluster has a history ID, a name does not say who can decrypt its object.
    let is_readable = |it: &Object| it.is_encrypted == own.is_encrypted && own.history.is_none();
    if !range.segments.iter().chain([&base]).all(|it| has_own_keys(it) || is_readable(it)) {
        return Ok(ChainState::NeedsBase { restorable: None, loss: None });
    }
    let reached = range.summary.end;
    if reached.index < end.end.index {
        let loss = Some(format!("{chain}/log has lost the segment after {reached}"));
        return Ok(ChainState::NeedsBase { restorable: Some(reached), loss });
    }
    if own.history.is_some() && base.history != own.history {
        return Ok(ChainState::NeedsBase { restorable: Some(reached), loss: None });
    }
    Ok(ChainState::Sound(base))
}
