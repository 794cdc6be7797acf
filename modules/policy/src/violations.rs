//! The query `violations`, which checks the keys that exist. Its cursor is the last key that was
//! read.

use common::{Budget, Bytes, PAGE_BYTES, quoted};
use instar_sdk::{Code, Page, Rejection};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::deletes::READ_VALUES;
use crate::rule::{Put, Rule};
use crate::{EXPLANATION_CHARS, Request};

/// The longest cursor that the host accepts. A page does not end after a longer key.
const CURSOR_BYTES: usize = 64 << 10;
/// The reported part of a key.
const KEY_BYTES: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    #[serde(default)]
    prefix: String,
    rule: Option<String>,
}

#[derive(Serialize)]
struct Report<'a> {
    violations: Vec<Box<RawValue>>,
    checked: u64,
    /// The rules whose `cel` was not evaluated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped_cel: Vec<&'a str>,
}

#[derive(Serialize)]
struct Violation<'a> {
    key: Bytes<'a>,
    mod_revision: u64,
    rule: &'a str,
    message: String,
}

pub fn page(request: Request<'_>, selection: &Selection, cursor: &[u8]) -> Result<Page, Rejection> {
    let rules = selected(&request.rules.rules, selection)?;
    let skipped = rules.iter().filter(|rule| rule.needs_request());
    let skipped_cel = skipped.map(|rule| rule.name.as_str()).collect();
    let mut report = Report { violations: Vec::new(), checked: 0, skipped_cel };
    let (budget, mut bytes) = (Budget::start(), 0);
    for prefix in ranges(&rules, selection.prefix.as_bytes()) {
        for stored in common::values(prefix, cursor, READ_VALUES) {
            let stored = stored.map_err(|_| not_granted(prefix))?;
            let put = Put::of_stored(request, &stored);
            for rule in rules.iter().filter(|rule| stored.key.starts_with(&rule.prefix)) {
                let Err(explanation) = rule.check_put(&put) else { continue };
                let violation = to_raw_value(&Violation {
                    key: Bytes(&stored.key[..stored.key.len().min(KEY_BYTES)]),
                    mod_revision: stored.mod_revision,
                    rule: &rule.name,
                    message: format!("{explanation:.EXPLANATION_CHARS$}"),
                })?;
                bytes += violation.get().len() + 1;
                report.violations.push(violation);
            }
            report.checked += 1;
            if (bytes >= PAGE_BYTES || budget.is_used()) && stored.key.len() <= CURSOR_BYTES {
                return Ok(Page::json(&report)?.with_next(&stored.key[..]));
            }
        }
    }
    Page::json(&report)
}

/// The selected rules that a stored key can break.
fn selected<'a>(all: &'a [Rule], selection: &Selection) -> Result<Vec<&'a Rule>, Rejection> {
    let is_named = |rule: &&Rule| selection.rule.as_ref().is_none_or(|name| *name == rule.name);
    if !all.iter().any(|rule| is_named(&rule)) {
        let name = quoted(selection.rule.as_deref().unwrap_or_default().as_bytes());
        return Err(Rejection::new(Code::NotFound, format!("there is no rule {name}")));
    }
    let checks_keys = |rule: &&Rule| {
        let has_pattern = rule.regex.is_some() || rule.key_regex.is_some();
        has_pattern || rule.schema.is_some() || rule.cel.is_some() || rule.is_immutable
    };
    Ok(all.iter().filter(is_named).filter(checks_keys).collect())
}

/// The prefixes under `within` that the rules cover, in order, and none under another.
fn ranges<'a>(rules: &[&'a Rule], within: &'a [u8]) -> Vec<&'a [u8]> {
    let narrower = |rule: &&'a Rule| {
        if rule.prefix.starts_with(within) {
            Some(&rule.prefix[..])
        } else {
            within.starts_with(&rule.prefix).then_some(within)
        }
    };
    let mut prefixes: Vec<_> = rules.iter().filter_map(narrower).collect();
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}

fn not_granted(prefix: &[u8]) -> Rejection {
    let prefix = quoted(prefix);
    let message =
        format!("a rule covers {prefix}, which is more than a grant: pass a granted `prefix`");
    Rejection::invalid_argument(message)
}
