//! A state in memory on which the checks run state machines, and the description of a failure.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::machine::probation::invalid_write;
use instar_apply::machine::trial::Trial;
use instar_apply::machine::{readable, whole_state};
use instar_config::logging::one_line;
use instar_runtime::{
    CallError, Entry, Machine, Outcome, Querier, QueryError, QueryResponse, Rejection,
};
use instar_storage::host_table::with_host_tables;
use instar_storage::{State, TableKind, Tables, View, in_memory};

/// The table of revisions, named after etcd's bucket.
const KEYS: &str = "key";

/// The state machine under test, and the one that it would replace.
pub struct Machines {
    pub tested: Machine,
    pub built_in: Machine,
}

/// Why a check failed, for the author of the state machine.
#[derive(Debug)]
pub struct Failed(pub String);

impl<E: std::error::Error> From<E> for Failed {
    fn from(error: E) -> Self {
        Failed(one_line(&error.to_string()))
    }
}

impl Failed {
    /// Two labelled descriptions that should have been the same.
    pub fn differs(what: &str, labels: [&str; 2], left: String, right: String) -> Self {
        let (left, right) = readable::contrasted(left, right);
        Failed(format!("{what}\n{}: {left}\n{}: {right}", labels[0], labels[1]))
    }

    /// Names the request that failed.
    pub fn on(self, request: &[u8]) -> Self {
        Failed(format!("{}\nrequest: {}", self.0, readable::request(request)))
    }

    /// Says what was being done.
    pub fn during(self, action: &str) -> Self {
        Failed(format!("{action}: {}", self.0))
    }
}

/// A rejection is a response, and any other error fails the check.
pub fn responded<T>(result: Result<T, QueryError>) -> Result<Result<T, Rejection>, Failed> {
    match result {
        Ok(response) => Ok(Ok(response)),
        Err(QueryError::Rejected(rejection)) => Ok(Err(rejection)),
        Err(QueryError::Failed(error)) => Err(error.into()),
    }
}

/// A state that starts empty, with the tables of both state machines.
pub struct Replica {
    trial: Trial,
    /// The views of the trial read its empty tables.
    _state: State,
}

impl Replica {
    pub fn new(machines: &Machines) -> Result<Self, Failed> {
        let tables = with_host_tables(&machines.tested.description().tables);
        let state = State::open(Path::new(""), &in_memory(), &tables)?;
        Ok(Replica { trial: Trial::new(&state.view(), &machines.tested), _state: state })
    }

    pub fn view(&self) -> Arc<View> {
        self.trial.view().clone()
    }

    pub fn revision(&self) -> u64 {
        self.trial.revision()
    }

    /// Applies and commits a batch in a fresh instance. A trap or an invalid row fails the check.
    pub fn apply(&mut self, machine: &Machine, entries: &[Entry]) -> Result<Vec<Outcome>, Failed> {
        let before = self.revision();
        let mut overlay = self.trial.overlay();
        let start = overlay.savepoint();
        let applied = machine.apply(overlay, before, entries)?;
        for (entry, outcome) in entries.iter().zip(&applied.outcomes) {
            if let Some(fault) = &outcome.fault {
                return Err(Failed::from(CallError::Fault(fault.clone())).on(&entry.command));
            }
        }
        let revision = applied.outcomes.last().map_or(before, |outcome| outcome.revision);
        let written = (&applied.overlay, start);
        if let Some(fault) = invalid_write(machine.description(), written, (before, revision))? {
            let failed = Failed::from(CallError::Fault(fault));
            return Err(if let [entry] = entries { failed.on(&entry.command) } else { failed });
        }
        Ok(self.trial.commit(applied)?)
    }

    /// Applies one entry in a fresh instance.
    pub fn apply_one(&mut self, machine: &Machine, entry: &Entry) -> Result<Outcome, Failed> {
        let outcomes = self.apply(machine, std::slice::from_ref(entry))?;
        outcomes.into_iter().next().ok_or_else(|| Failed("an entry has no outcome".to_owned()))
    }

    /// Checks that an entry's events list the rows of `key` after revision `before`, in order.
    /// Otherwise a live watcher would see other events than one that catches up.
    pub fn check_events(&self, before: u64, outcome: &Outcome) -> Result<(), Failed> {
        let view = self.view();
        let table = view.table_named(KEYS).ok_or_else(|| Failed(format!("no table {KEYS}")))?;
        let written = rows(&*view, table, &(before + 1).to_be_bytes())?;
        let events = Vec::from_iter(outcome.events.keys_in(table));
        let (written, events): (Vec<_>, Vec<_>) =
            (written.keys().collect(), events.iter().collect());
        if written == events {
            return Ok(());
        }
        let [written, events] = [written, events].map(|keys| {
            keys.iter().map(|key| readable::row_key(KEYS, key)).collect::<Vec<_>>().join(", ")
        });
        let what = "the events are not the rows that it wrote";
        Err(Failed::differs(what, ["rows", "events"], written, events))
    }

    pub fn query(
        &self,
        reader: &mut Querier,
        request: &[u8],
    ) -> Result<Result<QueryResponse, Rejection>, Failed> {
        responded(reader.query(&self.view(), request))
    }

    /// Rebuilds the derived tables, as a starting member does. Fails if that changes a row.
    pub fn restart(&self, machine: &Machine) -> Result<(), Failed> {
        let before = self.view();
        let unwatched = &mut |_, _| ControlFlow::Continue(());
        let rebuilt = whole_state::rebuild(machine, &before, unwatched)?;
        let tables = machine.description().tables.iter();
        for table in tables.filter(|table| table.kind == TableKind::Derived) {
            let (old, new) = (rows(&*before, table.id, &[])?, rows(&rebuilt, table.id, &[])?);
            if let Some(key) = old.keys().chain(new.keys()).find(|it| old.get(*it) != new.get(*it))
            {
                let row =
                    |rows: &Rows| readable::row(&table.name, key, rows.get(key).map(|it| &**it));
                let what = "`rebuild` produces other rows than `apply` left";
                return Err(Failed::differs(what, ["applied", "rebuilt"], row(&old), row(&new)));
            }
        }
        Ok(())
    }
}

type Rows = BTreeMap<Bytes, Bytes>;

fn rows(view: &impl Tables, table: u32, start: &[u8]) -> Result<Rows, Failed> {
    let mut rows = Rows::new();
    view.scan(table, start, &[], false, &mut |key, value| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    })?;
    Ok(rows)
}
