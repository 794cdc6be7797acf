//! Key files: their format, and a reader that checks a whole file before anything is done with it.
//!
//! The keys stay in memory, and the values in a spool. A file with the `begin` line of an export must also have the
//! `end` line, or it is truncated. A file with neither, as a script or a user may write it, is accepted.

mod format;
mod objects;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io::Read;
use std::ops::Bound;

use bytes::Bytes;
use instar_config::logging::printable;
use proto::mvccpb::KeyValue;

pub use self::format::{END_LINE, begin_line, field, key_line};
use self::format::{Marker, Object};
pub use self::objects::Place;
use self::objects::{EXPECTED, Objects, TRUNCATED};
use crate::error::Error;
use crate::read::{PAGE_BYTES, Source};
use crate::spool::{Spool, Storage};

/// Stands for any lease. A file does not say which.
const SOME_LEASE: i64 = 1;
const PAGE_KEYS: usize = 1_024;

pub struct KeyFile {
    /// The prefixes of the exports in the file.
    prefixes: Vec<Bytes>,
    /// Where each key is in the file, and in `pairs`.
    keys: BTreeMap<Bytes, (Place, u64)>,
    pairs: Spool<KeyValue>,
    /// The last key that was read as a source.
    last_key: Option<Bytes>,
}

/// What the keys of one kind have in common so far. `None` before the first.
type All = Option<bool>;

fn and(all: &mut All, holds: bool) {
    *all = Some(all.unwrap_or(true) && holds);
}

struct Reader {
    file: KeyFile,
    /// The place at which the current export begins. `None` once its end marker has been read.
    unended: Option<Place>,
    elements_lack_values: All,
    /// An element's key is in base64, in which a slash would begin a key that is not text.
    elements_have_text_keys: All,
    plain_keys_are_base64: All,
}

impl KeyFile {
    pub fn read(file: impl Read, storage: Storage) -> Result<Self, Error> {
        let mut objects = Objects::new(file);
        let file = Self {
            prefixes: Vec::new(),
            keys: BTreeMap::new(),
            pairs: Spool::new(storage),
            last_key: None,
        };
        let mut reader = Reader {
            file,
            unended: None,
            elements_lack_values: None,
            elements_have_text_keys: None,
            plain_keys_are_base64: None,
        };
        while let Some((place, object)) = objects.next()? {
            reader.object(place, object)?;
        }
        reader.finish()
    }

    pub(crate) fn place_of(&self, key: &[u8]) -> Option<Place> {
        self.keys.get(key).map(|(place, _)| *place)
    }

    /// The prefix of the export, if the file has only one.
    pub fn prefix(&self) -> Option<&Bytes> {
        self.prefixes.first().filter(|first| self.prefixes.iter().all(|other| other == *first))
    }

    /// Forgets the keys that lack a prefix.
    pub fn retain(&mut self, prefix: &[u8]) {
        self.keys.retain(|key, _| key.starts_with(prefix));
    }
}

impl Source for KeyFile {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        let start = self.last_key.take().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (key, &(_, mut position)) in self.keys.range((start, Bound::Unbounded)).take(PAGE_KEYS)
        {
            let pair = self.pairs.read(&mut position)?.unwrap_or_default();
            bytes += pair.value.len();
            page.push(KeyValue { key: key.clone(), ..pair });
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        self.last_key = self
            .keys
            .last_key_value()
            .map(|(key, _)| page.last().map_or(key, |pair| &pair.key).clone());
        Ok(page)
    }
}

impl Reader {
    fn check_ended(&self) -> Result<(), Error> {
        let Some(place) = self.unended else { return Ok(()) };
        let why = format!("the export that begins here lacks {}", END_LINE.trim_end());
        Err(place.invalid(why, format!("{TRUNCATED}; to use it anyway, delete {place}")))
    }

    fn object(&mut self, place: Place, mut object: Object) -> Result<(), Error> {
        let invalid = |why: String| place.invalid(why, EXPECTED);
        let has_key = object.key.is_some() || object.key_base64.is_some();
        let is_from_etcdctl = object.header.is_some() || object.kvs.is_some();
        // A filter that sets a field in every line also sets it in the markers.
        match object.export {
            Some(Marker::Begin) => {
                self.check_ended()?;
                let prefix = format::bytes_of("prefix", object.prefix, object.prefix_base64);
                self.file.prefixes.push(prefix.map_err(invalid)?);
                self.unended = Some(place);
            }
            Some(Marker::End) => self.unended = None,
            None if is_from_etcdctl && has_key => {
                return Err(invalid("it mixes a key with etcdctl's fields".into()));
            }
            None if object.more == Some(true) => {
                let advice = "repeat `etcdctl get` without --limit; to use only the keys in this file, run jq 'del(.more)'";
                return Err(place.invalid("\"more\" says that keys are missing", advice));
            }
            None if is_from_etcdctl => {
                // The console of 0.7.0 wrote this field.
                if let Some(prefix) = object.prefix {
                    self.file.prefixes.push(format::decode("prefix", &prefix).map_err(invalid)?);
                }
                for (element, index) in object.kvs.into_iter().flatten().zip(0..) {
                    self.element(place.element(index), element)?;
                }
            }
            None if object.is_element() => self.element(place, object)?,
            None => match object.elements.take() {
                Some(elements) => {
                    for (element, index) in elements.into_iter().zip(0..) {
                        self.object(place.element(index), element)?;
                    }
                }
                None => {
                    and(
                        &mut self.plain_keys_are_base64,
                        object.key.as_deref().is_some_and(is_encoded_text),
                    );
                    let key =
                        format::bytes_of("key", object.key, object.key_base64).map_err(invalid)?;
                    let value = format::bytes_of("value", object.value, object.value_base64)
                        .map_err(invalid)?;
                    self.add(place, key, value, object.leased == Some(true))?;
                }
            },
        }
        Ok(())
    }

    /// etcdctl prints bytes in base64, also with `--hex`, and omits an empty value.
    fn element(&mut self, place: Place, element: Object) -> Result<(), Error> {
        let advice = "in etcdctl's output, each key and each value is in base64: decode neither";
        let decode =
            |name, text: &str| format::decode(name, text).map_err(|why| place.invalid(why, advice));
        let key = element.key.ok_or_else(|| place.invalid("it has no \"key\"", EXPECTED))?;
        and(&mut self.elements_lack_values, element.value.is_none());
        and(&mut self.elements_have_text_keys, key.starts_with('/'));
        let is_leased =
            element.leased == Some(true) || element.lease.is_some_and(|it| it != 0 && it != "0");
        self.add(
            place,
            decode("key", &key)?,
            decode("value", &element.value.unwrap_or_default())?,
            is_leased,
        )
    }

    fn add(
        &mut self,
        place: Place,
        key: Bytes,
        value: Bytes,
        is_leased: bool,
    ) -> Result<(), Error> {
        if key.is_empty() {
            return Err(place.invalid("the key is empty", ""));
        }
        match self.file.keys.entry(key) {
            Entry::Occupied(first) => Err(place.invalid(
                format!("{:.200}: the key is also at {}", printable(first.key()), first.get().0),
                "",
            )),
            Entry::Vacant(vacant) => {
                vacant.insert((place, self.file.pairs.end()));
                let lease = if is_leased { SOME_LEASE } else { 0 };
                self.file.pairs.push(&KeyValue { value, lease, ..Default::default() })
            }
        }
    }

    fn finish(self) -> Result<KeyFile, Error> {
        self.check_ended()?;
        let is_export = !self.file.prefixes.is_empty();
        let (why, advice) = if self.file.keys.is_empty() && !is_export {
            // A failed `export >FILE` may leave an empty file.
            ("the file has no keys", EXPECTED)
        } else if self.elements_lack_values == Some(true) {
            (
                "no key has a value",
                "repeat `etcdctl get` without --keys-only; if all values really are empty, \
              give each key \"value\":\"\"",
            )
        } else if self.elements_have_text_keys == Some(true) && !is_export {
            (
                "the keys are text, but etcdctl's fields say that they are base64",
                "use etcdctl's output without decoding it",
            )
        } else if self.plain_keys_are_base64 == Some(true) && !is_export {
            (
                "all keys look like base64, which would be stored as text",
                "keep all fields of etcdctl's output, or call \
              the fields key_base64 and value_base64; if the keys really are text, put the lines between \
              {\"export\":\"begin\",\"prefix\":\"\"} and {\"export\":\"end\"}",
            )
        } else {
            return Ok(self.file);
        };
        Err(Error::File { why: why.to_owned(), advice: advice.to_owned() })
    }
}

fn is_encoded_text(key: &str) -> bool {
    let decoded = format::decode("key", key).unwrap_or_default();
    !decoded.is_empty()
        && str::from_utf8(&decoded).is_ok_and(|text| !text.contains(char::is_control))
}
