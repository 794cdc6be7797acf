//! A compiled rule, and its checks. A check that fails returns the explanation.

use std::cell::OnceCell;

use common::quoted;
use expression::{Expression, Scope, from_json, null, strings, text};
use instar_sdk::Rejection;
use instar_sdk::context::Caller;
use instar_sdk::kv::{self, KeyValue};
use regex::bytes::Regex;
use serde_json::Value;

use crate::schema::Schema;
use crate::{LazyCaller, Request, Rules, document};

/// The variables of CEL expressions.
pub const VARIABLES: [&str; 6] = ["object", "oldObject", "key", "value", "user", "roles"];
/// Those of `cel_delete`.
pub const DELETE_VARIABLES: [&str; 5] = ["oldObject", "key", "value", "user", "roles"];

pub struct Rule {
    pub name: String,
    pub prefix: Vec<u8>,
    pub message: Option<String>,
    pub warns: bool,
    pub except_roles: Vec<String>,
    pub schema: Option<Schema>,
    /// With its source.
    pub cel: Option<(Expression, String)>,
    pub cel_delete: Option<(Expression, String)>,
    pub regex: Option<Regex>,
    pub key_regex: Option<Regex>,
    pub is_immutable: bool,
    pub max_delete: Option<u32>,
}

/// A put, with what has been computed from it for earlier rules.
pub struct Put<'a> {
    request: Request<'a>,
    key: &'a [u8],
    value: &'a [u8],
    lease: i64,
    /// Whether it stands for a key that exists, which no request is writing.
    is_stored: bool,
    document: OnceCell<serde_json::Result<Value>>,
    /// With the reason why it lacks `object`, if it does.
    scope: OnceCell<(Scope<'a>, Option<serde_json::Error>)>,
}

impl<'a> Put<'a> {
    pub fn new(request: Request<'a>, key: &'a [u8], value: &'a [u8], lease: i64) -> Put<'a> {
        let (document, scope) = (OnceCell::new(), OnceCell::new());
        Put { request, key, value, lease, is_stored: false, document, scope }
    }

    pub fn of_stored(request: Request<'a>, stored: &'a KeyValue) -> Put<'a> {
        Put { is_stored: true, ..Put::new(request, &stored.key, &stored.value, stored.lease) }
    }

    fn stored(&self) -> Result<Option<KeyValue>, String> {
        kv::get(self.key).map_err(|refusal| Rejection::from(refusal).message)
    }

    fn new_scope(&self) -> (Scope<'a>, Option<serde_json::Error>) {
        let Rules { functions, variables, .. } = self.request.rules;
        let (mut scope, mut invalid) = (functions.scope(), None);
        for (name, fields) in variables.iter() {
            match name {
                "object" => match from_json(self.value, fields) {
                    Ok(object) => scope.set(name, object),
                    Err(error) => invalid = Some(error),
                },
                "oldObject" if self.is_stored => {}
                // If the read is refused, the variable is missing and the rule fails.
                "oldObject" => self.stored().into_iter().for_each(|stored| {
                    // The scope borrows from it. Parsing costs enough fuel to bound the leak.
                    let old = stored.and_then(|it| from_json(it.value.leak(), fields).ok());
                    scope.set(name, old.unwrap_or_else(null));
                }),
                _ => set_common(&mut scope, name, self.request.caller, self.key, self.value),
            }
        }
        (scope, invalid)
    }
}

impl Rule {
    pub fn exempts(&self, caller: &LazyCaller) -> bool {
        self.except_roles.iter().any(|role| caller.has_role(role))
    }

    pub fn violated(&self, explanation: String) -> String {
        self.message.clone().unwrap_or(explanation)
    }

    /// The operator's message alone would be misleading if the check could not be made.
    pub fn undecided(&self, reason: String) -> String {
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
        if put.lease != 0 {
            self.check_lease(put)?;
        }
        if self.is_immutable
            && !put.is_stored
            && put.stored()?.is_some_and(|stored| stored.value != put.value)
        {
            return Err(self.immutable(put.key));
        }
        if let Some(schema) = &self.schema {
            let document = put.document.get_or_init(|| document::parse(put.value));
            let document = document.as_ref().map_err(not_json)?;
            schema.validate(document).map_err(|violation| self.violated(violation))?;
        }
        let Some((expression, source)) = &self.cel else { return Ok(()) };
        if put.is_stored && self.needs_request() {
            return Ok(());
        }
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

    /// No module can keep a lease from expiring, so a put with a lease is also a later delete.
    fn check_lease(&self, put: &Put<'_>) -> Result<(), String> {
        if self.is_immutable {
            return Err(self.violated("an immutable key cannot have a lease".to_owned()));
        }
        if put.is_stored {
            return Ok(());
        }
        // A key that is created with a lease, such as a lock, is meant to expire.
        if self.max_delete.is_some() && put.stored()?.is_some_and(|stored| stored.lease == 0) {
            let key = quoted(put.key);
            let explanation = format!("{key} cannot get a lease, whose end would avoid max_delete");
            return Err(self.violated(explanation));
        }
        self.check_delete(put.request, put.key, put.value)
            .map_err(|why| format!("{why}, so the key cannot have a lease"))
    }

    pub fn immutable(&self, key: &[u8]) -> String {
        self.violated(format!("{} is immutable", quoted(key)))
    }

    /// Whether its `cel` depends on a request, and so cannot be evaluated for a stored key.
    pub fn needs_request(&self) -> bool {
        let reads = |expression: &Expression| {
            ["oldObject", "user", "roles"]
                .iter()
                .any(|name| expression.variables.get(name).is_some())
        };
        self.cel.as_ref().is_some_and(|(expression, _)| reads(expression))
    }

    /// Evaluates `cel_delete` for a key with this value.
    pub fn check_delete(
        &self,
        request: Request<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), String> {
        let Some((expression, source)) = &self.cel_delete else { return Ok(()) };
        let mut scope = request.rules.functions.scope();
        for (name, fields) in expression.variables.iter() {
            match name {
                "oldObject" => scope.set(name, from_json(value, fields).unwrap_or_else(|_| null())),
                _ => set_common(&mut scope, name, request.caller, key, value),
            }
        }
        let key = quoted(key);
        match expression.holds(&scope) {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(self.violated(format!("{key} cannot be deleted: `{source}` is false")))
            }
            Err(why) => Err(self.undecided(format!("{key} cannot be deleted: {why}"))),
        }
    }
}

/// Sets a variable that puts and deletes share, if `name` is one.
fn set_common<'a>(
    scope: &mut Scope<'a>,
    name: &str,
    caller: &'a LazyCaller,
    key: &'a [u8],
    value: &'a [u8],
) {
    let user = || match LazyCaller::force(caller) {
        Caller::User(user) => (user.name.as_str(), user.roles.as_slice()),
        _ => ("", &[][..]),
    };
    match name {
        "key" => scope.set(name, text(key)),
        "value" => scope.set(name, text(value)),
        "user" => scope.set(name, text(user().0.as_bytes())),
        "roles" => scope.set(name, strings(user().1)),
        _ => {}
    }
}
