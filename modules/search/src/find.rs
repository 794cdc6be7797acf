//! The query `find`. Its cursor is the number of matches so far, and the last key that was read.

use std::num::NonZeroU64;

use common::kubernetes::{Format, Object, Unreadable};
use common::{Budget, Bytes, PAGE_BYTES, embed, invalid_cursor, pack, quoted, unpack};
use expression::{Expression, Functions, from_json, integer, text, top_level};
use instar_sdk::kv::KeyValue;
use instar_sdk::{Page, Rejection};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// Values that are read at once. That many of etcd's largest, 1.5 MiB, fit the default memory.
const BATCH: u32 = 32;
/// The size of a value in a result. The last item of a page may exceed `PAGE_BYTES` by this much.
const VALUE_BYTES: usize = 900 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    prefix: String,
    #[serde(rename = "where")]
    condition: Option<String>,
    #[serde(default)]
    format: Format,
    #[serde(default)]
    keys_only: bool,
    limit: Option<NonZeroU64>,
}

#[derive(Default, Serialize)]
struct Found {
    items: Vec<Box<RawValue>>,
    scanned: u64,
    skipped: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_because: Option<String>,
}

#[derive(Serialize)]
struct Item<'a> {
    key: Bytes<'a>,
    mod_revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

/// Why a key was skipped. It is only formatted for the first such key of a page.
enum Skipped {
    NotJson(serde_json::Error),
    Unreadable(Unreadable),
    Undecided(expression::Undecided),
}

pub fn page(request: &Request, cursor: &[u8], functions: &Functions) -> Result<Page, Rejection> {
    let ([mut matches], after) = match cursor {
        [] => ([0], cursor),
        _ => unpack(cursor).map_err(|_| invalid_cursor())?,
    };
    let condition = request.condition.as_ref().map(|it| Expression::compile(it, functions));
    let condition = condition
        .transpose()
        .map_err(|why| Rejection::invalid_argument(format!("invalid `where`: {why:.500}")))?;
    let (budget, mut found, mut bytes) = (Budget::start(), Found::default(), 0);
    for stored in common::values(request.prefix.as_bytes(), after, BATCH) {
        let stored = stored?;
        found.scanned += 1;
        let object = match request.format {
            Format::Plain => None,
            Format::Kubernetes => Some(Object::read_as_json(&stored.value)),
        };
        let json = match &object {
            None => Ok(&stored.value[..]),
            Some(object) => object.as_deref().map_err(|why| *why),
        };
        match condition.as_ref().map_or(Ok(true), |it| holds(it, &stored, json, functions)) {
            Ok(true) => {
                let item = item(&stored, json, request.keys_only)?;
                bytes += item.get().len() + 1;
                found.items.push(item);
                matches = matches.saturating_add(1);
            }
            Ok(false) => {}
            Err(why) => found.skip(&stored.key, why),
        }
        if request.limit.is_some_and(|limit| matches >= limit.get()) {
            break;
        }
        if bytes >= PAGE_BYTES || budget.is_used() {
            return Ok(Page::json(&found)?.with_next([pack([matches]), stored.key].concat()));
        }
    }
    Page::json(&found)
}

impl Found {
    fn skip(&mut self, key: &[u8], why: Skipped) {
        self.skipped += 1;
        self.skipped_because.get_or_insert_with(|| match why {
            Skipped::NotJson(error) if error.is_data() => {
                format!("{}: the value is not a JSON object", quoted(key))
            }
            Skipped::NotJson(error) => format!("{}: the value is not JSON: {error}", quoted(key)),
            Skipped::Unreadable(why) => format!("{}: the value is {why}", quoted(key)),
            Skipped::Undecided(why) => format!("{}: {why}", quoted(key)),
        });
    }
}

/// What the request's format makes of a value.
type Json<'a> = Result<&'a [u8], Unreadable>;

fn holds(
    condition: &Expression,
    kv: &KeyValue,
    json: Json<'_>,
    functions: &Functions,
) -> Result<bool, Skipped> {
    let (mut scope, variables) = (functions.scope(), &condition.variables);
    let mut invalid = json.err().map(Skipped::Unreadable);
    // A value need not be JSON if the condition can be decided without its fields.
    if let Ok(json) = json
        && variables.names().any(|name| !is_built_in(name))
    {
        invalid = top_level(json, variables, &mut scope).err().map(Skipped::NotJson);
    }
    // These come last, so that a field of the same name cannot replace one.
    for (name, fields) in variables.iter() {
        match name {
            "_object" => match json.map(|json| from_json(json, fields)) {
                Ok(Ok(object)) => scope.set(name, object),
                Ok(Err(error)) => invalid = Some(Skipped::NotJson(error)),
                Err(why) => invalid = Some(Skipped::Unreadable(why)),
            },
            "_key" => scope.set(name, text(&kv.key)),
            "_value" => scope.set(name, text(&kv.value)),
            "_create_revision" => scope.set(name, integer(kv.create_revision.cast_signed())),
            "_mod_revision" => scope.set(name, integer(kv.mod_revision.cast_signed())),
            "_version" => scope.set(name, integer(kv.version.cast_signed())),
            "_lease" => scope.set(name, integer(kv.lease)),
            _ => {}
        }
    }
    condition.holds(&scope).map_err(|why| invalid.unwrap_or(Skipped::Undecided(why)))
}

fn is_built_in(name: &str) -> bool {
    let metadata = ["_create_revision", "_mod_revision", "_version", "_lease"];
    matches!(name, "_object" | "_key" | "_value") || metadata.contains(&name)
}

fn item(stored: &KeyValue, json: Json<'_>, keys_only: bool) -> Result<Box<RawValue>, Rejection> {
    let (key, mod_revision) = (Bytes(&stored.key), stored.mod_revision);
    let mut item = Item { key, mod_revision, value: None, text: None, truncated: false };
    if !keys_only {
        let shown = json.unwrap_or(&stored.value);
        if shown.len() <= VALUE_BYTES {
            item.value = json.ok().and_then(embed);
            if item.value.is_none() {
                let text = to_raw_value(&Bytes(shown))?;
                item.text = Some(text).filter(|text| text.get().len() <= VALUE_BYTES);
            }
        }
        item.truncated = item.value.is_none() && item.text.is_none();
    }
    Ok(to_raw_value(&item)?)
}
