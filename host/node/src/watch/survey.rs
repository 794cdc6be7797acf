//! Lists a hub's watchers, for the Load service.

use instar_apply::End;
use proto::instar::v1::TopRow;

use super::hub::Hub;
use crate::limits;

pub struct Surveyed<'a> {
    pub owner: &'a TopRow,
    pub key: &'a [u8],
    /// The end of the watched range, encoded as in etcd's API.
    pub range_end: &'a [u8],
    /// The number of watchers that it stands for.
    pub count: u64,
    /// The revisions that it is behind.
    pub lag: u64,
}

impl Hub {
    /// Visits the watchers. Of very many, it visits those that lag and a sample of the others, and
    /// returns true.
    pub fn survey(&self, mut visit: impl FnMut(Surveyed<'_>)) -> bool {
        let state = self.lock();
        let revision = self.feed.revision();
        let step = state.watchers.len().div_ceil(limits::LOAD_WATCHERS);
        for (number, watcher) in state.watchers.values().enumerate() {
            let is_slow = watcher.sync_state.is_slow();
            if !is_slow && !number.is_multiple_of(step) {
                continue;
            }
            let Some(stream) = state.streams.get(&watcher.stream) else { continue };
            let range_end = match &watcher.end {
                None => &[][..],
                Some(End::Never) => &[0],
                Some(End::Before(end)) => end,
            };
            let behind = u64::try_from(revision - watcher.next + 1).unwrap_or(0);
            let (count, lag) = if is_slow { (1, behind) } else { (step as u64, 0) };
            visit(Surveyed { owner: &stream.owner, key: &watcher.key, range_end, count, lag });
        }
        step > 1
    }
}
