//! Prints what an import does. With `-w json`, it prints only the summary.

use std::cell::Cell;

use instar_config::logging::printable;
use serde_json::json;

use super::input::Entry;
use crate::failure::Failure;
use crate::output::{Format, Output, counted, line};

/// The keys that are listed for each reason not to write them. A dry run lists all.
const LISTED_KEYS: u64 = 20;

/// Fails unless the format is `simple` or `json`.
pub fn is_json(output: &Output) -> Result<bool, Failure> {
    match output.format {
        Format::Simple | Format::Json => Ok(output.format == Format::Json),
        format => Err(format.unsupported()),
    }
}

/// What an import does with a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Overwrite,
    Unchanged,
    KeepExisting,
    SkipLeased,
}

pub struct Report {
    is_json: bool,
    is_dry_run: bool,
    /// For each `Action`.
    counts: [Cell<u64>; 5],
}

impl Report {
    pub fn new(output: &Output, is_dry_run: bool) -> Result<Self, Failure> {
        Ok(Self { is_json: is_json(output)?, is_dry_run, counts: Default::default() })
    }

    pub fn count(&self, action: Action) -> u64 {
        self.counts[action as usize].get()
    }

    pub fn written(&self) -> u64 {
        self.count(Action::Create) + self.count(Action::Overwrite)
    }

    pub fn add(&self, entry: &Entry, action: Action) -> Result<(), Failure> {
        self.counts[action as usize].update(|count| count + 1);
        let is_listed = self.is_dry_run || self.count(action) <= LISTED_KEYS;
        let (verb, reason) = match action {
            _ if self.is_json => return Ok(()),
            Action::Create if self.is_dry_run => ("create", ""),
            Action::Overwrite if self.is_dry_run => ("overwrite", ""),
            Action::KeepExisting if is_listed => ("keep", " (it exists with another value)"),
            Action::SkipLeased if is_listed => ("skip", " (it had a lease)"),
            _ => return Ok(()),
        };
        line(format!("{verb:<9} {}{reason}", printable(&entry.key)))
    }

    pub fn summary(&self) -> Result<(), Failure> {
        let [created, overwritten, unchanged, kept, leased] = self.counts.each_ref().map(Cell::get);
        if self.is_json {
            let summary = json!({
                "dry_run": self.is_dry_run, "created": created, "overwritten": overwritten,
                "unchanged": unchanged, "kept": kept, "skipped_leased": leased,
            });
            return line(summary.to_string());
        }
        if leased > 0 {
            line(
                "Keys that had a lease are skipped. With --drop-leases they are imported, and never expire.",
            )?;
        }
        let verb = if self.is_dry_run { "Would import" } else { "Imported" };
        line(format!(
            "{verb} {}: {created} created, {overwritten} overwritten; {unchanged} unchanged, {kept} \
             kept, {leased} skipped.",
            counted(self.written(), "key")
        ))
    }
}
