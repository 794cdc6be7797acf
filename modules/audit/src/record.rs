//! Formats records. Their size is bounded, so that no request is too large to be recorded.

use common::kubernetes::{Format, Unreadable};
use common::{Bytes, timestamp};
use instar_sdk::context::{self, Caller};
use instar_sdk::kv::KeyValue;
use instar_sdk::{Event, Moment, Rejection};
use serde::Serialize;

use crate::object::{Described, Objects, Summary};

/// The most bytes that a record keeps of a key, of a value, and of a user's name.
pub const KEY_BYTES: usize = 512;
const VALUE_BYTES: usize = 4_096;
pub const USER_BYTES: usize = 256;
/// The values that are recorded for one request.
const REQUEST_VALUE_BYTES: usize = 256 << 10;

#[derive(Serialize)]
struct Record<'a> {
    id: u64,
    revision: u64,
    time: &'a str,
    actor: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<Bytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    module: Option<&'a str>,
    action: &'static str,
    key: Bytes<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<Summary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<Unreadable>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Bytes<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Bytes<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

/// The fields that all records of one request have in common.
pub struct Request {
    caller: Caller,
    time: String,
    /// A deleted key has no revision of its own.
    revision: u64,
    /// What is left of `REQUEST_VALUE_BYTES`, or `None` if values are not recorded.
    value_bytes: Option<usize>,
    /// `None` unless the values are Kubernetes' objects.
    objects: Option<Objects>,
}

impl Request {
    pub fn new(caller: Caller, records_values: bool, format: Format, moment: Moment) -> Request {
        Request {
            caller,
            time: timestamp(context::wall_time_ms()),
            revision: moment.revision + 1,
            value_bytes: records_values.then_some(REQUEST_VALUE_BYTES),
            objects: (format == Format::Kubernetes).then(Objects::new),
        }
    }

    pub fn record<'a>(&'a mut self, id: u64, event: &'a Event) -> Result<Vec<u8>, Rejection> {
        let latest = event.current.as_ref().or(event.previous.as_ref());
        let described = match (&mut self.objects, latest) {
            (Some(objects), Some(latest)) => objects.describe(&latest.value)?,
            _ => Described::default(),
        };
        let mut truncated = described.is_truncated;
        let mut cut = |bytes: &'a [u8], limit: usize| {
            truncated |= bytes.len() > limit;
            Bytes(beginning(bytes, limit))
        };
        let mut value_of = |state: &'a Option<KeyValue>| {
            let left = self.value_bytes.as_mut()?;
            let value = cut(&state.as_ref()?.value, VALUE_BYTES.min(*left));
            *left -= value.0.len();
            Some(value)
        };
        let (value, previous) = (value_of(&event.current), value_of(&event.previous));
        let (actor, user, module) = match &self.caller {
            Caller::Anonymous => ("anonymous", None, None),
            Caller::User(user) => ("user", Some(cut(user.name.as_bytes(), USER_BYTES)), None),
            Caller::LeaseExpiry => ("lease-expiry", None, None),
            Caller::Timer(module) => ("timer", None, Some(module.as_str())),
        };
        let (action, revision) = match (&event.previous, &event.current) {
            (_, None) => ("delete", self.revision),
            (None, Some(current)) => ("create", current.mod_revision),
            (Some(_), Some(current)) => ("update", current.mod_revision),
        };
        let (key, time) = (cut(&event.key, KEY_BYTES), &self.time);
        let record = Record {
            id,
            revision,
            time,
            actor,
            user,
            module,
            action,
            key,
            object: described.object,
            unreadable: described.unreadable,
            value,
            previous,
            truncated,
        };
        Ok(serde_json::to_vec(&record)?)
    }
}

/// Returns at most the first `limit` bytes. Valid UTF-8 is cut only between characters.
pub fn beginning(bytes: &[u8], limit: usize) -> &[u8] {
    let Some(first) = bytes.get(..limit).filter(|_| bytes.len() > limit) else { return bytes };
    match str::from_utf8(first) {
        Err(error) if error.error_len().is_none() => &first[..error.valid_up_to()],
        _ => first,
    }
}
