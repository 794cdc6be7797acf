//! Runs the modules' `react` hooks on a request's changes, and adds their writes to the request.
//!
//! To a module, each page of a large request looks like a request of its own: it has the full fuel,
//! and reads see the earlier pages' changes and the module's reactions to them. All keys are
//! nevertheless written in one revision. A module that fails on a page gets no further ones.
//!
//! The private rows of several pages go to a file. Keys, timers and leases stay in memory until the entry ends,
//! so they are limited by the memory that the entry names. A reaction past that limit is not the module's failure.
//!
//! If a request is applied without all of a module's reaction, the entry records that (`missed`).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{Fault, Hook, KeyValue, LocalFailure, Rejection, TouchedKey, Written};
use instar_storage::RowPages;

use super::active::ActiveModule;
use super::changes::{Changed, Changes, Page};
use super::draft::Checkpoint;
use super::entry::{EntryContext, Stop};
use super::kv_access::{self, AddedKeys, KeyWrites};
use super::leases::{self, Writer};
use super::reader::{BeforePage, ReadMode};
use super::touched::Touched;
use crate::command::{RESOURCE_EXHAUSTED, reject};
use crate::limits::{self, ENTRY_WRITE_BYTES, MODULE_REACTION_BYTES};

/// The keys and values that all modules write for one request. The machine applies them in one entry,
/// together with the request.
const KEY_BYTES: usize = ENTRY_WRITE_BYTES as usize / 2;

/// The writes of all `react` hooks for one request.
#[derive(Default)]
pub(super) struct Reactions<'a> {
    all: Vec<Reaction<'a>>,
    /// Whether their rows and timers are in the draft already, for later pages to read.
    are_stored: bool,
    /// The revision of the changes.
    revision: u64,
    /// An estimate of the memory that applying them takes.
    memory_bytes: u64,
}

/// What one module has written for the pages so far.
struct Reaction<'a> {
    module: &'a ActiveModule,
    keys: Arc<KeyWrites>,
    granted: Vec<(i64, u32)>,
    /// The rows and timers of each page. If the request has several pages, their rows are in `rows` instead.
    stored: Vec<Written>,
    rows: RowPages,
    bytes: usize,
    /// The part of `bytes` that is in `keys`.
    key_bytes: usize,
    has_failed: bool,
}

/// Whether a module's write leaves a key as the request does.
fn is_same(write: Option<&(Bytes, i64)>, current: Option<&KeyValue>) -> bool {
    write.map(|(value, lease)| (value, *lease)) == current.map(|it| (&it.value, it.lease))
}

/// The changes that a page is a part of.
#[derive(Clone, Copy)]
struct Whole<'a> {
    changes: &'a Arc<Touched>,
    /// The page's first key.
    from: &'a Bytes,
}

/// Logs that leases end without a module's reaction, where a client request would be rejected.
pub(super) fn log_missed_reaction(rejection: &Rejection) {
    tracing::warn!(reason = rejection.message, "leases ended without a module's reaction");
}

impl<'a> Reactions<'a> {
    /// `revision` is the one before the changes.
    pub fn to(
        entry: &mut EntryContext<'a, '_>,
        changed: Changed,
        revision: u64,
    ) -> Result<Self, Stop> {
        let mut reactions = Reactions { revision: revision + 1, ..Reactions::default() };
        match changed {
            Changed::Nothing => {}
            Changed::OnePage(page) => reactions.add_page(entry, &page, None, revision)?,
            Changed::Pages { changes, keys_per_page } => {
                match reactions.add_pages(entry, &changes, keys_per_page, revision) {
                    Err(Stop::Rejected(it)) if entry.ends_leases => {
                        log_missed_reaction(&it);
                        let reacting = entry.modules.reacting();
                        for module in
                            reacting.filter(|it| changes.keys.keys().any(|key| it.covers(&key)))
                        {
                            entry.miss_reaction(module, reactions.revision);
                        }
                    }
                    result => result?,
                }
            }
        }
        Ok(reactions)
    }

    fn add_pages(
        &mut self,
        entry: &mut EntryContext<'a, '_>,
        changes: &Changes,
        keys_per_page: usize,
        revision: u64,
    ) -> Result<(), Stop> {
        self.are_stored = true;
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let page = changes.page(entry, &from, keys_per_page)?;
            entry.renew_fuel();
            self.add_page(
                entry,
                &page,
                Some(Whole { changes: &changes.keys, from: &from }),
                revision,
            )?;
            assert!(page.next.as_ref().is_none_or(|next| *next > from), "every page has a change");
            next = page.next;
        }
        debug_assert!(
            self.all
                .iter()
                .flat_map(|it| it.keys.keys())
                .all(|key| changes.keys.get(key).is_none()),
            "no reaction writes a key that the request changes"
        );
        Ok(())
    }

    /// `whole` is set if the page is one of several.
    fn add_page(
        &mut self,
        entry: &mut EntryContext<'a, '_>,
        page: &Page,
        whole: Option<Whole<'_>>,
        revision: u64,
    ) -> Result<(), Stop> {
        let modules = entry.modules;
        for module in modules.reacting() {
            let covered = page.events.values().filter(|change| module.covers(&change.key));
            let visible: Vec<TouchedKey> = covered.cloned().collect();
            if visible.is_empty() {
                continue;
            }
            let at = self.position(module);
            let own = &self.all[at];
            if own.has_failed {
                continue;
            }
            let mode = match whole {
                None => ReadMode::Before(Some(page.events.clone())),
                Some(Whole { changes, from }) => ReadMode::Page(BeforePage {
                    changes: changes.clone(),
                    from: from.clone(),
                    revision,
                    written: own.keys.clone(),
                }),
            };
            let may_repeat = entry.rules().allows_repeated_writes;
            let check = |written: &Written| self.check(own, page, written, may_repeat);
            let result = entry.run_checked(module, Hook::React(&visible), revision, mode, check);
            // `react` cannot reject, but the machine can reject one of its reads.
            let written = result.and_then(|it| Ok(it.reply.map(|_| it.written)?));
            match written.and_then(|it| self.claim_memory(entry, module, &it).map(|()| it)) {
                Ok(mut written) => {
                    // The check has shown that these only repeat the request's writes.
                    written.keys.retain(|key, _| !page.events.contains_key(key));
                    self.all[at].add(entry, written, whole.map(|it| &**it.changes))?;
                }
                Err(Stop::Rejected(rejection)) if entry.ends_leases || module.is_optional() => {
                    if entry.ends_leases {
                        log_missed_reaction(&rejection);
                    }
                    entry.miss_reaction(module, self.revision);
                    self.all[at].has_failed = true;
                }
                Err(stop) => return Err(stop),
            }
        }
        Ok(())
    }

    /// Rejects the writes for one of several pages if the smallest member could not hold them.
    fn claim_memory(
        &mut self,
        entry: &EntryContext<'_, '_>,
        module: &ActiveModule,
        written: &Written,
    ) -> Result<(), Stop> {
        let Some(least_mib) = entry.least_memory_mib.filter(|_| self.are_stored) else {
            return Ok(());
        };
        let writes = written.keys.len() + written.timers.len() + written.granted.len();
        let needed_bytes = self.memory_bytes
            + writes as u64 * limits::REACTION_WRITE_BYTES
            + (written.key_bytes() + written.timer_bytes()) as u64 * limits::REACTION_COPIES;
        if needed_bytes <= (u64::from(least_mib.get()) << 20) / limits::REACTION_MEMORY_DIVISOR {
            self.memory_bytes = needed_bytes;
            return Ok(());
        }
        let message = format!(
            "the module {:?} writes too much in reaction to this request for the smallest member, \
             which has {least_mib} MiB of memory: change fewer keys at once, as `instarctl del \
             --prefix --paged` does, or add memory",
            module.name()
        );
        module.code.log_error(entry.index, &message);
        Err(reject(RESOURCE_EXHAUSTED, message).into())
    }

    /// The position of a module's reaction, which is added if it has none.
    fn position(&mut self, module: &'a ActiveModule) -> usize {
        if let Some(position) = self.all.iter().position(|it| std::ptr::eq(it.module, module)) {
            return position;
        }
        self.all.push(Reaction {
            module,
            keys: Arc::default(),
            granted: Vec::new(),
            stored: Vec::new(),
            rows: RowPages::default(),
            bytes: 0,
            key_bytes: 0,
            has_failed: false,
        });
        self.all.len() - 1
    }

    fn check(
        &self,
        own: &Reaction<'_>,
        page: &Page,
        written: &Written,
        may_repeat: bool,
    ) -> Result<(), Fault> {
        let others = || self.all.iter().filter(|it| !std::ptr::eq(it.module, own.module));
        let is_taken = |(key, write): (&Bytes, &Option<(Bytes, i64)>)| match page.events.get(key) {
            Some(event) => !may_repeat || !is_same(write.as_ref(), event.current.as_ref()),
            None => others().any(|it| it.keys.contains_key(key)),
        };
        if written.keys.iter().any(is_taken) {
            return Err(Fault::new("it wrote a key that the entry itself writes"));
        }
        // Earlier environments have one page, and no such limit.
        let earlier: usize = self.all.iter().map(|it| it.key_bytes).sum();
        if self.are_stored && earlier + written.key_bytes() > KEY_BYTES {
            let reason =
                format!("modules wrote more than {KEY_BYTES} bytes of keys for one request");
            return Err(Fault::new(reason));
        }
        if own.bytes + written.bytes() <= MODULE_REACTION_BYTES {
            Ok(())
        } else {
            Err(Fault::new(format!(
                "it wrote more than {MODULE_REACTION_BYTES} bytes for one request"
            )))
        }
    }

    /// Adds the writes to a request that began at `before`, and has given the response `body`.
    pub fn apply(
        self,
        entry: &mut EntryContext<'a, '_>,
        request: &Bytes,
        before: Checkpoint,
        body: Bytes,
    ) -> Result<Bytes, Stop> {
        if !self.all.iter().any(Reaction::needs_machine) {
            if !self.are_stored {
                for reaction in self.all {
                    for written in reaction.stored {
                        entry.store(reaction.module, written)?;
                    }
                }
            }
            return Ok(body);
        }
        let isolates_modules = entry.rules().isolates_reactions;
        let mut attempt = |reactions: &[&Reaction<'a>]| {
            entry.draft.roll_back(before)?;
            match apply_with(entry, request, reactions, self.revision) {
                Err(Stop::RejectedByMachine(rejection)) if entry.ends_leases => {
                    log_missed_reaction(&rejection);
                    Ok(None)
                }
                result => result.map(Some),
            }
        };
        if let Some(body) = attempt(&self.all.iter().collect::<Vec<_>>())? {
            return Ok(body);
        }
        // The leases end regardless. One module's mistake must not cost the others their writes.
        if isolates_modules && self.all.len() > 1 {
            let mut accepted = Vec::new();
            for reaction in &self.all {
                if !reaction.needs_machine() || attempt(&[reaction])?.is_some() {
                    accepted.push(reaction);
                }
            }
            if let Some(body) = attempt(&accepted)? {
                let is_accepted = |one| accepted.iter().any(|it| std::ptr::eq(*it, one));
                for reaction in self.all.iter().filter(|it| !is_accepted(*it)) {
                    entry.miss_reaction(reaction.module, self.revision);
                }
                return Ok(body);
            }
        }
        for reaction in self.all.iter().filter(|it| it.needs_machine() || it.bytes > 0) {
            entry.miss_reaction(reaction.module, self.revision);
        }
        entry.draft.roll_back(before)?;
        entry.run_machine(request.clone())
    }
}

impl Reaction<'_> {
    fn needs_machine(&self) -> bool {
        !self.keys.is_empty() || !self.granted.is_empty()
    }

    /// Adds the writes for one page. If there are several, `changes` has the changes of all.
    fn add(
        &mut self,
        entry: &mut EntryContext<'_, '_>,
        mut written: Written,
        changes: Option<&Touched>,
    ) -> Result<(), Stop> {
        self.bytes += written.bytes();
        self.key_bytes += written.key_bytes();
        self.granted.append(&mut written.granted);
        let keys = Arc::make_mut(&mut self.keys);
        let mut lost = None;
        for (key, value) in std::mem::take(&mut written.keys) {
            // The module cannot know the keys of other pages, so writing one is not its fault.
            match changes.and_then(|changes| changes.get(&key)) {
                None => drop(keys.insert(key, value)),
                Some(current) if is_same(value.as_ref(), current) => {}
                Some(_) => lost = Some(key),
            }
        }
        if let Some(key) = lost {
            let key = key.escape_ascii();
            let text =
                format!("dropped writes to keys that the request changes, such as \"{key}\"");
            self.module.code.log_error(entry.index, &text);
        }
        if changes.is_some() {
            self.store_page(entry, written.clone())?;
            let (number, rows) = (self.stored.len() as u32, std::mem::take(&mut written.rows));
            self.rows.insert(number, rows, entry.draft.tables()?.base().budget());
        }
        self.stored.push(written);
        Ok(())
    }

    /// Writes the rows and timers of one page among several. All pages together may not fit in memory.
    fn store_page(&self, entry: &mut EntryContext<'_, '_>, written: Written) -> Result<(), Stop> {
        let (rows, bytes) = (written.rows.len(), written.bytes());
        entry.store(self.module, written)?;
        entry.draft.overlay()?.count_bulk_writes(rows, bytes);
        Ok(())
    }

    /// Writes the rows and timers of all pages, to a draft that has none of them.
    fn store_all(&self, entry: &mut EntryContext<'_, '_>) -> Result<(), Stop> {
        for (number, written) in (0..).zip(&self.stored) {
            let rows = self.rows.get(number)?;
            if rows.is_empty() {
                entry.store(self.module, written.clone())?;
            } else {
                self.store_page(entry, Written { rows, ..written.clone() })?;
            }
        }
        Ok(())
    }

    /// Grants the leases, and returns those that the machine rejected. Under `NOSPACE` it rejects
    /// all, but the request may be a delete, which must succeed.
    fn grant_leases(&self, entry: &mut EntryContext<'_, '_>) -> Result<BTreeSet<i64>, Stop> {
        let mut rejected = BTreeSet::new();
        for (id, ttl_s) in &self.granted {
            let before = entry.draft.checkpoint()?;
            match leases::grant(entry, *id, *ttl_s) {
                Err(Stop::RejectedByMachine(Rejection { message, .. }))
                    if entry.rules().isolates_reactions =>
                {
                    entry.draft.roll_back(before)?;
                    let text = format!("dropped a lease of `react`, and its keys: {message}");
                    self.module.code.log_error(entry.index, &text);
                    rejected.insert(*id);
                }
                result => result?,
            }
        }
        Ok(rejected)
    }
}

/// Applies a request, whose changes have `revision`, together with these reactions.
fn apply_with<'a>(
    entry: &mut EntryContext<'a, '_>,
    request: &Bytes,
    reactions: &[&Reaction<'a>],
    revision: u64,
) -> Result<Bytes, Stop> {
    let mut added = AddedKeys::new();
    let mut attached = Vec::new();
    for reaction in reactions {
        let rejected = reaction.grant_leases(entry)?;
        if !rejected.is_empty() {
            entry.miss_reaction(reaction.module, revision);
        }
        attached.extend(leases::attach(entry, &reaction.keys, Writer::Reaction(reaction.module))?);
        let kept = reaction
            .keys
            .iter()
            .filter(|(_, value)| value.as_ref().is_none_or(|(_, lease)| !rejected.contains(lease)));
        added.extend(kept);
    }
    let body = entry.run_machine(kv_access::with_also(request, &added, &attached))?;
    if entry.ends_leases {
        log_dropped_puts(entry, &added)?;
    }
    for reaction in reactions {
        reaction.store_all(entry)?;
    }
    Ok(body)
}

/// Logs the puts that the machine skipped, because their lease ended in this very entry.
fn log_dropped_puts(entry: &EntryContext<'_, '_>, added: &AddedKeys<'_>) -> Result<(), Stop> {
    let outcome = entry.draft.steps.last().ok_or(LocalFailure::Broken)?;
    let written = Touched::of(entry.draft.tables()?, outcome)?;
    let is_written = |key: &Bytes| written.get(key).flatten().is_some();
    let mut dropped = added.iter().filter_map(|(key, put)| Some((key, put.as_ref()?.1)));
    if let Some((key, lease)) = dropped.find(|(key, lease)| *lease != 0 && !is_written(key)) {
        tracing::warn!(
            key = %key.escape_ascii(),
            lease = format!("{lease:016x}"),
            "dropped a module's put, and any others with an expired or revoked lease"
        );
    }
    Ok(())
}
