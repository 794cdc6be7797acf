//! Converts JSON to CEL values. It borrows strings, and skips the fields that are not read.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use cel::common::types::{CelBool, CelDouble, CelList, CelMap, CelMapKey, CelString, CelUInt};
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::de::StrRead;

use crate::record::Record;
use crate::{Datum, Fields, Scope, Variables, integer, null};

/// Checking the encoding once is cheaper than once per string, and includes the skipped ones.
fn parser(json: &[u8]) -> serde_json::Result<serde_json::Deserializer<StrRead<'_>>> {
    str::from_utf8(json).map(serde_json::Deserializer::from_str).map_err(serde::de::Error::custom)
}

/// Converts the parts of a JSON document that `fields` selects.
pub fn from_json<'v>(json: &'v [u8], fields: &Fields) -> serde_json::Result<Datum<'v>> {
    let mut parser = parser(json)?;
    let value = Converter(fields).deserialize(&mut parser)?;
    parser.end().map(|()| value)
}

/// Sets each of `variables` that is a top-level field of a JSON object.
pub fn top_level<'v>(
    json: &'v [u8],
    variables: &Variables,
    scope: &mut Scope<'v>,
) -> serde_json::Result<()> {
    let mut parser = parser(json)?;
    let fields = parser.deserialize_map(Selected(variables))?;
    parser.end()?;
    for (name, value) in fields {
        scope.set(&name, value);
    }
    Ok(())
}

/// Reads these fields of an object.
struct Selected<'a>(&'a Variables);

impl<'v> Visitor<'v> for Selected<'_> {
    type Value = Vec<(Cow<'v, str>, Datum<'v>)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'v>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut found = Vec::new();
        while let Some(Name(name)) = object.next_key()? {
            match self.0.get(&name) {
                Some(fields) => found.push((name, object.next_value_seed(Converter(fields))?)),
                None => drop(object.next_value::<IgnoredAny>()?),
            }
        }
        Ok(found)
    }
}

/// The name of a field, which is copied only if it has an escape sequence.
#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Name<'v>(#[serde(borrow)] Cow<'v, str>);

struct Converter<'a>(&'a Fields);

impl<'v> DeserializeSeed<'v> for Converter<'_> {
    type Value = Datum<'v>;

    fn deserialize<D: Deserializer<'v>>(self, parser: D) -> Result<Datum<'v>, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'v> Visitor<'v> for Converter<'_> {
    type Value = Datum<'v>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Datum<'v>, E> {
        Ok(null())
    }

    fn visit_bool<E>(self, value: bool) -> Result<Datum<'v>, E> {
        Ok(Box::new(CelBool::from(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Datum<'v>, E> {
        Ok(integer(value))
    }

    /// CEL's literals are signed, and it has no arithmetic between signed and unsigned integers.
    fn visit_u64<E>(self, value: u64) -> Result<Datum<'v>, E> {
        Ok(i64::try_from(value).map_or_else(|_| Box::new(CelUInt::from(value)) as _, integer))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Datum<'v>, E> {
        Ok(Box::new(CelDouble::from(value)))
    }

    fn visit_borrowed_str<E>(self, value: &'v str) -> Result<Datum<'v>, E> {
        Ok(Box::new(CelString::from(value)))
    }

    fn visit_str<E>(self, value: &str) -> Result<Datum<'v>, E> {
        Ok(Box::new(CelString::from(value.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'v>>(self, mut array: A) -> Result<Datum<'v>, A::Error> {
        let read = if let Fields::Each(read) = self.0 { read } else { &Fields::All };
        let mut list = Vec::new();
        while let Some(element) = array.next_element_seed(Converter(read))? {
            list.push(element);
        }
        Ok(Box::new(CelList::from(list)))
    }

    fn visit_map<A: MapAccess<'v>>(self, mut object: A) -> Result<Datum<'v>, A::Error> {
        if let Fields::Only(read) = self.0 {
            return Ok(Box::new(Record(Selected(read).visit_map(object)?)));
        }
        let mut entries = Vec::new();
        while let Some(Name(name)) = object.next_key()? {
            let value = object.next_value_seed(Converter(&Fields::All))?;
            entries.push((CelMapKey::String(CelString::from(name)), value));
        }
        // A map that grows hashes its keys again.
        Ok(Box::new(CelMap::from(HashMap::from_iter(entries))))
    }
}
