//! Looks up the wall-clock times of revisions, as far as one member has recorded them.

use instar_archive::{clock, format_time};
use proto::instar::v1::{RevisionTime, RevisionTimesRequest};

use crate::client::Client;
use crate::commands::rpc;
use crate::failure::Failure;

/// A member keeps fewer of the older times. Those that remain are closer than this fraction of their
/// age, so a wider gap has another cause.
const PRECISION: u64 = 500;

pub struct RevisionTimes {
    runs: Vec<RevisionTime>,
    now_ms: u64,
}

impl RevisionTimes {
    /// `None` if the server keeps no times, as etcd.
    pub async fn fetch(client: &Client) -> Result<Option<Self>, Failure> {
        match rpc!(client, Read, instar_cluster.revision_times(RevisionTimesRequest {})) {
            Ok(response) => Ok(Some(Self::new(response.times, clock::now_ms()))),
            Err(failure) if failure.is_unimplemented() => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Like `fetch`, for a flag that needs the times.
    pub async fn required(client: &Client, flag: &str) -> Result<Self, Failure> {
        let why = format!("--{flag} needs Instar: this server keeps no times");
        Self::fetch(client).await?.ok_or_else(|| Failure::error(why))
    }

    /// Leaves out the times of a wrong clock: an undo must not rest on a guess.
    fn new(mut runs: Vec<RevisionTime>, now_ms: u64) -> Self {
        let mut times = Vec::from_iter(runs.iter().map(|run| run.time_ms));
        clock::correct(&mut times, now_ms);
        let mut corrected = times.into_iter();
        runs.retain(|run| corrected.next() == Some(run.time_ms));
        Self { runs, now_ms }
    }

    fn are_close(&self, before: &RevisionTime, after: &RevisionTime) -> bool {
        after.time_ms.abs_diff(before.time_ms) <= self.now_ms.abs_diff(before.time_ms) / PRECISION
    }

    /// The time of a revision. It may be late by a small part of its age.
    pub fn of(&self, revision: i64) -> Option<u64> {
        let at = self.runs.partition_point(|run| run.last < revision);
        let run = self.runs.get(at)?;
        let is_close = at > 0 && self.are_close(&self.runs[at - 1], run);
        (run.first <= revision || is_close).then_some(run.time_ms)
    }

    /// The known revisions on each side of a time.
    fn around(&self, time_ms: u64) -> (Option<&RevisionTime>, Option<&RevisionTime>) {
        let at = self.runs.iter().take_while(|run| run.time_ms <= time_ms).count();
        (self.runs[..at].last(), self.runs.get(at))
    }

    /// The highest revision that may have been made by a time. `latest` is the current one.
    pub fn at_most(&self, time_ms: u64, latest: i64) -> i64 {
        self.around(time_ms).1.map_or(latest, |after| after.first - 1)
    }

    /// The highest revision that is known to have this age, or 0.
    pub fn at_least_as_old_as(&self, age: std::time::Duration) -> i64 {
        let time_ms = self.now_ms.saturating_sub(age.as_millis() as u64);
        self.around(time_ms).0.map_or(0, |before| before.last)
    }

    /// The revision at a time. Where some close to it are not known, the one before those.
    pub fn revision_at(&self, time_ms: u64, latest: i64) -> Result<i64, Failure> {
        let highest = self.at_most(time_ms, latest);
        let (before, after) = self.around(time_ms);
        if let Some(before) = before
            && (before.last >= highest || after.is_some_and(|after| self.are_close(before, after)))
        {
            return Ok(before.last.min(latest));
        }
        let lowest = before.map_or(1, |before| before.last);
        let time = format_time(time_ms);
        let why = if highest > lowest {
            format!(
                "this member does not know which of the revisions {lowest} to {highest} was current at {time}"
            )
        } else {
            format!("{time} is before the cluster's first write")
        };
        Err(Failure::error(why).with_hint("use --to-rev, another member, or --from-archive"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It is second 1,000. Revision 5 has a wrong time, 7 and 8 were dropped, and 10 to 19 came in a snapshot.
    fn times() -> RevisionTimes {
        let runs = [(3, 4, 100), (5, 5, 9_000), (6, 6, 200), (9, 9, 201), (20, 20, 900)];
        let run = |(first, last, seconds): (_, _, u64)| RevisionTime {
            first,
            last,
            time_ms: seconds * 1_000,
        };
        RevisionTimes::new(runs.map(run).into(), 1_000_000)
    }

    #[test]
    fn revision_has_a_time_only_if_it_is_known_closely() {
        let seconds = [2, 4, 5, 7, 10, 21].map(|it| times().of(it).map(|time| time / 1_000));
        assert_eq!(seconds, [None, Some(100), None, Some(201), None, None]);
    }

    #[test]
    fn time_has_a_revision_only_if_it_is_known_closely() {
        let at = |time_ms, latest| times().revision_at(time_ms, latest).map_err(|it| it.message);
        assert_eq!([200_500, 950_000].map(|it| at(it, 20)), [Ok(6), Ok(20)]);
        assert!(at(150_000, 20).unwrap_err().contains("revisions 4 to 5"));
        assert!(at(99_000, 20).unwrap_err().contains("revisions 1 to 2"));
        assert!(at(500_000, 20).unwrap_err().contains("revisions 9 to 19"));
        assert!(at(950_000, 25).unwrap_err().contains("revisions 20 to 25"));
    }
}
