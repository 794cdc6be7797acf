//! Applies etcd's write requests, and compares each revision with what a watcher of etcd has received.
//!
//! The WAL holds requests but not their results. If a request wrongly changes nothing here, the
//! mismatch appears only at the next revision. Requests that created no revision are therefore kept
//! until then, so that the report can name the one at fault.

use std::collections::VecDeque;
use std::time::Instant;

use instar_env::thread;
use instar_etcd::member::{Position, Tail, Write};
use instar_etcd::rehearsal::{Change, Hash, Reply, Round};
use instar_runtime::Outcome;
use instar_storage::Tables;
use prost::Message;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::instar::kv::request::Kind;
use proto::mvccpb::KeyValue;

use crate::limits;
use crate::takeover::replay::Converted;

pub struct Comparison {
    converted: Converted,
    tail: Tail,
    minimum_ttl_s: i64,
    requests: u64,
    /// etcd's revisions after that of the state.
    expected: VecDeque<Change>,
    /// The latest requests since the last revision, and what became of each.
    without_revision: VecDeque<(Write, String)>,
    /// etcd's HashKV, kept until the state has reached its revision.
    hash: Option<Hash>,
}

impl Comparison {
    pub fn new(converted: Converted, tail: Tail, minimum_ttl_s: i64) -> Self {
        let (expected, without_revision) = Default::default();
        Self { converted, tail, minimum_ttl_s, requests: 0, expected, without_revision, hash: None }
    }

    pub fn revision(&self) -> u64 {
        self.converted.revision()
    }

    /// Returns the number of requests in all rounds so far.
    pub fn replay(&mut self, round: Round) -> Result<u64, Reply> {
        let revision = self.revision();
        self.expected.extend(round.changes.into_iter().filter(|it| it.revision > revision));
        self.hash = round.hash;
        self.compare_hash()?;
        while let Some(write) =
            self.next_write(Position { term: round.term, index: round.index })?
        {
            self.apply(write)?;
            self.requests += 1;
        }
        if self.revision() < round.revision {
            let revisions = format!(
                "etcd is at revision {}, and Instar at {}",
                round.revision,
                self.revision()
            );
            return Err(self.missed_write().unwrap_or(Reply::Differs(revisions)));
        }
        if let Some(Hash { revision, compact_revision, .. }) = self.hash {
            return Err(Reply::Differs(format!(
                "at revision {revision}, only etcd is compacted to {compact_revision}"
            )));
        }
        // A checkpoint lets the file reuse its pages.
        self.converted.state.persist().map_err(failed)?;
        Ok(self.requests)
    }

    fn next_write(&mut self, committed: Position) -> Result<Option<Write>, Reply> {
        let began = Instant::now();
        loop {
            let write = self.tail.next(committed).map_err(failed)?;
            if write.is_some() || self.tail.index() >= committed.index {
                return Ok(write);
            }
            if began.elapsed() > limits::REHEARSAL_WAL_WAIT {
                return Err(Reply::Failed(format!(
                    "entry {} does not appear in the WAL; pass the directory that etcd uses, not a copy",
                    self.tail.index() + 1
                )));
            }
            thread::sleep(limits::TAKEOVER_POLL_INTERVAL);
        }
    }

    fn apply(&mut self, write: Write) -> Result<(), Reply> {
        let before = self.revision();
        let outcome = self.converted.apply(write.command(self.minimum_ttl_s)).map_err(failed)?;
        if let Some(fault) = &outcome.fault {
            return Err(differs(&write, &format!("the state machine failed ({fault})")));
        }
        if outcome.task_pending {
            self.run_tasks(&write)?;
        }
        if outcome.revision != before {
            self.compare_revision(&write, &outcome)?;
        } else if !write.is_compaction() {
            if self.without_revision.len() == limits::REHEARSAL_KEPT_REQUESTS {
                self.without_revision.pop_front();
            }
            let result = match outcome.response {
                Ok(_) => "changed nothing".to_owned(),
                Err(rejection) => format!("rejected it ({})", rejection.message),
            };
            self.without_revision.push_back((write, result));
            return Ok(());
        }
        self.compare_hash()
    }

    /// Does what a leader would propose after `write`, such as the steps of a compaction.
    fn run_tasks(&mut self, write: &Write) -> Result<(), Reply> {
        let converted = &mut self.converted;
        let mut reader = converted.machine.reader();
        while let Some(task) = reader.next_task(&converted.state.view()).map_err(failed)? {
            if let Err(rejection) = converted.apply(task).map_err(failed)?.response {
                return Err(differs(
                    write,
                    &format!("a later step failed ({})", rejection.message),
                ));
            }
        }
        drop(reader);
        converted.state.remove_deleted_rows().map_err(failed)
    }

    fn compare_revision(&mut self, write: &Write, outcome: &Outcome) -> Result<(), Reply> {
        let view = self.converted.state.view();
        let keys = view.table_named("key");
        let mut pairs = Vec::new();
        for row in outcome.events.iter().filter(|row| Some(row.table) == keys) {
            // A row that cannot be decoded is missing from the change, which then differs.
            let mut add = |value: &[u8]| pairs.extend(KeyValue::decode(value));
            view.get(row.table, &row.key, &mut add).map_err(failed)?;
        }
        let made = Change::of(outcome.revision, pairs);
        let how = match self.expected.front() {
            Some(expected) if *expected == made => {
                self.expected.pop_front();
                self.without_revision.clear();
                return Ok(());
            }
            Some(expected) if text(expected) == text(&made) => {
                format!("both {}, with another value, version or lease", text(expected))
            }
            Some(expected) => format!("etcd {}, and Instar {}", text(expected), text(&made)),
            None => format!("etcd changed nothing, and Instar {}", text(&made)),
        };
        let is_other_key = self.expected.front().is_some_and(|it| it.first_key != made.first_key);
        match self.missed_write() {
            Some(missed) if is_other_key => Err(missed),
            _ => Err(differs(write, &how)),
        }
    }

    /// Looks for a request that created the next revision in etcd, but no revision here.
    fn missed_write(&self) -> Option<Reply> {
        let expected = self.expected.front()?;
        let mut candidates = self.without_revision.iter();
        let (write, result) = candidates.find(|(it, _)| it.may_change(&expected.first_key))?;
        Some(differs(write, &format!("etcd {}, and Instar {result}", text(expected))))
    }

    /// Does nothing until the state has the revision and the compaction that etcd had.
    fn compare_hash(&mut self) -> Result<(), Reply> {
        let Some(etcd) = self.hash.filter(|it| it.revision == self.revision()) else {
            return Ok(());
        };
        let own: HashKvResponse =
            self.converted.query(Kind::HashKv(HashKvRequest::default())).map_err(failed)?;
        if own.compact_revision.max(0) != etcd.compact_revision.max(0) {
            return Ok(());
        }
        if own.hash != etcd.hash {
            return Err(Reply::Differs(format!(
                "HashKV at revision {} is {} in etcd and {} in Instar, although each replayed revision \
                 agrees: the conversion or a compaction differs",
                etcd.revision, etcd.hash, own.hash
            )));
        }
        self.hash = None;
        Ok(())
    }
}

fn text(change: &Change) -> String {
    let more =
        if change.keys > 1 { format!(" and {} more", change.keys - 1) } else { String::new() };
    format!("changed \"{}\"{more} in revision {}", change.first_key.escape_ascii(), change.revision)
}

fn differs(write: &Write, how: &str) -> Reply {
    Reply::Differs(format!("the first request that differs is {}: {how}", write.describe()))
}

pub fn failed(error: impl ToString) -> Reply {
    Reply::Failed(error.to_string())
}
