//! The server's log messages that the simulator acts on. A source rule checks that each exists.

/// Parts of the server's messages about faults that only a bug can cause here.
pub const SYMPTOMS: [&str; 1] = ["member stalled"];
/// The same for members that have applied different entries, which an operator's mistake can cause too.
pub const DIVERGENCE: [&str; 2] = ["state differs from", "states differ"];
pub const LEADER_CHANGED: &str = "leader or term changed";
/// Parts of the messages with which a member begins something that a fault can interrupt.
pub const TRANSITIONS: [&str; 9] = [
    "a snapshot",
    LEADER_CHANGED,
    TRANSFER,
    LOG_OPENED,
    "stop signal",
    "switched to another",
    "added member",
    "changed the membership",
    DAMAGE,
];
/// The whole message with which a member reports that it has opened its log.
pub const LOG_OPENED: &str = "starting";
pub const TRANSFER: &str = "transferring leadership";
pub const DAMAGE: &str = "the state is damaged";
/// The panic with which a member ends if its disk hangs during a shutdown.
pub const SHUTDOWN_TIMEOUT: &str = "shutdown timed out";
/// Why a member exits that was left behind in another history.
pub const FOREIGN_HISTORY: &str = "the cluster has another history";
/// The leader has given a new member its vote, which the member list does not show.
pub const NEW_VOTER: &str = "is now a voter";
/// A member with an old copy cannot tell whether the cluster continues it.
pub const UNRECOGNISED_DATA: &str = "is not known to have this member's data";
