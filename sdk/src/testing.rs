//! An in-memory host for module tests, with the same rules as the real host.
//!
//! The current call is thread-local: the functions in `kv` and `store` use the host that is running
//! a call on their thread.
//!
//! Calls run in the test process, so a debugger works. But there a `static` keeps its value between
//! calls, and there is no fuel limit. `instarctl module test` therefore also runs each call on the
//! real engine, as a cluster would, and requires the same result (see `engine`).

mod engine;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Code, Rejection};
use crate::kv::KeyValue;
use crate::module::{Event, Module, Moment, Operation};
use engine::{CallResult, Export, Request};

/// The real host's limits: keys, rows and bytes written per call, and rows returned per read.
const MAX_WRITES: usize = 1_000;
const MAX_WRITE_BYTES: usize = 4 << 20;
const MAX_READ_ROWS: usize = 1_000;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Changes<V> = BTreeMap<Vec<u8>, Option<V>>;

/// A single-member cluster, as a module sees it.
#[derive(Debug, Clone)]
pub struct Host {
    grants: Vec<Vec<u8>>,
    leases: BTreeSet<i64>,
    keys: BTreeMap<Vec<u8>, KeyValue>,
    rows: Rows,
    index: u64,
    revision: u64,
    time_ms: u64,
    log: Vec<String>,
}

/// The state and the pending writes of the current call.
struct CallState {
    host: Host,
    may_write: bool,
    keys: Changes<(Vec<u8>, i64)>,
    rows: Changes<Vec<u8>>,
    bytes: usize,
}

thread_local! {
    static CURRENT_CALL: RefCell<Option<CallState>> = const { RefCell::new(None) };
}

impl Host {
    /// Creates a host that grants these prefixes to the module.
    pub fn granting<const N: usize>(prefixes: [&str; N]) -> Self {
        Host {
            grants: prefixes.iter().map(|prefix| prefix.as_bytes().to_vec()).collect(),
            leases: BTreeSet::new(),
            keys: BTreeMap::new(),
            rows: Rows::new(),
            index: 0,
            revision: 1,
            time_ms: 1_000_000,
            log: Vec::new(),
        }
    }

    /// Advances replicated time.
    pub fn pass_ms(&mut self, time_ms: u64) {
        self.time_ms += time_ms;
    }

    /// Grants a lease, so that keys can be attached to it. It expires only through
    /// [`Self::expire`].
    pub fn grant(&mut self, lease: i64) {
        assert!(
            lease != 0 && self.leases.insert(lease),
            "lease ID {lease} is zero or already granted"
        );
    }

    /// Expires a lease. Its keys are deleted in one revision, and the writes of the module's
    /// `react` follow in the next, except for puts that use the expired lease.
    pub fn expire<M: Module>(&mut self, lease: i64) {
        assert!(self.leases.contains(&lease), "lease {lease} does not exist: grant it first");
        let moment = self.next();
        let attached = self.keys.values().filter(|kv| kv.lease == lease);
        let changes: Changes<_> = attached.map(|kv| (kv.key.clone(), None)).collect();
        let reaction = self.react::<M>(&changes, moment);
        // A put with an unknown lease discards the whole reaction.
        let reaction = reaction.filter(|ran| self.check_leases(&ran.keys).is_ok());
        self.leases.remove(&lease);
        self.write(changes, Changes::new());
        if let Some(mut ran) = reaction {
            ran.keys.retain(|_, change| self.has_lease_of(change));
            self.write(ran.keys, ran.rows);
        }
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn value(&self, key: &str) -> Option<&[u8]> {
        self.keys.get(key.as_bytes()).map(|kv| kv.value.as_slice())
    }

    /// All keys with their values, in order.
    pub fn contents(&self) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.keys.values().map(|kv| (text(&kv.key), text(&kv.value))).collect()
    }

    /// The lines that the module has logged.
    pub fn log(&self) -> &[String] {
        &self.log
    }

    /// Calls a procedure as a client. A rejected call changes nothing.
    ///
    /// # Errors
    ///
    /// The module rejected the call, or put a key with an unknown lease.
    pub fn call<M: Module>(
        &mut self,
        procedure: &str,
        argument: &str,
    ) -> Result<Vec<u8>, Rejection> {
        let moment = self.next();
        let (result, ran) = self.run::<M>(Export::Call(procedure, argument.as_bytes()), moment);
        let result = result?;
        self.check_leases(&ran.keys)?;
        self.write(ran.keys, ran.rows);
        Ok(result)
    }

    /// Puts a key as a client, running the module's `admit` and `react`.
    ///
    /// # Errors
    ///
    /// The module rejected the request, or a put used an unknown lease.
    pub fn put<M: Module>(&mut self, key: &str, value: &str) -> Result<(), Rejection> {
        let (key, value) = (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        self.request::<M>(vec![Operation::Put { key, value, lease: 0 }])
    }

    /// Deletes a key as a client.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn delete<M: Module>(&mut self, key: &str) -> Result<(), Rejection> {
        self.request::<M>(vec![Operation::Delete { key: key.as_bytes().to_vec(), range_end: None }])
    }

    /// Applies the operations as one client transaction, in one revision.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub fn request<M: Module>(&mut self, operations: Vec<Operation>) -> Result<(), Rejection> {
        let moment = self.next();
        let mut visible = operations.clone();
        visible.retain(|operation| self.is_granted(operation));
        if M::SERVES.admit && !visible.is_empty() {
            self.run::<M>(Export::Admit(&visible), moment).0?;
        }
        let mut changes = self.changes(operations);
        let mut rows = Changes::new();
        self.check_leases(&changes)?;
        if let Some(ran) = self.react::<M>(&changes, moment) {
            self.check_leases(&ran.keys)?;
            changes.extend(ran.keys);
            rows = ran.rows;
        }
        self.write(changes, rows);
        Ok(())
    }

    /// Calls `react` with the changes under the granted prefixes, if there are any.
    fn react<M: Module>(
        &mut self,
        changes: &Changes<(Vec<u8>, i64)>,
        moment: Moment,
    ) -> Option<CallState> {
        let mut events = self.events(changes, moment.revision + 1);
        events.retain(|event| self.covers(&event.key));
        if !M::SERVES.react || events.is_empty() {
            return None;
        }
        let (_, ran) = self.run::<M>(Export::React(&events), moment);
        if let Some(conflict) = ran.keys.keys().find(|key| changes.contains_key(*key)) {
            let key = String::from_utf8_lossy(conflict);
            panic!("`react` wrote a key that the entry also writes: {key}");
        }
        Some(ran)
    }

    /// Rejects puts with an unknown lease, with the same error as the real state machine.
    fn check_leases(&self, changes: &Changes<(Vec<u8>, i64)>) -> Result<(), Rejection> {
        match changes.values().all(|change| self.has_lease_of(change)) {
            true => Ok(()),
            false => Err(Rejection::new(Code::NotFound, "etcdserver: requested lease not found")),
        }
    }

    fn has_lease_of(&self, change: &Option<(Vec<u8>, i64)>) -> bool {
        change.as_ref().is_none_or(|(_, lease)| *lease == 0 || self.leases.contains(lease))
    }

    fn next(&mut self) -> Moment {
        self.index += 1;
        Moment { index: self.index, time_ms: self.time_ms, revision: self.revision }
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.grants.iter().any(|prefix| key.starts_with(prefix))
    }

    fn is_granted(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put { key, .. } | Operation::Delete { key, range_end: None } => {
                self.covers(key)
            }
            Operation::Delete { key, range_end: Some(end) } => self.grants.iter().any(|prefix| {
                let is_after = key > prefix && !key.starts_with(prefix);
                !is_after && (end.is_empty() || (end > prefix && end > key))
            }),
        }
    }

    fn changes(&self, operations: Vec<Operation>) -> Changes<(Vec<u8>, i64)> {
        let mut changes = Changes::new();
        for operation in operations {
            match operation {
                Operation::Put { key, value, lease } => {
                    changes.insert(key, Some((value, lease)));
                }
                Operation::Delete { key, range_end } => {
                    let is_deleted = |other: &&Vec<u8>| match &range_end {
                        None => **other == key,
                        Some(end) => **other >= key && (end.is_empty() || *other < end),
                    };
                    let keys = self.keys.keys().filter(is_deleted);
                    changes.extend(keys.map(|key| (key.clone(), None)));
                }
            }
        }
        changes
    }

    fn events(&self, changes: &Changes<(Vec<u8>, i64)>, revision: u64) -> Vec<Event> {
        let event = |(key, change): (&Vec<u8>, &Option<(Vec<u8>, i64)>)| {
            let previous = self.keys.get(key).cloned();
            let current = change.as_ref().map(|(value, lease)| KeyValue {
                key: key.clone(),
                value: value.clone(),
                create_revision: previous.as_ref().map_or(revision, |kv| kv.create_revision),
                mod_revision: revision,
                version: previous.as_ref().map_or(1, |kv| kv.version + 1),
                lease: *lease,
            });
            Event { key: key.clone(), current, previous }
        };
        changes.iter().map(event).collect()
    }

    /// Runs a call twice on the same state, and again on the real engine if one is available. On a
    /// cluster every call gets a fresh instance, so a module whose second run differs must fail its
    /// tests.
    fn run<M: Module>(
        &mut self,
        export: Export<'_>,
        moment: Moment,
    ) -> (Result<Vec<u8>, Rejection>, CallState) {
        let mut before = self.clone();
        let (result, ran) = self.run_once::<M>(export, moment);
        let (other, again) = before.run_once::<M>(export, moment);
        assert!(
            result == other && ran.keys == again.keys && ran.rows == again.rows,
            "two runs of the same call differ: a module must not keep state in memory between \
             calls"
        );
        let request = Request {
            export,
            moment,
            grants: &self.grants,
            keys: self.keys.values().filter(|kv| self.covers(&kv.key)).collect(),
            rows: self.rows.iter().collect(),
        };
        engine::compare(M::NAME, &request, || CallResult::new(&result, &ran.keys, &ran.rows));
        (result, ran)
    }

    fn run_once<M: Module>(
        &mut self,
        export: Export<'_>,
        moment: Moment,
    ) -> (Result<Vec<u8>, Rejection>, CallState) {
        let running = CallState {
            host: self.clone(),
            may_write: !matches!(export, Export::Admit(_)),
            keys: Changes::new(),
            rows: Changes::new(),
            bytes: 0,
        };
        CURRENT_CALL.with_borrow_mut(|slot| *slot = Some(running));
        let result = match export {
            Export::Call(procedure, argument) => M::call(procedure, argument, moment),
            Export::Admit(operations) => M::admit(operations, moment).map(|()| Vec::new()),
            Export::React(events) => {
                M::react(events, moment);
                Ok(Vec::new())
            }
        };
        let ran =
            CURRENT_CALL.with_borrow_mut(Option::take).expect("the current call is still set");
        self.log = ran.host.log.clone();
        (result, ran)
    }

    fn write(&mut self, keys: Changes<(Vec<u8>, i64)>, rows: Changes<Vec<u8>>) {
        let changes: Changes<_> = keys
            .into_iter()
            .filter(|(key, change)| change.is_some() || self.keys.contains_key(key))
            .collect();
        if !changes.is_empty() {
            self.revision += 1;
        }
        for event in self.events(&changes, self.revision) {
            match event.current {
                Some(kv) => self.keys.insert(event.key, kv),
                None => self.keys.remove(&event.key),
            };
        }
        for (key, row) in rows {
            match row {
                Some(row) => self.rows.insert(key, row),
                None => self.rows.remove(&key),
            };
        }
    }
}

/// The native implementation of the functions in `kv`, `store` and `log`.
pub(crate) mod current {
    use super::{CURRENT_CALL, CallState, MAX_READ_ROWS, MAX_WRITE_BYTES, MAX_WRITES};
    use crate::kv::{KeyValue, Refusal, behind};
    use crate::log::Level;
    use crate::store;

    fn running<R>(call: impl FnOnce(&mut CallState) -> R) -> R {
        CURRENT_CALL.with_borrow_mut(|running| {
            call(running.as_mut().expect("no module call is running: use `testing::Host`"))
        })
    }

    pub fn get(key: &[u8]) -> Result<Option<KeyValue>, Refusal> {
        running(|it| {
            it.check(key)?;
            Ok(match it.keys.get(key) {
                Some(change) => {
                    change.clone().map(|(value, lease)| pending_key_value(key, value, lease))
                }
                None => it.host.keys.get(key).cloned(),
            })
        })
    }

    pub fn range(start: &[u8], end: &[u8], limit: u32) -> Result<Vec<KeyValue>, Refusal> {
        running(|it| {
            let inside = |prefix: &Vec<u8>| {
                let behind = behind(prefix);
                start.starts_with(prefix)
                    && (behind.is_empty() || (!end.is_empty() && end <= &*behind))
            };
            if !it.host.grants.iter().any(inside) {
                return Err(Refusal::NotGranted);
            }
            let mut keys = it.host.keys.clone();
            for (key, change) in &it.keys {
                match change {
                    Some((value, lease)) => {
                        keys.insert(key.clone(), pending_key_value(key, value.clone(), *lease))
                    }
                    None => keys.remove(key),
                };
            }
            let in_range = |kv: &KeyValue| &*kv.key >= start && (end.is_empty() || &*kv.key < end);
            let found = keys.into_values().filter(in_range);
            Ok(found.take(MAX_READ_ROWS.min(limit as usize)).collect())
        })
    }

    pub fn put(key: &[u8], value: &[u8], lease: i64) -> Result<(), Refusal> {
        write(key, Some((value.to_vec(), lease)))
    }

    pub fn delete(key: &[u8]) -> Result<(), Refusal> {
        write(key, None)
    }

    fn write(key: &[u8], change: Option<(Vec<u8>, i64)>) -> Result<(), Refusal> {
        running(|it| {
            it.check(key)?;
            if !it.may_write {
                return Err(Refusal::ReadOnly);
            }
            let bytes = key.len() + change.as_ref().map_or(0, |(value, _)| value.len());
            let keys = it.keys.len() + usize::from(!it.keys.contains_key(key));
            if !it.has_room(keys, bytes) {
                return Err(Refusal::TooMuch);
            }
            it.keys.insert(key.to_vec(), change);
            Ok(())
        })
    }

    pub fn stored(key: &[u8]) -> Option<Vec<u8>> {
        running(|it| match it.rows.get(key) {
            Some(change) => change.clone(),
            None => it.host.rows.get(key).cloned(),
        })
    }

    pub fn stored_rows(start: &[u8], end: &[u8], limit: u32) -> Vec<(Vec<u8>, Vec<u8>)> {
        running(|it| {
            let mut rows = it.host.rows.clone();
            for (key, change) in &it.rows {
                match change {
                    Some(row) => rows.insert(key.clone(), row.clone()),
                    None => rows.remove(key),
                };
            }
            let in_range =
                |(key, _): &(Vec<u8>, Vec<u8>)| &**key >= start && (end.is_empty() || &**key < end);
            rows.into_iter().filter(in_range).take(MAX_READ_ROWS.min(limit as usize)).collect()
        })
    }

    pub fn store(key: &[u8], value: Option<&[u8]>) -> Result<(), store::Refusal> {
        running(|it| {
            if !it.may_write {
                return Err(store::Refusal::ReadOnly);
            }
            let rows = it.rows.len() + usize::from(!it.rows.contains_key(key));
            if !it.has_room(rows, key.len() + value.map_or(0, <[u8]>::len)) {
                return Err(store::Refusal::TooMuch);
            }
            it.rows.insert(key.to_vec(), value.map(<[u8]>::to_vec));
            Ok(())
        })
    }

    pub fn log(level: Level, message: &str) {
        running(|it| it.host.log.push(format!("{level:?}: {message}")));
    }

    fn pending_key_value(key: &[u8], value: Vec<u8>, lease: i64) -> KeyValue {
        KeyValue { key: key.to_vec(), value, lease, ..KeyValue::default() }
    }

    impl CallState {
        fn check(&self, key: &[u8]) -> Result<(), Refusal> {
            match (key.is_empty(), self.host.covers(key)) {
                (true, _) => Err(Refusal::NoKey),
                (false, true) => Ok(()),
                (false, false) => Err(Refusal::NotGranted),
            }
        }

        fn has_room(&mut self, count: usize, bytes: usize) -> bool {
            let fits = count <= MAX_WRITES && self.bytes + bytes <= MAX_WRITE_BYTES;
            if fits {
                self.bytes += bytes;
            }
            fits
        }
    }
}
