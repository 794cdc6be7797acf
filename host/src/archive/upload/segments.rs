//! Finds the end of the archived log, and uploads the entries after it.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use instar_archive::envelope::write_field;
use instar_archive::{Chain, Kind, Object};
use instar_config::limits;
use instar_env::{RarePath, Runtime, thread};
use prost::Message;
use proto::instar::log::host_command::Kind as Command;
use proto::instar::log::{self as pb, entry::Payload};
use xxhash_rust::xxh3::xxh3_64;

use super::progress::Task;
use super::source::{BACKOFF_FACTOR, UploadError, Uploader, blank_token_key};
use crate::apply::{self, TokenKey};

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
    /// The log no longer has its last entry, or has another in its place.
    Lost(Object),
}

pub struct Segments {
    uploader: Arc<Uploader>,
    /// For the timeouts of requests to Raft.
    runtime: Runtime,
    /// The last segment of each of the newest chains.
    ends: BTreeMap<Chain, Object>,
    looked_up: Option<Instant>,
    /// The term in which this member leads, if it has made the last upload in it.
    uploaded_in: Option<u64>,
    /// Since when every lookup has found an end that this member cannot continue.
    lost_since: Option<Instant>,
    backoff: Duration,
}

impl Segments {
    pub fn new(uploader: Arc<Uploader>) -> io::Result<Self> {
        let (runtime, ends) = (Runtime::new()?, BTreeMap::new());
        Ok(Self {
            uploader,
            runtime,
            ends,
            looked_up: None,
            uploaded_in: None,
            lost_since: None,
            backoff: Duration::ZERO,
        })
    }

    /// The time until the next step. A member that has just started, or has become the leader,
    /// uploads without waiting for an interval.
    pub fn pause(&self) -> Duration {
        let Uploader { config, progress, .. } = &*self.uploader;
        match self.uploaded_in {
            _ if progress.is_failing(Task::Segments) => config.interval.max(self.backoff),
            None if self.looked_up.is_none() => config.interval.min(START_POLL),
            None if self.lost_since.is_none() => config.interval.min(LEADERSHIP_POLL),
            _ => config.interval,
        }
    }

    pub fn step(&mut self) -> Result<(), UploadError> {
        self.backoff = Duration::ZERO;
        self.try_step().inspect_err(|_| self.looked_up = None)
    }

    fn try_step(&mut self) -> Result<(), UploadError> {
        let uploader = self.uploader.clone();
        let (status, progress) = (&uploader.source.status, &uploader.progress);
        let intervals = |count: u32| uploader.config.interval.saturating_mul(count);
        let (term, known) = (status.leader.leads().then(|| status.leader.term()), progress.end());
        let is_archived = |end: &Object| end.end.index >= status.indices.applied();
        let is_recent = self.looked_up.is_some_and(|at| at.elapsed() < intervals(LOOKUP_INTERVALS));
        self.uploaded_in.take_if(|uploaded_in| Some(*uploaded_in) != term);
        if status.service.out_of_service().is_some()
            || known.as_ref().is_some_and(is_archived)
            || term.is_none() && (is_recent || progress.is_stopping())
        {
            return Ok(());
        }
        let Some(cluster) = self.cluster_directory(term.is_some())? else { return Ok(()) };
        let lost_since = self.lost_since.take().unwrap_or_else(Instant::now);
        let may_be_filled =
            !status.members.is_alone() && lost_since.elapsed() < intervals(GAP_INTERVALS);
        let end = match known.filter(|_| self.uploaded_in.take().is_some()) {
            Some(known) => End::Own(known),
            None => self.look_up(&cluster, term.is_some())?,
        };
        match end {
            End::Own(end) => {
                self.advance(&end);
                let is_due = term.is_some() || progress.log_lag() > intervals(FOLLOWER_INTERVALS);
                if is_due && !is_archived(&end) {
                    self.upload(&end.chain, end.end.index + 1)?;
                    if term.is_none() {
                        RarePath::ArchivedByFollower.reached();
                    }
                }
            }
            End::Ahead(end) => progress.set_archived(end.end.index),
            End::Lost(end) if term.is_none() || may_be_filled => {
                progress.set_archived(end.end.index);
                self.lost_since = Some(lost_since);
                return Ok(());
            }
            End::Lost(end) => {
                let start = self.start_chain(cluster)?.end;
                RarePath::ArchiveGap.reached();
                progress.report_gap(format!("it lacks the log between {} and {start}", end.end));
            }
            End::None if term.is_some() => drop(self.start_chain(cluster)?),
            End::None => {}
        }
        self.uploaded_in = term;
        Ok(())
    }

    /// Backups have no token key, so its hash tells a restored cluster from its ancestor. A leader
    /// creates the key if there is none.
    fn cluster_directory(&self, leads: bool) -> Result<Option<String>, UploadError> {
        let source = &self.uploader.source;
        if leads && apply::token_key(&*source.views.latest())?.is_none() {
            let key = pb::PutTokenKey { key: rand::random::<TokenKey>().to_vec().into() };
            self.runtime.block_on(source.handle.propose_for_host(Command::PutTokenKey(key)))?;
        }
        Ok(apply::token_key(&*source.views.latest())?.map(|key| {
            let hash = digest(&SHA256, &[b"instar archive", &key[..]].concat());
            let hash = String::from_iter(hash.as_ref()[..4].iter().map(|it| format!("{it:02x}")));
            format!("{:016x}-{hash}", source.identity.cluster_id)
        }))
    }

    fn look_up(&mut self, cluster: &str, leads: bool) -> Result<End, UploadError> {
        self.list(cluster)?;
        self.looked_up = Some(Instant::now());
        let source = &self.uploader.source;
        if leads {
            // Afterwards this member has applied every entry of its log that was listed.
            self.runtime.block_on(source.handle.read_index())?;
        }
        let mut ends = Vec::from_iter(self.ends.values().cloned());
        ends.sort_by_key(|end| end.end.index);
        let latest = ends.last().cloned();
        // `--force-new-cluster` can drop archived entries. Their chain is then another log's.
        for end in ends.into_iter().rev() {
            let (index, Kind::Segment { checksum, .. }) = (end.end.index, end.kind) else {
                continue;
            };
            if index > source.status.indices.applied() {
                if leads {
                    continue;
                }
                return Ok(End::Ahead(end));
            }
            match self.rows(index, index)?.first() {
                Some(row) if xxh3_64(row) == checksum => return Ok(End::Own(end)),
                Some(_) => {}
                None => return Ok(End::Lost(end)),
            }
        }
        Ok(latest.map_or(End::None, End::Lost))
    }

    /// Updates `ends`. Of a known chain, only the new segments are listed.
    fn list(&mut self, cluster: &str) -> Result<(), UploadError> {
        let store = &self.uploader.store;
        let chains = store.directories(cluster)?;
        let mut chains = Vec::from_iter(chains.iter().filter_map(|it| Chain::parse(cluster, it)));
        chains.sort();
        let mut ends = BTreeMap::new();
        while ends.len() < limits::ARCHIVE_CHAINS
            && let Some(chain) = chains.pop()
        {
            let known = self.ends.get(&chain);
            let listed = store.list(&format!("{chain}/log"), known)?;
            let end = listed.into_iter().chain(known.cloned()).max_by_key(|it| it.end.index);
            ends.extend(end.map(|end| (chain, end)));
        }
        self.ends = ends;
        Ok(())
    }

    /// A chain starts with a segment of the newest entries, so that it has an end to look up.
    fn start_chain(&mut self, cluster: String) -> Result<Object, UploadError> {
        let source = &self.uploader.source;
        let number = self.ends.keys().next_back().map_or(0, |last| last.number).saturating_add(1);
        let chain = Chain { cluster, number, member_id: source.identity.member_id };
        self.upload(&chain, source.status.indices.applied())
    }

    /// Uploads the entries from `first` to the last applied one.
    fn upload(&mut self, chain: &Chain, first: u64) -> Result<Object, UploadError> {
        let state = self.uploader.source.views.latest().applied_state().clone();
        let last = state.applied_index();
        let checksum = xxh3_64(self.rows(last, last)?.first().ok_or_else(|| purged(last))?);
        let segment = self.uploader.name(chain, Kind::Segment { first, checksum }, &state);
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
            }
            sink.write_all(&state.digest.to_le_bytes())
        });
        self.backoff = began.elapsed() * BACKOFF_FACTOR;
        self.uploader.put(&segment, &content?)?;
        self.backoff = Duration::ZERO;
        self.advance(&segment);
        Ok(segment)
    }

    fn advance(&mut self, end: &Object) {
        // Its last entry stays in the log, for the next lookup.
        self.uploader.source.status.indices.keep_for_archive(end.end.index);
        self.uploader.progress.set_end(end);
        self.ends.insert(end.chain.clone(), end.clone());
    }

    /// The first entries of an applied range, as they are archived. Empty if `first` is purged.
    fn rows(&self, first: u64, last: u64) -> io::Result<Vec<Bytes>> {
        let source = &self.uploader.source;
        for _ in 0..DISK_PAUSES {
            let rows = source.log.read(first..last + 1, limits::FILE_WRITE_BYTES);
            let rows = rows.map_err(io::Error::other)?;
            if rows.first().is_some_and(|(index, _)| *index == first) {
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
