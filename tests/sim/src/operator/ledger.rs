//! Writes and linearizable reads on each host, while a cluster has more than one history.
//!
//! The operator says which history each host belongs to. Checks that a read returns every key that
//! was acknowledged or read in that history, and none from another. A history whose quorum is gone
//! must serve nothing, and one that leaves the first must not reuse its revisions or terms.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::client::{Client, prefix, within};
use tonic::Status;

use crate::plan::MEMBER_HOSTS;
use crate::work::Actor;
use crate::world::{HOST_NAMES, world};

const PREFIX: &str = "ledger/";
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
const THINK_TIME: Duration = Duration::from_millis(400);

type Keys = BTreeSet<String>;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct HistoryId(usize);

#[derive(Clone, Default)]
struct History {
    /// The keys that it may have.
    sent: Keys,
    /// The keys that it must have.
    confirmed: Keys,
    has_ended: bool,
    is_fork: bool,
    /// The highest revision and term of its acknowledged writes.
    reached: (i64, u64),
}

#[derive(Default)]
struct Host {
    history: HistoryId,
    /// The key of its client's latest write, which may still be on its way.
    last_key: Option<String>,
}

/// What was known about a host's history when a request was sent.
struct Before {
    id: HistoryId,
    history: History,
}

pub struct Ledger {
    histories: RefCell<Vec<History>>,
    hosts: [RefCell<Host>; MEMBER_HOSTS],
}

impl Ledger {
    /// The history of all hosts at the start.
    pub const FIRST: HistoryId = HistoryId(0);

    pub fn new() -> Self {
        Self { histories: vec![History::default()].into(), hosts: Default::default() }
    }

    /// Begins a history without any of the ledger's keys.
    pub fn begin(&self) -> HistoryId {
        let mut histories = self.histories.borrow_mut();
        histories.push(History::default());
        HistoryId(histories.len() - 1)
    }

    /// Begins a history from one member of the first, which may lack any of its keys.
    pub fn fork(&self) -> HistoryId {
        let id = self.begin();
        let mut histories = self.histories.borrow_mut();
        histories[id.0].sent = histories[Self::FIRST.0].sent.clone();
        histories[id.0].is_fork = true;
        id
    }

    /// Call it when a majority of the history's voters has lost its data.
    pub fn end(&self, id: HistoryId) {
        self.histories.borrow_mut()[id.0].has_ended = true;
    }

    /// Call it when the host's process of another history is killed.
    pub fn assign(&self, host: usize, id: HistoryId) {
        let mut host = self.hosts[host].borrow_mut();
        host.history = id;
        self.histories.borrow_mut()[id.0].sent.extend(host.last_key.clone());
    }

    pub fn history_of(&self, host: usize) -> HistoryId {
        self.hosts[host].borrow().history
    }

    /// Writes and reads on one host until it is cancelled or a check fails.
    pub async fn use_host(&self, mut actor: Actor, host: usize) -> Result<()> {
        let client = actor.client(host);
        for number in 0_u64.. {
            self.write(&client, host, format!("{PREFIX}{}/{number}", HOST_NAMES[host])).await?;
            actor.pause(THINK_TIME).await;
            let before = self.before(host);
            if let Ok(keys) = within(REQUEST_TIMEOUT, list(client.clone())).await {
                self.check_read(host, &before, keys)?;
            }
            actor.pause(THINK_TIME).await;
        }
        Ok(())
    }

    /// Like a read of `use_host`, but it must succeed.
    pub async fn read(&self, actor: &mut Actor, host: usize) -> Result<()> {
        let before = self.before(host);
        let keys = actor.retry_on(&[host], "read the ledger", list).await?;
        self.check_read(host, &before, keys)
    }

    fn before(&self, host: usize) -> Before {
        let id = self.history_of(host);
        Before { id, history: self.histories.borrow()[id.0].clone() }
    }

    /// Whether the response is certainly from a member of the history that the request was sent to.
    fn is_unchanged(&self, host: usize, before: &Before) -> bool {
        self.history_of(host) == before.id
    }

    async fn write(&self, client: &Client, host: usize, key: String) -> Result<()> {
        let before = self.before(host);
        self.histories.borrow_mut()[before.id.0].sent.insert(key.clone());
        self.hosts[host].borrow_mut().last_key = Some(key.clone());
        let written = within(REQUEST_TIMEOUT, client.put(&key, "")).await;
        if let Ok(written) = written
            && self.is_unchanged(host, &before)
        {
            let name = HOST_NAMES[host];
            ensure!(!before.history.has_ended, "{name} wrote although its history has no quorum");
            let pb::ResponseHeader { revision, raft_term, .. } = written.header.unwrap_or_default();
            let mut histories = self.histories.borrow_mut();
            let first = histories[Self::FIRST.0].reached;
            let history = &mut histories[before.id.0];
            ensure!(
                !history.is_fork || revision > first.0 && raft_term > first.1,
                "{name} wrote revision {revision} in term {raft_term}, and the first history reached {first:?}"
            );
            history.reached = (history.reached.0.max(revision), history.reached.1.max(raft_term));
            history.confirmed.insert(key);
            world().count("work: writes during a disaster", 1);
        }
        Ok(())
    }

    fn check_read(&self, host: usize, before: &Before, keys: Keys) -> Result<()> {
        if !self.is_unchanged(host, before) {
            return Ok(());
        }
        let name = HOST_NAMES[host];
        ensure!(!before.history.has_ended, "{name} read although its history has no quorum");
        let lost = before.history.confirmed.difference(&keys).next();
        ensure!(lost.is_none(), "a linearizable read on {name} lacks {lost:?}");
        let history = &mut self.histories.borrow_mut()[before.id.0];
        let foreign = keys.difference(&history.sent).next();
        ensure!(foreign.is_none(), "{name} has {foreign:?} from another history");
        history.confirmed.extend(keys);
        Ok(())
    }
}

async fn list(client: Client) -> Result<Keys, Status> {
    let found = client.range(pb::RangeRequest { keys_only: true, ..prefix(PREFIX) }).await?;
    Ok(found.kvs.iter().map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect())
}
