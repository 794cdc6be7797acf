//! Watchers of the recording's keys, which move between members and resume where they stopped. Some
//! read slowly, and some start far behind. Checks etcd's watch guarantees.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::{Event, KeyValue, event::EventType};
use rand::RngExt;
use tests::check::{GroundTruth, Observation, Row, Session, Timeline, check_watch};
use tests::client::{Client, prefix, within};
use tests::load::PREFIX;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::{Actor, RECOVERY_TIMEOUT, REQUEST_TIMEOUT, channel};
use crate::plan::one_of;
use crate::world::world;

/// A watcher that gets nothing for this long asks for a progress notification.
const IDLE_TIME: Duration = Duration::from_millis(300);

/// The sessions of one watcher, each of which continues the one before.
pub type Watcher = Vec<Session>;

/// Watches until it has seen the revision in `end`. Returns the watchers, of which the last got
/// that far.
pub async fn run(mut actor: Actor, end: watch::Receiver<Option<i64>>) -> Result<Vec<Watcher>> {
    let (mut watchers, mut sessions, mut next) = (Vec::new(), Vec::new(), 1);
    let mut deadline = None;
    while end.borrow().is_none_or(|end| next <= end) {
        if end.borrow().is_some() {
            let deadline = *deadline.get_or_insert(actor.now() + RECOVERY_TIMEOUT);
            ensure!(
                actor.now() < deadline,
                "without faults, a watcher is stuck at revision {next}"
            );
        } else if actor.random.random_ratio(1, 6) {
            watchers.push(std::mem::take(&mut sessions));
            next = actor.random.random_range((next - 100).max(1)..=next);
        }
        let mut session = Session { start: next, observations: Vec::new() };
        if follow(&mut actor, &mut session, &mut next, &end).await.is_err() {
            actor.pause(Duration::from_millis(200)).await;
        }
        sessions.push(session);
    }
    watchers.push(sessions);
    Ok(watchers)
}

/// Watches on one member for a while.
async fn follow(
    actor: &mut Actor,
    session: &mut Session,
    next: &mut i64,
    end: &watch::Receiver<Option<i64>>,
) -> Result<(), Status> {
    let is_slow = !actor.is_healed() && actor.random.random_ratio(1, 3);
    let channel = channel(actor.any_host(), is_slow.then_some(256));
    let mut client = Client::from_channel(channel, actor.shared.token.clone());
    let pb::RangeRequest { key, range_end, .. } = prefix(PREFIX);
    let create = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: session.start,
        prev_kv: true,
        progress_notify: actor.random.random(),
        ..Default::default()
    };
    let (requests, queue) = mpsc::channel(4);
    // A full queue already holds a request for progress.
    let send = |request| drop(requests.try_send(pb::WatchRequest { request_union: Some(request) }));
    send(RequestUnion::CreateRequest(create));
    let opening = client.watch.watch(ReceiverStream::new(queue));
    let mut responses = within(REQUEST_TIMEOUT, opening).await?.into_inner();
    let factor = world().plan.pause_factor;
    let until = actor.now() + Duration::from_secs(one_of(&mut actor.random, &[1, 3, 10])) * factor;
    while actor.now() < until && end.borrow().is_none_or(|end| *next <= end) {
        if is_slow && actor.random.random_ratio(1, 4) {
            actor.pause(Duration::from_secs(2)).await;
        }
        let response = timeout(IDLE_TIME * factor, responses.message()).await.ok().transpose()?;
        if response.is_none() || actor.random.random_ratio(1, 10) {
            send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        }
        let Some(response) = response else { continue };
        let response = response.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        let (is_canceled, reason) = (response.canceled, response.cancel_reason.clone());
        session.observations.extend(observe(response, next));
        if is_canceled {
            return Err(Status::cancelled(reason));
        }
    }
    Ok(())
}

/// Interprets a response as a client does, and moves `next` past what it covers.
fn observe(response: pb::WatchResponse, next: &mut i64) -> Option<Observation> {
    let (observation, first_unseen) = match &response.events[..] {
        _ if response.compact_revision > 0 => {
            (Observation::Compacted(response.compact_revision), response.compact_revision)
        }
        _ if response.created || response.canceled => return None,
        [] => {
            let revision = response.header?.revision;
            (Observation::Progress(revision), revision + 1)
        }
        [.., last] => {
            let revision = last.kv.as_ref()?.mod_revision;
            world().count("work: watch events", response.events.len() as u64);
            (
                Observation::Changes(response.events.into_iter().map(Arc::new).collect()),
                revision + 1,
            )
        }
    };
    *next = first_unseen.max(*next);
    Some(observation)
}

/// Checks watchers against the changes in a timeline that ends at `end`.
pub fn check(
    watchers: &[Watcher],
    timeline: &Timeline,
    (compacted, end): (i64, i64),
) -> Result<()> {
    let truth = GroundTruth { events: events(timeline), compacted };
    for (number, sessions) in watchers.iter().enumerate() {
        let end = (number + 1 == watchers.len()).then_some(end);
        check_watch(&truth, sessions, end)
            .map_err(|violation| anyhow!("a watch guarantee is violated: {violation:?}"))?;
    }
    Ok(())
}

fn events(timeline: &Timeline) -> Vec<Event> {
    let key_value = |key: &String, row: &Row| KeyValue {
        key: key.clone().into(),
        value: row.value.clone().into(),
        create_revision: row.create_revision,
        mod_revision: row.mod_revision,
        version: row.version,
        lease: 0,
    };
    let mut events = Vec::new();
    for (pair, revision) in timeline.states.windows(2).zip(timeline.first + 1..) {
        let [before, after] = pair else { continue };
        let event = |kind: EventType, key, kv| Event {
            r#type: kind.into(),
            kv: Some(kv),
            prev_kv: before.get(key).map(|row| key_value(key, row)),
        };
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            let kv =
                KeyValue { key: key.clone().into(), mod_revision: revision, ..Default::default() };
            events.push(event(EventType::Delete, key, kv));
        }
        for (key, row) in after.iter().filter(|(_, row)| row.mod_revision == revision) {
            events.push(event(EventType::Put, key, key_value(key, row)));
        }
    }
    events
}
