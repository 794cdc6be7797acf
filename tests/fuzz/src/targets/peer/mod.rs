//! The messages between members. An input's first byte selects the kind of message.
//!
//! Raft trusts its peers not to lie, so no running member receives these messages. The target covers
//! the conversions, checks and transfers between protobuf and Raft, and the take-over's decisions.

mod raft;
mod takeover;

use super::Target;
use crate::input::take;

pub const TARGET: Target = Target { name: "peer", max_bytes: 1024, seeds, check };

/// The seeds and the check of each kind.
const KINDS: [(fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool); 8] = [
    (raft::appends, raft::check_append),
    (raft::append_responses, raft::check_append_response),
    (raft::votes, raft::check_vote),
    (raft::proposals, raft::check_proposals),
    (raft::changes, raft::check_change),
    (raft::snapshots, raft::check_snapshot),
    (takeover::statuses, takeover::check_statuses),
    (takeover::states, takeover::check_state),
];

fn seeds() -> Vec<Vec<u8>> {
    let of_kind = |(kind, (seeds, _)): (u8, (fn() -> Vec<Vec<u8>>, _))| {
        seeds().into_iter().map(move |seed| [vec![kind], seed].concat())
    };
    (0..).zip(KINDS).flat_map(of_kind).collect()
}

fn check(mut input: &[u8]) -> bool {
    let [kind] = take(&mut input);
    KINDS.get(usize::from(kind)).is_some_and(|(_, check)| check(input))
}

/// Returns once the blocking tasks that the future started have ended too.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(future)
}
