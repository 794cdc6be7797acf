//! Reads, writes and transactions on a few keys. Checks that their recording is linearizable, which
//! includes that no acknowledged write is lost.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, anyhow};
use proto::etcdserverpb as pb;
use rand::RngExt;
use tests::check::{Operation, Recording, Rows, Timeline, check_among_other_writes};
use tests::client::{Client, within};
use tests::load::{Mix, Recorder, states};
use tonic::Status;

use super::{Actor, REQUEST_TIMEOUT, channel, heavy, operate};
use crate::plan::Work;
use crate::world::{MEMBER_HOSTS, world};

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;
/// How many revisions one attempt reads back.
const READ_BACK_REVISIONS: i64 = 32;

/// The keys at each revision, read from the cluster before a compaction removes them.
#[derive(Default)]
pub struct ReadBack {
    states: RefCell<Vec<Rows>>,
    /// The highest revision that a client has asked to compact.
    pub compacted: Cell<i64>,
}

impl ReadBack {
    pub fn timeline(&self) -> Timeline {
        Timeline { first: FIRST_REVISION, states: self.states.borrow().clone() }
    }

    fn next_revision(&self) -> i64 {
        FIRST_REVISION + self.states.borrow().len() as i64
    }
}

pub fn start(actor: &mut Actor) -> Recorder {
    let plan = &world().plan;
    let hosts =
        if plan.has(Work::Membership) { MEMBER_HOSTS } else { plan.members + plan.replicas };
    let client = |host| Client::from_channel(channel(host, None), actor.shared.token.clone());
    let mix = Mix { writers: 3, readers: 2, think_max: plan.think_time };
    let seed = actor.random.random();
    Recorder::start_at(FIRST_REVISION, || (0..hosts).map(client).collect(), mix, seed)
}

/// Reads back all revisions so far, and returns the last. Only one actor may do so at a time.
pub async fn read_back(actor: &mut Actor) -> Result<i64> {
    let latest = actor.retry("read the revision", async |client| client.get("any").await).await?;
    let latest = latest.header.unwrap_or_default().revision;
    let shared = actor.shared.clone();
    while let next = shared.recording.next_revision()
        && next <= latest
    {
        let last = latest.min(next + READ_BACK_REVISIONS - 1);
        let read = async |client| states(&client, next..=last).await;
        let read = actor.retry("read past revisions", read).await?;
        shared.recording.states.borrow_mut().extend(read);
    }
    Ok(latest)
}

/// Compacts now and then. Checks that a compaction finishes once the faults have ended.
pub async fn compact(mut actor: Actor) -> Result<()> {
    while actor.continues_after(Duration::from_secs(5)).await {
        let latest = read_back(&mut actor).await?;
        let revision = latest - actor.random.random_range(0..latest.min(20));
        let physical = actor.random.random();
        drop(compact_at(&mut actor, revision, physical).await);
    }
    heavy::repeat(&mut actor, "last compactions", async |actor| {
        // A compaction needs a revision that is not compacted yet.
        within(REQUEST_TIMEOUT, actor.any_client().put("compacted", "")).await?;
        let latest = read_back(actor).await;
        let latest = latest.map_err(|error| heavy::Failure::Violation(format!("{error:#}")))?;
        Ok(compact_at(actor, latest, true).await?)
    })
    .await
}

async fn compact_at(actor: &mut Actor, revision: i64, physical: bool) -> Result<(), Status> {
    actor.shared.recording.compacted.update(|compacted| compacted.max(revision));
    let (mut client, request) = (actor.any_client(), pb::CompactionRequest { revision, physical });
    operate(&format!("compact ({revision})"), client.kv.compact(request)).await.map(drop)
}

pub fn check(operations: Vec<Operation>, timeline: Timeline) -> Result<()> {
    use tests::check::Violation::*;
    world().count("work: key-value operations", operations.len() as u64);
    let recording = Recording { operations, timeline };
    check_among_other_writes(&recording).map_err(|violation| {
        let involved = match violation {
            SharedRevision { first, second, .. } => vec![first, second],
            OutOfOrder { earlier, later } => vec![earlier, later],
            NoSuchRevision { operation, .. }
            | WrongEffect { operation, .. }
            | ConditionIgnored { operation, .. }
            | ConditionHeld { operation, .. }
            | WrongRead { operation, .. } => vec![operation],
            Unexplained { .. } => Vec::new(),
        };
        for at in involved {
            world().trace.note(format_args!("operation {at}: {:?}", recording.operations[at]));
        }
        anyhow!("the recording is not linearizable: {violation}")
    })
}
