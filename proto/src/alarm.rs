//! Alarms as the Maintenance service reports them: etcd's kinds, and Instar's own.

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
    /// A member cannot run what the cluster runs, and serves nothing. etcd has no such kind: the machine keeps it like any
    /// other, and refuses nothing for its sake.
    Stalled,
}

impl AlarmKind {
    /// etcd's name, or ours.
    pub fn name(self) -> &'static str {
        match self {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
            AlarmKind::Stalled => "STALLED",
        }
    }

    /// What stands for it in etcd's messages. Ours is far from what etcd may take next.
    pub fn number(self) -> i32 {
        match self {
            AlarmKind::NoSpace => AlarmType::Nospace as i32,
            AlarmKind::Corrupt => AlarmType::Corrupt as i32,
            AlarmKind::Stalled => 1_000,
        }
    }

    /// None if it is no kind, or one that this version does not know.
    pub fn from_number(number: i32) -> Option<Self> {
        let kinds = [AlarmKind::NoSpace, AlarmKind::Corrupt, AlarmKind::Stalled];
        kinds.into_iter().find(|kind| kind.number() == number)
    }
}
