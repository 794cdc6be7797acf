//! The recording model: client operations, their outcomes, and the store's contents at each revision.

use std::collections::BTreeMap;

/// A key's value, revisions and version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
}

/// All keys at one revision.
pub type Rows = BTreeMap<String, Row>;

/// A change to one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    Put { key: String },
    Delete { key: String },
}

/// The precondition of a write: the key has this value, or (`None`) does not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Condition {
    pub key: String,
    pub value: Option<String>,
}

/// Changes that are applied in one revision. At least one is a put, and every put writes `value`.
/// That value is unique in the recording, so it identifies the write that produced a revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    pub value: String,
    pub condition: Option<Condition>,
    pub effects: Vec<Effect>,
}

/// A client's request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Write(Write),
    /// Reads one key, or all keys if `key` is `None`.
    Read {
        key: Option<String>,
        serializable: bool,
    },
}

/// The response that the client received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write was applied at this revision.
    Wrote { revision: i64 },
    /// The result of a read, or of a write whose condition failed (with the condition's key).
    /// `revision` is the store's revision at that moment.
    Saw { revision: i64, rows: Rows },
    /// No response. The write was applied once, was not applied, or may still be applied.
    Unknown,
}

/// One request and its outcome. Times are in nanoseconds on a shared clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub client: usize,
    pub invoked_ns: u64,
    /// When the response arrived. Meaningless if the outcome is unknown.
    pub returned_ns: u64,
    pub action: Action,
    pub outcome: Outcome,
}

/// The store's keys after each revision from `first` on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timeline {
    pub first: i64,
    pub states: Vec<Rows>,
}

impl Timeline {
    /// The keys at a revision, if the timeline has it.
    pub fn at(&self, revision: i64) -> Option<&Rows> {
        let at = revision.checked_sub(self.first)?;
        self.states.get(usize::try_from(at).ok()?)
    }
}

/// A recorded run: its operations in any order, and the timeline that was read back afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recording {
    pub operations: Vec<Operation>,
    pub timeline: Timeline,
}

impl Condition {
    /// Whether the condition holds in `rows`.
    pub fn holds(&self, rows: &Rows) -> bool {
        rows.get(&self.key).map(|row| &row.value) == self.value.as_ref()
    }
}

impl Write {
    /// The keys after the write at `revision`.
    pub fn apply(&self, before: &Rows, revision: i64) -> Rows {
        let mut rows = before.clone();
        for effect in &self.effects {
            match effect {
                Effect::Delete { key } => drop(rows.remove(key)),
                Effect::Put { key } => {
                    let old = rows.get(key);
                    let row = Row {
                        value: self.value.clone(),
                        create_revision: old.map_or(revision, |old| old.create_revision),
                        mod_revision: revision,
                        version: old.map_or(0, |old| old.version) + 1,
                    };
                    rows.insert(key.clone(), row);
                }
            }
        }
        rows
    }
}

impl Action {
    /// The part of `rows` that this action returns: the keys of a read, or the condition's key for
    /// a write.
    pub fn view(&self, rows: &Rows) -> Rows {
        let key = match self {
            Self::Read { key, .. } => key.as_ref(),
            Self::Write(write) => write.condition.as_ref().map(|condition| &condition.key),
        };
        match key {
            None => rows.clone(),
            Some(key) => rows
                .get_key_value(key)
                .map(|(k, row)| (k.clone(), row.clone()))
                .into_iter()
                .collect(),
        }
    }
}
