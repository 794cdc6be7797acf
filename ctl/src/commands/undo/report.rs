//! Prints an undo's plan and result. With `-w json`, each line is an object.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instar_config::logging::printable;
use instar_plan::{Action, Plan, Words};
use serde_json::json;

use crate::commands::support::bulk::{self, LISTED_KEYS};
use crate::failure::Failure;
use crate::output::{counted, line};

pub struct Report {
    pub is_json: bool,
    pub lists_all: bool,
}

impl Report {
    /// Skipped keys are all listed.
    pub fn list(&self, plan: &mut Plan) -> Result<(), Failure> {
        let limit = |action| match action {
            Action::Keep => 0,
            Action::SkipChanged | Action::SkipLeaseGone => u64::MAX,
            _ if self.lists_all => u64::MAX,
            _ => LISTED_KEYS,
        };
        plan.list(limit, |item| {
            let (action, key) = (Words::UNDO.verb(item.action()), STANDARD.encode(&item.key));
            line(if self.is_json {
                json!({ "action": action, "key": key, "reason": item.reason() }).to_string()
            } else {
                Words::UNDO.line(item)
            })
        })?;
        if self.lists_all || self.is_json { Ok(()) } else { bulk::list_rest(plan, Words::UNDO) }
    }

    pub fn planned(&self, plan: &Plan, transactions: u64) -> Result<(), Failure> {
        let [restore, revert, delete, derived] =
            [Action::Create, Action::Update, Action::Delete, Action::Leave]
                .map(|action| plan.count(action));
        let (skipped, unchanged) =
            (plan.conflicts(), plan.count(Action::Unchanged) + plan.count(Action::Keep));
        if self.is_json {
            let mut summary = json!({
                "restore": restore, "revert": revert, "delete": delete, "skipped": skipped,
                "unchanged": unchanged, "transactions": transactions,
            });
            if !plan.modules.is_empty() {
                summary["left_to_modules"] = derived.into();
                summary["modules"] = plan.modules.keys().cloned().collect();
            }
            return line(json!({ "plan": summary }).to_string());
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
        line(format!(
            "Plan: restore {}, revert {revert}, delete {delete}; {others}.",
            counted(restore, "key")
        ))?;
        explain_modules(plan)
    }

    pub fn written(&self, plan: &Plan) -> Result<(), Failure> {
        let (written, skipped) = (plan.size.keys, plan.conflicts());
        line(if self.is_json {
            json!({ "written": written, "skipped": skipped }).to_string()
        } else {
            format!("Done: {} written, {skipped} skipped.", counted(written, "key"))
        })
    }
}

/// Says what happens to the data of the modules that are granted keys of the undo.
fn explain_modules(plan: &Plan) -> Result<(), Failure> {
    for (name, reaction) in &plan.modules {
        let effect = match reaction.keys.first() {
            Some(key) => format!(
                "derives {} from these changes, such as {}; the undo leaves those keys to the module",
                counted(reaction.keys.len() as u64, "key"),
                printable(key)
            ),
            None => "is granted some of these keys".to_owned(),
        };
        line(format!("The module {name} {effect}. Its private rows and timers are not restored."))?;
        if reaction.is_incomplete {
            line(format!(
                "The reaction of {name} could not be previewed. If it derives keys, leave them out with --prefix."
            ))?;
        }
    }
    Ok(())
}
