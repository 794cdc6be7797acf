//! Alarms of the Maintenance service: etcd's alarm types, plus Instar's own.

use crate::etcdserverpb::AlarmType;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    pub member_id: u64,
    pub kind: AlarmKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmKind {
    NoSpace,
    Corrupt,
    /// The member cannot run the cluster's state machine and serves no requests. etcd has no such
    /// alarm. The state machine stores it like any other, but rejects no requests because of it.
    Stalled,
    /// The member has saved acknowledged writes that the cluster has lost. etcd has no such alarm either.
    LostWrites,
}

/// What an operator does about [`AlarmKind::LostWrites`].
pub const LOST_WRITES_ADVICE: &str = "that member has saved the lost writes as a backup in \
    DATA_DIR/member/replaced: list the keys that differ with `instarctl undo --from-backup FILE --prefix \
    PREFIX --dry-run`, bring back those that you want with `--only-key KEY`, and then run `instarctl alarm \
    disarm`";

impl AlarmKind {
    /// The name shown to operators. Matches etcd for the types that etcd has.
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
            AlarmKind::Stalled => "STALLED",
            AlarmKind::LostWrites => "LOST_WRITES",
        }
    }

    /// The `AlarmType` value on the wire. Instar's own is far above any that etcd is likely to add.
    pub fn number(self) -> i32 {
        match self {
            AlarmKind::NoSpace => AlarmType::Nospace as i32,
            AlarmKind::Corrupt => AlarmType::Corrupt as i32,
            AlarmKind::Stalled => 1_000,
            AlarmKind::LostWrites => 1_001,
        }
    }

    /// Whether the member that it names serves no requests.
    pub fn stops_member(self) -> bool {
        matches!(self, AlarmKind::Corrupt | AlarmKind::Stalled)
    }

    /// Returns `None` for `AlarmType::None` and for values that this version does not know.
    pub fn from_number(number: i32) -> Option<Self> {
        let kinds =
            [AlarmKind::NoSpace, AlarmKind::Corrupt, AlarmKind::Stalled, AlarmKind::LostWrites];
        kinds.into_iter().find(|kind| kind.number() == number)
    }
}
