//! Parses configurations, and the durations and sizes in them.

use std::fmt;

use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, Visitor};

/// A hundred years. Sums of times and durations cannot overflow.
const DURATION_MS: u128 = 100 * 365 * 24 * 3_600_000;
const SIZE_UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("B", 1),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];

/// Parses YAML or JSON. An empty document gives the default. An error has the path and the line.
pub fn parse<T: DeserializeOwned + Default>(config: &[u8]) -> Result<T, String> {
    let parsed: Option<T> = serde_norway::from_slice(config).map_err(|error| error.to_string())?;
    Ok(parsed.unwrap_or_default())
}

/// For a module without a configuration.
pub fn check_empty(config: &[u8]) -> Result<(), &'static str> {
    config.is_empty().then_some(()).ok_or("this module takes no configuration")
}

/// Fails if two entries of the list named `list` have the same `what`.
pub fn check_unique<T, K: PartialEq>(
    list: &str,
    entries: &[T],
    what: &str,
    key: impl Fn(&T) -> K,
) -> Result<(), String> {
    let keys: Vec<K> = entries.iter().map(key).collect();
    for (at, key) in keys.iter().enumerate() {
        if let Some(first) = keys[..at].iter().position(|earlier| earlier == key) {
            return Err(format!("{list}[{at}]: {list}[{first}] has the same {what}"));
        }
    }
    Ok(())
}

/// A duration, written like `30s` or `1h 30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Millis(pub u64);

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        let parse = |text: &str| {
            let millis = humantime::parse_duration(text).ok()?.as_nanos().div_ceil(1_000_000);
            (millis <= DURATION_MS).then_some(millis as u64)
        };
        let expected = "a duration of at most 100 years, such as \"500ms\", \"30s\" or \"7d\"";
        parser.deserialize_any(Quantity { expected, parse }).map(Millis)
    }
}

/// A number of bytes, written like `4096` or `10MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct Size(pub u64);

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        let parse = |text: &str| {
            let digits = text.bytes().take_while(u8::is_ascii_digit).count();
            let (number, unit) = text.split_at(digits);
            let (_, factor) = SIZE_UNITS.iter().find(|(name, _)| *name == unit.trim())?;
            number.parse::<u64>().ok()?.checked_mul(*factor)
        };
        let expected = "a size such as 4096, \"500KB\" or \"10MiB\"";
        parser.deserialize_any(Quantity { expected, parse }).map(Size)
    }
}

/// Reads a number with a unit.
struct Quantity {
    expected: &'static str,
    parse: fn(&str) -> Option<u64>,
}

impl Visitor<'_> for Quantity {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        (self.parse)(text).ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Example {
        times: Vec<Millis>,
        sizes: Vec<Size>,
    }

    #[test]
    fn units_are_converted() {
        let parsed: Example = parse(b"times: [1h 30m, 1us]\nsizes: [7, 2 KB, 1MiB]").unwrap();
        assert_eq!(parsed.times, [Millis(5_400_000), Millis(1)]);
        assert_eq!(parsed.sizes, [Size(7), Size(2_000), Size(1 << 20)]);
    }

    #[test]
    fn empty_documents_give_the_default() {
        for config in ["", "# nothing\n", "{}"] {
            assert_eq!(parse(config.as_bytes()), Ok(Example::default()), "{config:?}");
        }
    }

    #[test]
    fn errors_name_the_place() {
        for (config, place, problem) in [
            ("times: [1s, 30]", "times[1]", "expected a duration"),
            ("times: [200y]", "times[0]", "at most 100 years"),
            ("\nsizes: [99999999999GiB]", "line 2", "expected a size"),
            (r#"{"time": []}"#, "column 2", "unknown field `time`"),
        ] {
            let error = parse::<Example>(config.as_bytes()).unwrap_err();
            assert!(error.contains(place) && error.contains(problem), "{error}");
        }
    }
}
