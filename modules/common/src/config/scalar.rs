//! Numbers, switches, keywords, durations and sizes. Quotes and letter case make no difference.

use std::fmt;
use std::marker::PhantomData;
use std::num::NonZeroU64;

use serde::de::{self, Deserialize, Deserializer, Unexpected, Visitor};

/// A hundred years. Sums of times and durations cannot overflow.
const DURATION_MS: u128 = 100 * 365 * 24 * 3_600_000;
/// The first letters of the units of size, from kilobytes on.
const MAGNITUDES: [&str; 4] = ["k", "m", "g", "t"];

/// A value that is written as one word or number.
pub trait Scalar: Sized {
    const EXPECTED: &'static str;

    /// The error says why the text is ambiguous. It is `None` if the text is simply invalid.
    fn parse(text: &str) -> Result<Self, Option<&'static str>>;

    /// The meaning of `null`, or of nothing.
    fn absent() -> Option<Self> {
        None
    }
}

/// Reads a [`Scalar`], for `#[serde(deserialize_with = "scalar")]`.
pub fn scalar<'de, D: Deserializer<'de>, T: Scalar>(parser: D) -> Result<T, D::Error> {
    parser.deserialize_any(Reader(PhantomData))
}

struct Reader<T>(PhantomData<T>);

impl<T: Scalar> Visitor<'_> for Reader<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(T::EXPECTED)
    }

    fn visit_unit<E: de::Error>(self) -> Result<T, E> {
        T::absent().ok_or_else(|| E::invalid_type(Unexpected::Other("no value"), &self))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<T, E> {
        self.visit_str(&value.to_string())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        // With a dot, `1.000` is a thousand in many countries.
        if number >= 1_000.0 && number.fract() == 0.0 {
            self.visit_str(&number.to_string())
        } else {
            Err(E::invalid_type(Unexpected::Float(number), &self))
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        T::parse(text.trim()).map_err(|ambiguity| match ambiguity {
            Some(why) => E::custom(format!("\"{text:.100}\" is ambiguous: {why}")),
            None => E::invalid_value(Unexpected::Str(text), &self),
        })
    }
}

/// Finds the value of a word, for [`Scalar::parse`].
pub fn keyword<T: Copy>(text: &str, words: &[(&str, T)]) -> Result<T, Option<&'static str>> {
    let text = text.replace('_', "-");
    words.iter().find(|(word, _)| word.eq_ignore_ascii_case(&text)).map(|it| it.1).ok_or(None)
}

impl<T: Scalar> Scalar for Option<T> {
    const EXPECTED: &'static str = T::EXPECTED;

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        T::parse(text).map(Some)
    }

    fn absent() -> Option<Self> {
        Some(None)
    }
}

impl Scalar for bool {
    const EXPECTED: &'static str = "true or false";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        keyword(text, &[("true", true), ("yes", true), ("on", true)])
            .or_else(|_| keyword(text, &[("false", false), ("no", false), ("off", false)]))
    }
}

macro_rules! numbers {
    ($($kind:ty: $expected:literal),*) => {$(
        impl Scalar for $kind {
            const EXPECTED: &'static str = $expected;

            fn parse(text: &str) -> Result<Self, Option<&'static str>> {
                text.replace('_', "").parse().map_err(|_| None)
            }
        }
    )*};
}

numbers! {
    u32: "a whole number of at most 4294967295, such as 1000",
    u64: "a whole number, such as 1000",
    NonZeroU64: "a whole number above 0, such as 1000"
}

/// A duration, written like `30s` or `1h 30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Millis(pub u64);

impl Scalar for Millis {
    const EXPECTED: &'static str =
        "a duration of at most 100 years, with a unit, such as \"500ms\", \"30s\" or \"7d\"";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        if text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
            return Err(Some("write `m` for minutes, or `months`"));
        }
        let duration = humantime::parse_duration(&text.to_ascii_lowercase()).map_err(|_| None)?;
        let millis = duration.as_nanos().div_ceil(1_000_000);
        (millis <= DURATION_MS).then_some(Millis(millis as u64)).ok_or(None)
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        scalar(parser)
    }
}

/// A number of bytes, written like `4096`, `10MiB` or `1.5GB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct Size(pub u64);

impl Scalar for Size {
    const EXPECTED: &'static str = "a size such as 4096, \"500KB\" or \"10MiB\"";

    fn parse(text: &str) -> Result<Self, Option<&'static str>> {
        let text = text.to_ascii_lowercase().replace('_', "");
        let digits = text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let (number, unit) = text.split_at(digits);
        let factor = size_unit(unit.trim())?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        // `1.000` is a thousand in many countries, and there are no fractions of a byte.
        if fraction.len() > 2 || (factor == 1 && !fraction.is_empty()) {
            return Err(None);
        }
        let scaled = format!("{whole}{fraction}").parse::<u64>().map_err(|_| None)?;
        let bytes = u128::from(scaled) * u128::from(factor) / 10_u128.pow(fraction.len() as u32);
        bytes.try_into().map(Size).map_err(|_| None)
    }
}

fn size_unit(unit: &str) -> Result<u64, Option<&'static str>> {
    for (power, letter) in (1..).zip(MAGNITUDES) {
        match unit.strip_prefix(letter) {
            Some("b") => return Ok(1_000_u64.pow(power)),
            Some("i" | "ib") => return Ok(1_024_u64.pow(power)),
            Some("") => return Err(Some("write a unit such as `MB` (1000²) or `MiB` (1024²)")),
            _ => {}
        }
    }
    keyword(unit, &[("", 1), ("b", 1), ("bytes", 1)])
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(parser: D) -> Result<Self, D::Error> {
        scalar(parser)
    }
}
