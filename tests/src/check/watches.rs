//! Checks the responses that a watcher received against the changes that were made.
//!
//! It checks etcd's six watch guarantees (ordered, unique, reliable, atomic, resumable,
//! bookmarkable) and the content of each event. The ground truth comes from the writers, not from a
//! watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::mvccpb::Event;

/// Every change made to the watched keys.
#[derive(Clone, Debug, Default)]
pub struct GroundTruth {
    pub events: Vec<Event>,
    /// The last compacted revision. Events up to it may lack `prev_kv`.
    pub compacted: i64,
}

/// One watch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// Events. They are shared, because many watchers receive the same ones.
    Changes(Vec<Arc<Event>>),
    /// A progress notification: all events up to this revision have been delivered.
    Progress(i64),
    /// The watcher's next revision is compacted. It may resume at this revision.
    Compacted(i64),
}

/// The responses that a watcher received on one stream, for a watch created at revision `start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub start: i64,
    pub observations: Vec<Observation>,
}

impl Session {
    /// Reclassifies a missing event as an ordering violation if the session delivers it later.
    fn reclassify_if_delivered(&self, violation: WatchViolation) -> WatchViolation {
        let WatchViolation::Reliable(missed) = violation else { return violation };
        let delivers = |observation: &Observation| match observation {
            Observation::Changes(events) => events.iter().any(|event| revision(event) == missed),
            Observation::Progress(_) | Observation::Compacted(_) => false,
        };
        if self.observations.iter().any(delivers) {
            WatchViolation::Ordered(missed)
        } else {
            violation
        }
    }
}

/// The violated guarantee, with the revision of the offending event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchViolation {
    /// Delivered after a higher revision.
    Ordered(i64),
    /// Delivered twice, in this session or across sessions.
    Unique(i64),
    /// Not delivered, although a later event was.
    Reliable(i64),
    /// Delivered in part: the rest of the revision came in another response, or never.
    Atomic(i64),
    /// Delivered although it precedes the start revision, or wrongly reported as compacted.
    Resumable(i64),
    /// Not delivered before a progress notification that covered it.
    Bookmarkable(i64),
    /// No such change was made.
    Invented(i64),
    /// The change was made, but the event's content differs.
    Altered(Arc<Event>),
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn key(event: &Event) -> &[u8] {
    match &event.kv {
        Some(kv) => &kv.key,
        None => &[],
    }
}

/// Checks all sessions of one watcher. Each must resume where the previous one stopped. If `end` is
/// given, all events up to that revision must have been delivered.
pub fn check_watch(
    truth: &GroundTruth,
    sessions: &[Session],
    end: Option<i64>,
) -> Result<(), WatchViolation> {
    let index = EventIndex::new(truth);
    // All revisions below `next` have been delivered.
    let mut next = sessions.first().map_or(0, |session| session.start);
    for session in sessions {
        // A session may skip ahead only over revisions that have no events.
        if let Some(missed) = index.first_within(next, session.start - 1) {
            return Err(WatchViolation::Reliable(missed));
        }
        next = next.max(session.start);
        let mut bookmark = session.start - 1;
        for observation in &session.observations {
            match observation {
                Observation::Changes(events) => {
                    let checked = index.check(events, (session.start, bookmark, next));
                    next =
                        checked.map_err(|violation| session.reclassify_if_delivered(violation))?;
                }
                Observation::Progress(revision) => {
                    if let Some(missed) = index.first_within(next, *revision) {
                        return Err(WatchViolation::Bookmarkable(missed));
                    }
                    bookmark = bookmark.max(*revision);
                    next = next.max(revision + 1);
                }
                Observation::Compacted(revision) => {
                    if *revision > truth.compacted {
                        return Err(WatchViolation::Invented(*revision));
                    }
                    if *revision <= next {
                        return Err(WatchViolation::Resumable(*revision));
                    }
                    next = *revision;
                }
            }
        }
    }
    match end.and_then(|end| index.first_within(next, end)) {
        Some(missed) => Err(WatchViolation::Reliable(missed)),
        None => Ok(()),
    }
}

/// The ground truth, indexed by revision and key.
struct EventIndex<'t> {
    revisions: BTreeMap<i64, BTreeMap<&'t [u8], &'t Event>>,
    compacted: i64,
}

impl<'t> EventIndex<'t> {
    fn new(truth: &'t GroundTruth) -> Self {
        let mut revisions = BTreeMap::<i64, BTreeMap<&[u8], &Event>>::new();
        for event in &truth.events {
            revisions.entry(revision(event)).or_default().insert(key(event), event);
        }
        Self { revisions, compacted: truth.compacted }
    }

    /// The first revision with changes in `from..=to`.
    fn first_within(&self, from: i64, to: i64) -> Option<i64> {
        let first = self.revisions.range(from..).next().map(|(revision, _)| *revision);
        first.filter(|first| *first <= to)
    }

    /// Checks one response and returns the next revision to deliver.
    fn check(
        &self,
        events: &[Arc<Event>],
        (start, bookmark, mut next): (i64, i64, i64),
    ) -> Result<i64, WatchViolation> {
        for part in events.chunk_by(|one, other| revision(one) == revision(other)) {
            let at = revision(&part[0]);
            let Some(all) = self.revisions.get(&at) else {
                return Err(WatchViolation::Invented(at));
            };
            for delivered in part {
                let Some(event) = all.get(key(delivered)) else {
                    return Err(WatchViolation::Invented(at));
                };
                if !self.event_matches(delivered, event) {
                    return Err(WatchViolation::Altered(delivered.clone()));
                }
            }
            if at < start {
                return Err(WatchViolation::Resumable(at));
            }
            if at <= bookmark {
                return Err(WatchViolation::Bookmarkable(at));
            }
            let keys: BTreeSet<&[u8]> = part.iter().map(|delivered| key(delivered)).collect();
            if at < next || keys.len() < part.len() {
                return Err(WatchViolation::Unique(at));
            }
            if let Some(missed) = self.first_within(next, at - 1) {
                return Err(WatchViolation::Reliable(missed));
            }
            if keys.len() < all.len() {
                return Err(WatchViolation::Atomic(at));
            }
            next = at + 1;
        }
        Ok(next)
    }

    fn event_matches(&self, delivered: &Event, event: &Event) -> bool {
        let may_lack_previous = revision(event) <= self.compacted && delivered.prev_kv.is_none();
        delivered == event
            || may_lack_previous && *delivered == Event { prev_kv: None, ..event.clone() }
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use proto::mvccpb::KeyValue;
    use proto::mvccpb::event::EventType;

    use super::*;

    fn change(mod_revision: i64, key: &str) -> Event {
        let kv = KeyValue { key: key.to_owned().into(), mod_revision, ..Default::default() };
        Event { kv: Some(kv), ..Default::default() }
    }

    fn truth() -> GroundTruth {
        let changes = [(2, "a"), (3, "a"), (3, "b"), (5, "a"), (7, "b")];
        GroundTruth { events: changes.map(|(at, key)| change(at, key)).into(), compacted: 0 }
    }

    fn delivered(changes: &[(i64, &str)]) -> Observation {
        Observation::Changes(changes.iter().map(|(at, key)| Arc::new(change(*at, key))).collect())
    }

    fn run_check(sessions: &[(i64, &[Observation])]) -> Result<(), WatchViolation> {
        let session = |(start, observations): &(i64, &[Observation])| Session {
            start: *start,
            observations: observations.to_vec(),
        };
        let sessions: Vec<Session> = sessions.iter().map(session).collect();
        check_watch(&truth(), &sessions, Some(7))
    }

    #[test]
    fn valid_sessions_are_accepted() {
        let both = delivered(&[(2, "a"), (3, "b"), (3, "a")]);
        let rest = delivered(&[(5, "a")]);
        let last = delivered(&[(7, "b")]);
        let whole = [
            both.clone(),
            Observation::Progress(4),
            rest.clone(),
            Observation::Progress(6),
            last.clone(),
        ];
        assert_eq!(run_check(&[(1, &whole)]), Ok(()));
        // The stream is interrupted, and resumes after the last event or progress notification.
        let parts: [(i64, &[Observation]); 3] =
            [(1, from_ref(&both)), (4, from_ref(&rest)), (6, from_ref(&last))];
        assert_eq!(run_check(&parts), Ok(()));
        assert_eq!(
            run_check(&[(1, &[both.clone(), Observation::Progress(4)]), (5, &[rest, last])]),
            Ok(())
        );
        assert_eq!(
            run_check(&[(4, &[delivered(&[(5, "a"), (7, "b")]), Observation::Progress(4)])]),
            Ok(())
        );
    }

    #[test]
    fn every_violation_is_detected() {
        let (first, third) = (delivered(&[(2, "a")]), delivered(&[(3, "a"), (3, "b")]));
        let (fifth, last) = (delivered(&[(5, "a")]), delivered(&[(7, "b")]));
        let cases: [(&[(i64, &[Observation])], WatchViolation); 14] = [
            (&[(1, &[delivered(&[(3, "a"), (3, "b"), (2, "a")])])], WatchViolation::Ordered(2)),
            (&[(3, &[fifth.clone(), third.clone()])], WatchViolation::Ordered(3)),
            (&[(1, &[first.clone(), first.clone()])], WatchViolation::Unique(2)),
            (
                &[(1, &[first.clone(), delivered(&[(3, "a"), (3, "a"), (3, "b")])])],
                WatchViolation::Unique(3),
            ),
            (&[(1, from_ref(&first)), (2, from_ref(&first))], WatchViolation::Unique(2)),
            (&[(1, &[first.clone(), fifth.clone()])], WatchViolation::Reliable(3)),
            (&[(1, &[first.clone(), third.clone(), fifth.clone()])], WatchViolation::Reliable(7)),
            (
                &[(1, &[first.clone(), third.clone()]), (6, from_ref(&last))],
                WatchViolation::Reliable(5),
            ),
            (
                &[(1, &[first.clone(), delivered(&[(3, "a")]), delivered(&[(3, "b")])])],
                WatchViolation::Atomic(3),
            ),
            (
                &[(1, &[first.clone(), delivered(&[(3, "b")]), fifth.clone()])],
                WatchViolation::Atomic(3),
            ),
            (&[(4, from_ref(&third))], WatchViolation::Resumable(3)),
            (
                &[(1, &[first.clone(), Observation::Progress(3), third.clone()])],
                WatchViolation::Bookmarkable(3),
            ),
            (&[(6, &[Observation::Progress(7)])], WatchViolation::Bookmarkable(7)),
            (&[(1, &[first.clone(), delivered(&[(4, "a")])])], WatchViolation::Invented(4)),
        ];
        for (sessions, violation) in cases {
            assert_eq!(run_check(sessions), Err(violation), "{sessions:?}");
        }
        let swapped = delivered(&[(7, "b"), (5, "a")]);
        let sessions = [Session { start: 5, observations: vec![fifth.clone(), last, swapped] }];
        assert_eq!(check_watch(&truth(), &sessions, None), Err(WatchViolation::Unique(7)));
        let backwards =
            [Session { start: 5, observations: vec![delivered(&[(5, "a"), (7, "b")]), fifth] }];
        assert_eq!(check_watch(&truth(), &backwards, None), Err(WatchViolation::Unique(5)));
    }

    #[test]
    fn every_event_field_is_compared() {
        let before =
            KeyValue { key: "a".into(), mod_revision: 2, version: 1, ..Default::default() };
        let now = KeyValue { value: "new".into(), mod_revision: 3, version: 2, ..before.clone() };
        let event = Event { kv: Some(now.clone()), prev_kv: Some(before), r#type: 0 };
        let run_check = |delivered: &Event, compacted| {
            let truth = GroundTruth { events: vec![event.clone()], compacted };
            let observations = vec![Observation::Changes(vec![Arc::new(delivered.clone())])];
            check_watch(&truth, &[Session { start: 3, observations }], Some(3))
        };
        assert_eq!(run_check(&event, 0), Ok(()));
        let altered = [
            Event { r#type: EventType::Delete.into(), ..event.clone() },
            Event { kv: Some(KeyValue { value: "old".into(), ..now.clone() }), ..event.clone() },
            Event { kv: Some(KeyValue { version: 1, ..now.clone() }), ..event.clone() },
            Event { kv: Some(KeyValue { create_revision: 3, ..now.clone() }), ..event.clone() },
            Event { prev_kv: Some(now), ..event.clone() },
        ];
        for delivered in altered {
            // Compaction does not excuse any of these differences.
            assert_eq!(run_check(&delivered, 3), Err(WatchViolation::Altered(Arc::new(delivered))));
        }
        let lacking = Event { prev_kv: None, ..event.clone() };
        assert_eq!(run_check(&lacking, 2), Err(WatchViolation::Altered(Arc::new(lacking.clone()))));
        assert_eq!(run_check(&lacking, 3), Ok(()));
    }

    #[test]
    fn compacted_events_may_be_skipped() {
        let truth = GroundTruth { compacted: 6, ..truth() };
        let run_check =
            |first_responses: &[Observation], start, later_responses: &[Observation]| {
                let first = Session { start: 1, observations: first_responses.to_vec() };
                let then = Session { start, observations: later_responses.to_vec() };
                check_watch(&truth, &[first, then], Some(7))
            };
        let (first, last) = (delivered(&[(2, "a")]), delivered(&[(7, "b")]));
        let compacted = [first.clone(), Observation::Compacted(6)];
        assert_eq!(run_check(&compacted, 6, from_ref(&last)), Ok(()));
        assert_eq!(run_check(&compacted, 8, &[]), Err(WatchViolation::Reliable(7)));
        // The same gap, without a compaction notice.
        assert_eq!(
            run_check(from_ref(&first), 6, from_ref(&last)),
            Err(WatchViolation::Reliable(3))
        );
        assert_eq!(
            run_check(&[first, Observation::Compacted(7)], 7, &[]),
            Err(WatchViolation::Invented(7))
        );
        let all = delivered(&[(2, "a"), (3, "a"), (3, "b"), (5, "a")]);
        assert_eq!(
            run_check(&[all, Observation::Compacted(6)], 6, &[last]),
            Err(WatchViolation::Resumable(6))
        );
    }
}
