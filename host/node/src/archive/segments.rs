//! Finds the end of the archived log, and uploads the entries after it.
//!
//! Even the leader looks up the end before each upload, because a copy of its data directory may be
//! running elsewhere, and uploading too.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_apply::TokenKey;
use instar_archive::envelope::write_field;
use instar_archive::{Chain, Kind, Object};
use instar_env::{Bug, RarePath, Runtime, thread};
use prost::Message;
use proto::instar::log::host_command::Kind as Command;
use proto::instar::log::{self as pb, entry::Payload};
use xxhash_rust::xxh3::xxh3_64;

use super::naming;
use super::progress::Task;
use super::source::{BACKOFF_FACTOR, UploadError, Uploader, blank_token_key};
use crate::limits;

// In archive intervals:
/// how often a member that does not lead looks up the archive's end;
const LOOKUP_INTERVALS: u32 = 2;
/// the lag from which it uploads;
const FOLLOWER_INTERVALS: u32 = 3;
/// and how long a leader that lacks entries waits for such an upload, before it accepts a gap.
const GAP_INTERVALS: u32 = 6;

/// How often a member checks whether it leads: before its first lookup, and afterwards.
const START_POLL: Duration = Duration::from_millis(50);
const LEADERSHIP_POLL: Duration = Duration::from_secs(1);

/// How long a new leader waits for the cluster's history, so that the first base names it.
const HISTORY_WAIT: Duration = Duration::from_secs(2);

/// A member may apply an entry before its own disk has it. It waits this long, this many times.
const DISK_PAUSE: Duration = Duration::from_millis(10);
const DISK_PAUSES: usize = 200;

/// The last archived segment, compared with this member's log.
enum End {
    /// The archive has no segment of this cluster.
    None,
    /// The log has its last entry.
    Own(Object),
    /// This member has not applied its last entry yet.
    Ahead(Object),
    /// The log no longer has its last entry.
    Purged(Object),
    /// The log has another entry in its place, or as the leader's never will have it.
    Foreign(Object),
}

/// This member's role at the start of a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader { term: u64 },
    Follower,
}

impl Role {
    fn leads(self) -> bool {
        self != Self::Follower
    }
}

pub struct Segments {
    uploader: Arc<Uploader>,
    /// The async runtime on which this thread waits for its requests to Raft, which have timeouts.
    runtime: Runtime,
    /// The last segment of each of the newest chains.
    ends: BTreeMap<Chain, Object>,
    /// The highest number of a chain that was seen. Even if it is deleted, it is not used again.
    last_number: u64,
    /// The last term in which a quorum has confirmed this member as the leader, and when.
    confirmed: Option<(u64, Instant)>,
    /// Every lookup since then has found an end that this member cannot continue.
    lost_since: Option<Instant>,
    looked_up: Option<Instant>,
    backoff: Duration,
}

impl Segments {
    pub fn new(uploader: Arc<Uploader>) -> io::Result<Self> {
        Ok(Self {
            uploader,
            runtime: Runtime::new()?,
            ends: BTreeMap::new(),
            last_number: 0,
            confirmed: None,
            lost_since: None,
            looked_up: None,
            backoff: Duration::ZERO,
        })
    }

    /// The time until the next step. A member that has just started, or has become the leader,
    /// uploads without waiting for an interval.
    pub fn pause(&self) -> Duration {
        let Uploader { config, progress, .. } = &*self.uploader;
        if progress.is_failing(Task::Segments) {
            return config.interval.max(self.backoff);
        }
        if self.looked_up.is_none() {
            config.interval.min(START_POLL)
        } else if self.role().leads() || self.lost_since.is_some() {
            config.interval
        } else {
            config.interval.min(LEADERSHIP_POLL)
        }
    }

    pub fn step(&mut self) -> Result<(), UploadError> {
        self.backoff = Duration::ZERO;
        let result = self.try_step();
        if result.is_err() {
            self.looked_up = None;
        }
        result
    }

    fn try_step(&mut self) -> Result<(), UploadError> {
        let role = self.role();
        if !self.has_work(role) {
            return Ok(());
        }
        let Some(cluster) = self.cluster_directory(role)? else { return Ok(()) };
        let lost_since = self.lost_since.take().unwrap_or_else(Instant::now);
        let accepts_gap = role.leads() && !self.may_peer_fill_gap(lost_since);
        match self.look_up(&cluster, role.leads())? {
            End::Own(end) => self.continue_chain(&end, role)?,
            End::Ahead(end) => {
                assert!(!role.leads(), "a leader would wait for entries that are not in its log");
                self.uploader.progress.set_archived(end.end.index);
            }
            End::Purged(end) if accepts_gap => {
                let start = self.start_chain(cluster, false)?.end;
                self.report_gap(format!("it lacks the log between {} and {start}", end.end));
            }
            End::Foreign(end) if accepts_gap => {
                self.start_chain(cluster, true)?;
                self.report_gap(format!(
                    "{end} is not from this cluster's log: a copy of a member uses the archive, or \
                     the cluster has lost entries"
                ));
            }
            End::Purged(end) | End::Foreign(end) => {
                self.uploader.progress.set_archived(end.end.index);
                self.lost_since = Some(lost_since);
            }
            End::None => {
                if role.leads() {
                    self.start_chain(cluster, false)?;
                }
            }
        }
        Ok(())
    }

    fn role(&self) -> Role {
        let leader = &self.uploader.source.status.leader;
        if leader.leads() { Role::Leader { term: leader.term() } } else { Role::Follower }
    }

    fn has_work(&self, role: Role) -> bool {
        let Uploader { source, progress, .. } = &*self.uploader;
        if source.status.service.out_of_service().is_some() {
            return false;
        }
        if progress.end().is_some_and(|end| self.has_all_applied(&end)) {
            return false;
        }
        if role.leads() {
            return true;
        }
        // After --force-new-cluster, it may not have applied the start of its new history yet.
        if source.status.members.is_alone() {
            return false;
        }
        let lookup_interval = self.intervals(LOOKUP_INTERVALS);
        let is_lookup_due = self.looked_up.is_none_or(|at| at.elapsed() >= lookup_interval);
        is_lookup_due && !progress.is_stopping()
    }

    /// Whether a segment reaches this member's applied index.
    fn has_all_applied(&self, segment: &Object) -> bool {
        segment.end.index >= self.uploader.source.status.indices.applied()
    }

    /// Whether another member may still upload the entries that this one lacks.
    fn may_peer_fill_gap(&self, lost_since: Instant) -> bool {
        let has_peers = !self.uploader.source.status.members.is_alone();
        has_peers && lost_since.elapsed() < self.intervals(GAP_INTERVALS)
    }

    fn intervals(&self, count: u32) -> Duration {
        self.uploader.config.interval.saturating_mul(count)
    }

    /// Uploads the entries after `end`. A follower does so only if the archive lags.
    fn continue_chain(&mut self, end: &Object, role: Role) -> Result<(), UploadError> {
        self.advance(end);
        let lags = self.uploader.progress.log_lag() > self.intervals(FOLLOWER_INTERVALS);
        if (role.leads() || lags) && !self.has_all_applied(end) {
            self.upload(&end.chain, end.end.index + 1, false)?;
            if !role.leads() {
                RarePath::ArchivedByFollower.reached();
            }
        }
        Ok(())
    }

    fn report_gap(&self, gap: String) {
        RarePath::ArchiveGap.reached();
        self.uploader.progress.report_gap(gap);
    }

    /// `None` while the cluster's identity is incomplete. A leader creates the key that it needs.
    fn cluster_directory(&mut self, role: Role) -> Result<Option<String>, UploadError> {
        let source = &self.uploader.source;
        if let Role::Leader { term } = role {
            let leads_since = match self.confirmed {
                Some((confirmed, since)) if confirmed == term => since,
                _ => {
                    // An entry of an earlier term may begin another history.
                    self.runtime.block_on(source.handle.read_index())?;
                    self.confirmed.insert((term, Instant::now())).1
                }
            };
            if instar_apply::token_key(&*source.views.latest())?.is_none() {
                let key = pb::PutTokenKey { key: rand::random::<TokenKey>().to_vec().into() };
                self.runtime.block_on(source.handle.propose_for_host(Command::PutTokenKey(key)))?;
            }
            let may_wait = self.ends.is_empty() && leads_since.elapsed() < HISTORY_WAIT;
            if may_wait && naming::history(&source.views.latest())?.is_none() {
                return Ok(None);
            }
        }
        Ok(naming::directory(&source.views.latest(), source.identity.cluster_id)?)
    }

    fn look_up(&mut self, cluster: &str, leads: bool) -> Result<End, UploadError> {
        self.list(cluster)?;
        self.looked_up = Some(Instant::now());
        let source = &self.uploader.source;
        let mut ends = Vec::from_iter(self.ends.values().cloned());
        ends.sort_by_key(|end| end.end.index);
        let latest = ends.last().cloned();
        if leads && latest.as_ref().is_some_and(|it| it.end.index > source.status.indices.applied())
        {
            // Afterwards this member has applied every entry of its log that was listed.
            self.runtime.block_on(source.handle.read_index())?;
        }
        // A chain whose end is not in this log is another log's. An older one may still be this one's.
        for end in ends.into_iter().rev() {
            let Kind::Segment { checksum, .. } = end.kind else { continue };
            let index = end.end.index;
            if index > source.status.indices.applied() {
                if leads {
                    continue;
                }
                return Ok(End::Ahead(end));
            }
            match self.rows(index, index)?.first() {
                Some(row) if xxh3_64(row) == checksum => return Ok(End::Own(end)),
                Some(_) => {}
                None => return Ok(End::Purged(end)),
            }
        }
        Ok(latest.map_or(End::None, End::Foreign))
    }

    /// Updates `ends`. Of a known chain, only the new segments are listed.
    fn list(&mut self, cluster: &str) -> Result<(), UploadError> {
        let store = &self.uploader.store;
        let chains = store.directories(cluster)?;
        let mut chains = Vec::from_iter(chains.iter().filter_map(|it| Chain::parse(cluster, it)));
        chains.sort();
        self.last_number = self.last_number.max(chains.last().map_or(0, |last| last.number));
        let mut ends = BTreeMap::new();
        while ends.len() < limits::ARCHIVE_CHAINS
            && let Some(chain) = chains.pop()
        {
            let known = self.ends.get(&chain);
            let listed = store.list_nonempty(&format!("{chain}/log"), known)?;
            let end = listed.into_iter().chain(known.cloned()).max_by_key(|it| it.end.index);
            ends.extend(end.map(|end| (chain, end)));
        }
        self.ends = ends;
        Ok(())
    }

    /// A chain starts with a segment of the newest entries, so that it has an end to look up.
    fn start_chain(&mut self, cluster: String, is_fork: bool) -> Result<Object, UploadError> {
        let source = &self.uploader.source;
        let number = self.last_number.saturating_add(1);
        let chain = Chain { cluster, number, member_id: source.identity.member_id };
        self.upload(&chain, source.status.indices.applied(), is_fork)
    }

    /// Uploads the entries from `first` to the last applied one.
    fn upload(&mut self, chain: &Chain, first: u64, is_fork: bool) -> Result<Object, UploadError> {
        let view = self.uploader.source.views.latest();
        let state = view.applied_state().clone();
        let last = state.applied_index();
        let checksum = xxh3_64(self.rows(last, last)?.first().ok_or_else(|| purged(last))?);
        let mut segment = self.uploader.name(chain, Kind::Segment { first, checksum }, &view)?;
        segment.is_fork = is_fork && naming::history(&view)?.is_some();
        drop(view);
        let began = Instant::now();
        let content = self.uploader.prepare(&segment, &mut |sink: &mut dyn Write| {
            let mut next = first;
            while next <= last {
                let rows = self.rows(next, last)?;
                if rows.is_empty() {
                    return Err(purged(next));
                }
                rows.iter().try_for_each(|row| write_field(sink, row))?;
                next += rows.len() as u64;
                assert!(next <= last + 1, "a segment would hold entries after {last}");
            }
            sink.write_all(&state.digest.to_le_bytes())
        });
        self.backoff = began.elapsed() * BACKOFF_FACTOR;
        if Bug::FailedUploadCounted.is_planted() {
            self.advance(&segment);
        }
        self.uploader.put(&segment, &content?)?;
        self.backoff = Duration::ZERO;
        self.advance(&segment);
        Ok(segment)
    }

    fn advance(&mut self, end: &Object) {
        // Its last entry stays in the log, for the next lookup.
        self.uploader.source.status.indices.keep_for_archive(end.end.index);
        self.uploader.progress.set_end(end);
        self.last_number = self.last_number.max(end.chain.number);
        self.ends.insert(end.chain.clone(), end.clone());
    }

    /// The first entries of an applied range, as they are archived. Empty if `first` is purged.
    fn rows(&self, first: u64, last: u64) -> io::Result<Vec<Bytes>> {
        let source = &self.uploader.source;
        for _ in 0..DISK_PAUSES {
            let rows = source.log.read(first..last + 1, limits::FILE_WRITE_BYTES);
            let rows = rows.map_err(io::Error::other)?;
            if rows.first().is_some_and(|(index, _)| *index == first) {
                let is_contiguous = rows.iter().zip(first..).all(|((index, _), at)| *index == at);
                assert!(is_contiguous, "a segment would leave out an entry after {first}");
                return rows.into_iter().map(|(_, row)| without_token_key(row)).collect();
            }
            if !rows.is_empty() || first < source.status.indices.first() {
                return Ok(Vec::new());
            }
            thread::sleep(DISK_PAUSE);
        }
        Err(io::Error::other(format!("entry {first} is not on this member's disk yet")))
    }
}

fn purged(index: u64) -> io::Error {
    io::Error::other(format!("entry {index} is no longer in this member's log"))
}

fn without_token_key(row: Bytes) -> io::Result<Bytes> {
    let mut entry = pb::Entry::decode(row.clone())?;
    if let Some(Payload::Command(command)) = &mut entry.payload
        && command.for_host
        && let Ok(pb::HostCommand { kind: Some(Command::PutTokenKey(_)) }) =
            pb::HostCommand::decode(command.request.clone())
    {
        let kind = Some(Command::PutTokenKey(blank_token_key()));
        command.request = pb::HostCommand { kind }.encode_to_vec().into();
        return Ok(entry.encode_to_vec().into());
    }
    Ok(row)
}
