//! A compiled rule, and its checks. A check that fails returns the explanation.

use std::cell::OnceCell;

use common::quoted;
use expression::{Expression, Scope, from_json, null, strings, text};
use instar_sdk::context::Caller;
use instar_sdk::kv::{self, KeyValue};
use instar_sdk::{Operation, Rejection};
use regex::bytes::Regex;
use serde_json::Value;

use crate::schema::Schema;
use crate::{LazyCaller, Rules, document};

/// The variables of CEL expressions.
pub const VARIABLES: [&str; 6] = ["object", "oldObject", "key", "value", "user", "roles"];
/// The most keys that the host returns at once.
const READ_KEYS: u32 = 1_000;

pub struct Rule {
    pub name: String,
    pub prefix: Vec<u8>,
    pub message: Option<String>,
    pub warns: bool,
    pub except_roles: Vec<String>,
    pub schema: Option<Schema>,
    /// With its source.
    pub cel: Option<(Expression, String)>,
    pub regex: Option<Regex>,
    pub key_regex: Option<Regex>,
    pub is_immutable: bool,
    pub max_delete: Option<u32>,
}

/// A put, with what has been computed from it for earlier rules.
pub struct Put<'a> {
    rules: &'a Rules,
    caller: &'a LazyCaller,
    key: &'a [u8],
    value: &'a [u8],
    lease: i64,
    document: OnceCell<serde_json::Result<Value>>,
    /// With the reason why it lacks `object`, if it does.
    scope: OnceCell<(Scope<'a>, Option<serde_json::Error>)>,
}

impl<'a> Put<'a> {
    pub fn new(
        rules: &'a Rules,
        caller: &'a LazyCaller,
        key: &'a [u8],
        value: &'a [u8],
        lease: i64,
    ) -> Put<'a> {
        Put { rules, caller, key, value, lease, document: OnceCell::new(), scope: OnceCell::new() }
    }

    fn stored(&self) -> Result<Option<KeyValue>, String> {
        kv::get(self.key).map_err(|refusal| Rejection::from(refusal).message)
    }

    fn new_scope(&self) -> (Scope<'a>, Option<serde_json::Error>) {
        let Rules { functions, variables, .. } = self.rules;
        let (mut scope, mut invalid) = (functions.scope(), None);
        let user = || match LazyCaller::force(self.caller) {
            Caller::User(user) => (user.name.as_str(), user.roles.as_slice()),
            _ => ("", &[][..]),
        };
        for (name, fields) in variables.iter() {
            match name {
                "object" => match from_json(self.value, fields) {
                    Ok(object) => scope.set(name, object),
                    Err(error) => invalid = Some(error),
                },
                // If the read is refused, the variable is missing and the rule fails.
                "oldObject" => self.stored().into_iter().for_each(|stored| {
                    // The scope borrows from it. Parsing costs enough fuel to bound the leak.
                    let old = stored.and_then(|it| from_json(it.value.leak(), fields).ok());
                    scope.set(name, old.unwrap_or_else(null));
                }),
                "key" => scope.set(name, text(self.key)),
                "value" => scope.set(name, text(self.value)),
                "user" => scope.set(name, text(user().0.as_bytes())),
                "roles" => scope.set(name, strings(user().1)),
                _ => {}
            }
        }
        (scope, invalid)
    }
}

impl Rule {
    pub fn exempts(&self, caller: &LazyCaller) -> bool {
        self.except_roles.iter().any(|role| caller.has_role(role))
    }

    fn violated(&self, explanation: String) -> String {
        self.message.clone().unwrap_or(explanation)
    }

    /// The operator's message alone would be misleading if the check could not be made.
    fn undecided(&self, reason: String) -> String {
        self.message.as_ref().map(|message| format!("{message} ({reason})")).unwrap_or(reason)
    }

    pub fn check_put(&self, put: &Put<'_>) -> Result<(), String> {
        let not_json = |error| self.undecided(format!("the value is not JSON: {error}"));
        for (what, regex, text) in
            [("key", &self.key_regex, put.key), ("value", &self.regex, put.value)]
        {
            if let Some(regex) = regex.as_ref().filter(|regex| !regex.is_match(text)) {
                return Err(self.violated(format!("the {what} does not match {regex}")));
            }
        }
        if self.is_immutable {
            // The end of a lease would delete the key, and no module can prevent that.
            if put.lease != 0 {
                return Err(self.violated("an immutable key cannot have a lease".to_owned()));
            }
            if put.stored()?.is_some_and(|stored| stored.value != put.value) {
                return Err(self.immutable(put.key));
            }
        }
        if let Some(schema) = &self.schema {
            let document = put.document.get_or_init(|| document::parse(put.value));
            let document = document.as_ref().map_err(not_json)?;
            schema.validate(document).map_err(|violation| self.violated(violation))?;
        }
        let Some((expression, source)) = &self.cel else { return Ok(()) };
        let (scope, invalid) = put.scope.get_or_init(|| put.new_scope());
        match (expression.holds(scope), invalid) {
            (Ok(true), _) => Ok(()),
            (Ok(false), _) => Err(self.violated(format!("`{source}` is false"))),
            (Err(_), Some(error)) if expression.variables.get("object").is_some() => {
                Err(not_json(error))
            }
            (Err(why), _) => Err(self.undecided(why.to_string())),
        }
    }

    fn immutable(&self, key: &[u8]) -> String {
        self.violated(format!("{} is immutable", quoted(key)))
    }

    /// Checks all deletes of a request together, so that splitting a range does not avoid a limit.
    pub fn check_deletes(&self, operations: &[Operation]) -> Result<(), String> {
        let mut counted = 0;
        for operation in operations {
            let Operation::Delete { key, range_end } = operation else { continue };
            let single = || [key, &[0][..]].concat();
            let Some((start, end)) = self.covered(key, range_end.clone().unwrap_or_else(single))
            else {
                continue;
            };
            if self.is_immutable
                && let Some(first) = self.keys(&start, &end, 1)?.first()
            {
                return Err(self.immutable(&first.key));
            }
            if let (Some(limit), Some(_)) = (self.max_delete, range_end) {
                counted += self.count(start, &end, limit + 1 - counted)?;
                if counted > limit {
                    let explanation = format!("a request may delete at most {limit} keys by range");
                    return Err(self.violated(explanation));
                }
            }
        }
        Ok(())
    }

    /// The part of a range that lies under the rule's prefix. An empty end means no upper bound.
    fn covered(&self, start: &[u8], end: Vec<u8>) -> Option<(Vec<u8>, Vec<u8>)> {
        let start = start.max(&self.prefix).to_vec();
        let ends = [end, kv::behind(&self.prefix)];
        let end = ends.into_iter().filter(|end| !end.is_empty()).min().unwrap_or_default();
        (end.is_empty() || start < end).then_some((start, end))
    }

    /// Counts the keys of a range, up to `limit`.
    fn count(&self, mut start: Vec<u8>, end: &[u8], limit: u32) -> Result<u32, String> {
        let mut counted = 0;
        while counted < limit && (end.is_empty() || *start < *end) {
            let keys = self.keys(&start, end, (limit - counted).min(READ_KEYS))?;
            let Some(last) = keys.last() else { break };
            start = [&last.key, &[0][..]].concat();
            counted += keys.len() as u32;
        }
        Ok(counted)
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: u32) -> Result<Vec<KeyValue>, String> {
        kv::range_keys(start, end, limit).map_err(|_| {
            self.undecided("the range extends beyond a grant, so it cannot be checked".to_owned())
        })
    }
}
