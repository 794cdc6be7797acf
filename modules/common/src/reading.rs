//! Reads many keys within a call's memory and fuel.

use instar_sdk::context::fuel_left;
use instar_sdk::kv::{self, KeyValue, Refusal};

/// Iterates over the keys under `prefix` that follow `after`, reading `batch` at once.
///
/// The SDK's iterator reads up to 1,000 keys at once if the last values were small. If the next
/// ones are large, they do not fit the module's memory.
pub fn values(
    prefix: &[u8],
    after: &[u8],
    batch: u32,
) -> impl Iterator<Item = Result<KeyValue, Refusal>> + use<> {
    // `after` may be a client's cursor, so it must not move the start out of the range.
    values_in(following(after).max(prefix.to_vec()), kv::behind(prefix), batch)
}

fn following(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Like [`values`], for a range. An empty `end` means no upper bound.
pub fn values_in(
    start: Vec<u8>,
    end: Vec<u8>,
    batch: u32,
) -> impl Iterator<Item = Result<KeyValue, Refusal>> {
    let mut start = Some(start);
    let mut read = Vec::new().into_iter();
    std::iter::from_fn(move || {
        if read.len() == 0 {
            let from = start.take().filter(|from| end.is_empty() || *from < end)?;
            let found = match kv::range(from, &end, batch) {
                Ok(found) => found,
                Err(refusal) => return Some(Err(refusal)),
            };
            start = found.get(batch as usize - 1).map(|last| following(&last.key));
            read = found.into_iter();
        }
        read.next().map(Ok)
    })
}

/// A fuel budget for a loop that can be resumed later. The budget is half of the fuel left at the
/// start, so the final iteration may cost as much as all earlier ones without running out.
pub struct Budget {
    reserve: u64,
}

impl Budget {
    pub fn start() -> Budget {
        Budget { reserve: fuel_left() / 2 }
    }

    pub fn is_used(&self) -> bool {
        fuel_left() < self.reserve
    }
}
