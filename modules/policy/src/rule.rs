//! A compiled rule, and its checks. A check that fails returns the explanation.

use std::borrow::Cow;
use std::cell::OnceCell;

use common::kubernetes::{Format, Object, Unreadable};
use common::quoted;
use expression::{Datum, Expression, Fields, Scope, from_json, null, strings, text};
use instar_sdk::Rejection;
use instar_sdk::context::Caller;
use instar_sdk::kv::{self, KeyValue};
use regex::bytes::Regex;
use serde_json::Value;

use crate::schema::Schema;
use crate::{ByFormat, LazyCaller, Request, Rules, document};

/// The variables of CEL expressions.
pub const VARIABLES: [&str; 6] = ["object", "oldObject", "key", "value", "user", "roles"];
/// The variables of `cel_delete` expressions.
pub const DELETE_VARIABLES: [&str; 5] = ["oldObject", "key", "value", "user", "roles"];

pub struct Rule {
    pub name: String,
    pub prefix: Vec<u8>,
    pub format: Format,
    pub message: Option<String>,
    pub warns: bool,
    pub except_roles: Vec<String>,
    pub schema: Option<Schema>,
    /// The compiled expression and its source text.
    pub cel: Option<(Expression, String)>,
    pub cel_delete: Option<(Expression, String)>,
    pub regex: Option<Regex>,
    pub key_regex: Option<Regex>,
    pub is_immutable: bool,
    pub max_delete: Option<u32>,
}

/// A put, with the results that earlier rules have computed from it, cached for later rules.
pub struct Put<'a> {
    request: Request<'a>,
    key: &'a [u8],
    value: &'a [u8],
    lease: i64,
    /// Whether it stands for a key that exists, which no request is writing.
    is_stored: bool,
    /// The explanation, if the value does not have the format.
    documents: ByFormat<OnceCell<Result<Value, String>>>,
    /// With the reason why it lacks `object` or `oldObject`, if it does.
    scopes: ByFormat<OnceCell<(Scope<'a>, Lacking)>>,
}

/// The variables that could not be set, each with the reason.
type Lacking = Vec<(&'static str, String)>;

impl<'a> Put<'a> {
    pub fn new(request: Request<'a>, key: &'a [u8], value: &'a [u8], lease: i64) -> Put<'a> {
        let (documents, scopes) = Default::default();
        Put { request, key, value, lease, is_stored: false, documents, scopes }
    }

    pub fn of_stored(request: Request<'a>, stored: &'a KeyValue) -> Put<'a> {
        Put { is_stored: true, ..Put::new(request, &stored.key, &stored.value, stored.lease) }
    }

    fn stored(&self) -> Result<Option<KeyValue>, String> {
        kv::get(self.key).map_err(|refusal| Rejection::from(refusal).message)
    }

    fn new_document(&self, format: Format) -> Result<Value, String> {
        let json = as_json(format, self.value).map_err(|why| format!("the value is {why}"))?;
        document::parse(&json).map_err(not_json)
    }

    fn new_scope(&self, format: Format) -> (Scope<'a>, Lacking) {
        let Rules { functions, variables, .. } = self.request.rules;
        let (mut scope, mut lacking) = (functions.scope(), Vec::new());
        for (name, fields) in variables[format as usize].iter() {
            match name {
                "object" => match as_json(format, self.value) {
                    Ok(json) => match from_json(leaked(json), fields) {
                        Ok(object) => scope.set(name, object),
                        Err(error) => lacking.push(("object", not_json(error))),
                    },
                    Err(why) => lacking.push(("object", format!("the value is {why}"))),
                },
                "oldObject" if self.is_stored => {}
                "oldObject" => match self.stored() {
                    Ok(Some(stored)) => match as_json(format, stored.value.leak()) {
                        Ok(json) => scope.set(name, old_object(leaked(json), fields)),
                        Err(why) => {
                            lacking.push(("oldObject", format!("the stored value is {why}")))
                        }
                    },
                    Ok(None) => scope.set(name, null()),
                    Err(why) => lacking.push(("oldObject", why)),
                },
                _ => set_common(&mut scope, name, self.request.caller, self.key, self.value),
            }
        }
        (scope, lacking)
    }
}

/// What a rule with this format sees of a value.
fn as_json(format: Format, value: &[u8]) -> Result<Cow<'_, [u8]>, Unreadable> {
    match format {
        Format::Plain => Ok(Cow::Borrowed(value)),
        Format::Kubernetes => Object::read_as_json(value).map(Cow::Owned),
    }
}

/// For a scope, which borrows from its values. Parsing costs enough fuel to bound the leak.
fn leaked(json: Cow<'_, [u8]>) -> &[u8] {
    match json {
        Cow::Borrowed(json) => json,
        Cow::Owned(json) => json.leak(),
    }
}

fn old_object<'a>(json: &'a [u8], fields: &Fields) -> Datum<'a> {
    from_json(json, fields).unwrap_or_else(|_| null())
}

fn not_json(error: serde_json::Error) -> String {
    format!("the value is not JSON: {error}")
}

impl Rule {
    pub fn exempts(&self, caller: &LazyCaller) -> bool {
        self.except_roles.iter().any(|role| caller.has_role(role))
    }

    pub fn violated(&self, explanation: String) -> String {
        self.message.clone().unwrap_or(explanation)
    }

    /// Explains a check that could not be evaluated. The rule's own message alone would mislead.
    pub fn undecided(&self, reason: String) -> String {
        self.message.as_ref().map(|message| format!("{message} ({reason})")).unwrap_or(reason)
    }

    pub fn check_put(&self, put: &Put<'_>) -> Result<(), String> {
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
        if self.format == Format::Kubernetes && self.cel_delete.is_some() && !put.is_stored {
            self.check_start_of_deletion(put)?;
        }
        if let Some(schema) = &self.schema {
            let document = &put.documents[self.format as usize];
            let document = document.get_or_init(|| put.new_document(self.format));
            let document = document.as_ref().map_err(|why| self.undecided(why.clone()))?;
            schema.validate(document).map_err(|violation| self.violated(violation))?;
        }
        let Some((expression, source)) = &self.cel else { return Ok(()) };
        if put.is_stored && self.needs_request() {
            return Ok(());
        }
        let scope = &put.scopes[self.format as usize];
        let (scope, lacking) = scope.get_or_init(|| put.new_scope(self.format));
        match expression.holds(scope) {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.violated(format!("`{source}` is false"))),
            Err(why) => {
                let read =
                    lacking.iter().find(|(name, _)| expression.variables.get(name).is_some());
                Err(self.undecided(read.map_or_else(|| why.to_string(), |(_, why)| why.clone())))
            }
        }
    }

    /// Kubernetes starts to delete an object with finalizers or a grace period by an update that
    /// sets `deletionTimestamp`. Its controllers then delete what depends on it.
    fn check_start_of_deletion(&self, put: &Put<'_>) -> Result<(), String> {
        match Object::read(put.value) {
            Ok(object) if !object.is_terminating() => return Ok(()),
            Ok(_) => {}
            // It may be such an update. Once it is stored, the rule may never let it be deleted.
            Err(_) => self.check_delete(put.request, put.key, put.value).map_err(|why| {
                format!("{why}, and the rule must treat this put as the start of a deletion")
            })?,
        }
        match put.stored()? {
            Some(stored) => self.check_delete(put.request, put.key, &stored.value),
            None => Ok(()),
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
        // To reject the rest of a deletion would leave the object terminating for ever.
        if self.format == Format::Kubernetes
            && Object::read(value).is_ok_and(|object| object.is_terminating())
        {
            return Ok(());
        }
        let json = as_json(self.format, value);
        let mut scope = request.rules.functions.scope();
        for (name, fields) in expression.variables.iter() {
            match (name, &json) {
                ("oldObject", Ok(json)) => scope.set(name, old_object(json, fields)),
                _ => set_common(&mut scope, name, request.caller, key, value),
            }
        }
        let key = quoted(key);
        match expression.holds(&scope) {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(self.violated(format!("{key} cannot be deleted: `{source}` is false")))
            }
            Err(why) => Err(self.undecided(match &json {
                Ok(_) => format!("{key} cannot be deleted: {why}"),
                Err(why) => format!("{key} cannot be deleted: its value is {why}"),
            })),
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
