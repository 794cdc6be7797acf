//! Prints an undo's plan, progress and result. With `-w json`, each line is an object.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use instar_config::logging::printable;
use serde_json::json;

use super::change::Change;
use super::derived::Derived;
use crate::failure::Failure;
use crate::output::{counted, line};

/// The changes of each kind that are listed, except in a dry run. Skipped keys are all listed.
const LISTED_CHANGES: u64 = 20;
const AGAIN: &str = "run the same command again to continue";

/// Why a key is not written.
#[derive(Clone, Copy)]
pub enum Skip {
    ChangedSince,
    ChangedAfterPlan,
    LeaseGone,
    TooLarge,
}

#[derive(Default)]
struct Counts {
    restore: u64,
    revert: u64,
    delete: u64,
    skipped: u64,
    /// Of those, the keys whose lease is gone.
    without_lease: u64,
    unchanged: u64,
    /// The keys that are left to modules.
    derived: u64,
    written: u64,
}

pub struct Report {
    is_json: bool,
    lists_all: bool,
    counts: Counts,
    modules: Derived,
    /// It is drawn only on a terminal.
    bar: ProgressBar,
}

fn bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(length).with_style(style).with_finish(ProgressFinish::AndClear)
}

impl Report {
    pub fn new(is_json: bool, lists_all: bool) -> Self {
        Self {
            is_json,
            lists_all,
            counts: Counts::default(),
            modules: Derived::default(),
            bar: bar(u64::MAX, "Planning: {pos} keys"),
        }
    }

    pub fn has_deletes(&self) -> bool {
        self.counts.delete > 0
    }

    fn changes(&self) -> u64 {
        self.counts.restore + self.counts.revert + self.counts.delete
    }

    fn list(&self, action: &str, change: &Change, reason: Option<String>) -> Result<(), Failure> {
        let key = STANDARD.encode(&change.key);
        let name = printable(&change.key);
        let text = match reason {
            reason if self.is_json => {
                json!({ "action": action, "key": key, "reason": reason }).to_string()
            }
            Some(reason) => format!("{action:<8} {name} ({reason})"),
            None => format!("{action:<8} {name}"),
        };
        self.bar.suspend(|| line(text))
    }

    pub fn change(&mut self, change: &Change) -> Result<(), Failure> {
        let (action, count) = match (&change.value, change.guard) {
            (None, _) => ("delete", &mut self.counts.delete),
            (Some(_), 0) => ("restore", &mut self.counts.restore),
            (Some(_), _) => ("revert", &mut self.counts.revert),
        };
        *count += 1;
        let is_listed = self.lists_all || *count <= LISTED_CHANGES;
        self.bar.inc(1);
        if is_listed { self.list(action, change, None) } else { Ok(()) }
    }

    pub fn skip(&mut self, change: &Change, why: Skip) -> Result<(), Failure> {
        self.counts.skipped += 1;
        self.counts.without_lease += u64::from(matches!(why, Skip::LeaseGone));
        self.bar.inc(1);
        let reason = match why {
            Skip::ChangedSince => "it has changed since".to_owned(),
            Skip::ChangedAfterPlan => "it has changed after the plan".to_owned(),
            Skip::LeaseGone => format!("its lease {:016x} is gone", change.lease),
            Skip::TooLarge => "it is too large for a request".to_owned(),
        };
        self.list("skip", change, Some(reason))
    }

    /// Counts a key that is left to a module.
    pub fn derived(&mut self, change: &Change, module: &str) -> Result<(), Failure> {
        self.counts.derived += 1;
        self.bar.inc(1);
        if !self.lists_all && self.counts.derived > LISTED_CHANGES {
            return Ok(());
        }
        self.list("leave", change, Some(format!("the module {module} derives it")))
    }

    pub fn set_modules(&mut self, modules: Derived) {
        self.modules = modules;
    }

    /// Says what happens to the data of the modules that are granted keys of the undo.
    fn explain_modules(&self) -> Result<(), Failure> {
        for (name, reaction) in &self.modules.0 {
            let effect = match reaction.keys.first() {
                Some(key) => format!(
                    "derives {} from these changes, such as {}; the undo leaves those keys to the \
                     module",
                    counted(reaction.keys.len() as u64, "key"),
                    printable(key)
                ),
                None => "is granted some of these keys, and may reject the writes".to_owned(),
            };
            line(format!(
                "The module {name} {effect}. Its private rows and timers are not restored."
            ))?;
            if reaction.is_incomplete {
                line(format!(
                    "The reaction of {name} could not be previewed. If it derives keys, leave them out \
                     with --prefix."
                ))?;
            }
        }
        Ok(())
    }

    /// Counts a key that already is as wanted.
    pub fn unchanged(&mut self) {
        self.counts.unchanged += 1;
        self.bar.inc(1);
    }

    pub fn planned(&self, transactions: u64) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        let Counts { restore, revert, delete, skipped, unchanged, derived, .. } = self.counts;
        if self.is_json {
            let mut plan = json!({
                "restore": restore, "revert": revert, "delete": delete, "skipped": skipped,
                "unchanged": unchanged, "transactions": transactions,
            });
            if !self.modules.0.is_empty() {
                plan["left_to_modules"] = derived.into();
                plan["modules"] = self.modules.0.keys().cloned().collect();
            }
            return line(json!({ "plan": plan }).to_string());
        }
        let mut others = format!("{skipped} skipped, {unchanged} already as wanted");
        if derived > 0 {
            others += &format!(", {derived} left to modules");
        }
        if transactions + skipped + unchanged + derived == 0 {
            return line("Nothing to undo: no key matches, now or then.");
        }
        if transactions == 0 {
            return line(format!("Nothing to undo: {others}."));
        }
        for (action, count) in [("restore", restore), ("revert", revert), ("delete", delete)] {
            if !self.lists_all && count > LISTED_CHANGES {
                let more = count - LISTED_CHANGES;
                line(format!("... and {more} more to {action}; --dry-run lists them all"))?;
            }
        }
        line(format!(
            "Plan: restore {}, revert {revert}, delete {delete}; {others}.",
            counted(restore, "key")
        ))?;
        self.explain_modules()?;
        if transactions > 1 {
            line(format!(
                "This undo is not atomic: clients see its {transactions} transactions one by one. If \
                 it is interrupted, {AGAIN}."
            ))?;
        }
        Ok(())
    }

    pub fn start_writing(&mut self) {
        self.bar = bar(self.changes(), "{pos}/{len} keys {wide_bar} {eta}");
    }

    pub fn postponed(&self, reason: &str) {
        self.bar.suspend(|| err_line!("Deleting keys first, because a put was refused: {reason}"));
    }

    pub fn wrote(&mut self, count: usize) {
        self.counts.written += count as u64;
        self.bar.inc(count as u64);
    }

    /// Fails if every key that needed a change was skipped. For one revision, a key that is as wanted
    /// was written by an earlier run.
    pub fn check_progress(&self, is_one_revision: bool) -> Result<(), Failure> {
        let Counts { written, skipped, unchanged, without_lease, .. } = self.counts;
        if skipped == 0 || written > 0 || is_one_revision && unchanged > 0 {
            return Ok(());
        }
        let hint = if without_lease > 0 {
            "--drop-lost-leases restores keys without their lease; they then never expire"
        } else {
            "to revert later changes too, use --to-rev with --only-key or --prefix"
        };
        Err(Failure::error(format!("nothing was undone: {} skipped", counted(skipped, "key")))
            .with_hint(hint))
    }

    pub fn written(&self, result: Result<(), Failure>) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        let Counts { written, skipped, .. } = self.counts;
        result.map_err(|failure| {
            let done = counted(written, "key");
            let all = self.changes();
            let advice = if failure.hint.is_empty() { "fix the cause" } else { &failure.hint };
            let hint = format!("{done} of {all} written; {advice}, then {AGAIN}");
            failure.with_hint(hint)
        })?;
        line(if self.is_json {
            json!({ "written": written, "skipped": skipped }).to_string()
        } else {
            format!("Done: {} written, {skipped} skipped.", counted(written, "key"))
        })
    }
}
